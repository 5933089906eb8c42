//! Measures the CPU time and memory of a guard's descendants. This code runs in the node.

use std::time::Duration;

use nix::unistd::Pid;
use providers::InstanceUsage;

use super::descendants;
use super::memory::field_kib;

/// Linux reports CPU time in units of `USER_HZ`, which is 100 on all supported architectures.
const TICK_MS: u64 = 10;

#[derive(Debug, PartialEq, Eq)]
struct CpuTicks {
    own: u64,
    exited_children: u64,
}

/// Measures the command and its descendants, excluding the guard itself. Blocks while it reads `/proc`.
pub(crate) fn measure(guard: u32) -> Option<InstanceUsage> {
    let guard = Pid::from_raw(i32::try_from(guard).ok()?);
    let mut ticks = read_ticks(guard)?.exited_children;
    let mut memory_kib = 0;
    for pid in descendants::sample(guard) {
        ticks += read_ticks(pid).map_or(0, |cpu| cpu.own + cpu.exited_children);
        // PSS counts the pages that forked workers share only once, but is not readable for every process.
        memory_kib += match field_kib(pid, "smaps_rollup", "Pss:") {
            0 => field_kib(pid, "status", "VmRSS:"),
            proportional => proportional,
        };
    }
    Some(InstanceUsage {
        cpu_time: Some(Duration::from_millis(ticks * TICK_MS)),
        throttled_periods: None,
        memory_bytes: memory_kib * 1024,
        cache_bytes: 0,
    })
}

fn read_ticks(pid: Pid) -> Option<CpuTicks> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    parse_ticks(&String::from_utf8_lossy(&stat))
}

/// Parses `utime`, `stime`, `cutime` and `cstime`. The process name before them may contain any character.
fn parse_ticks(stat: &str) -> Option<CpuTicks> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let mut next = || fields.next()?.parse::<u64>().ok();
    Some(CpuTicks {
        own: next()? + next()?,
        exited_children: next()? + next()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_includes_exited_children() {
        let stat = "12 (a) b) S 7 12 12 0 -1 4194304 90 0 0 0 1 2 30 40 20 0";
        let expected = CpuTicks {
            own: 3,
            exited_children: 70,
        };
        assert_eq!(parse_ticks(stat), Some(expected));
        assert_eq!(parse_ticks("12 (sh) S 7"), None);
    }
}
