//! The processor time of the servers. Unlike latency, it hardly depends on other work of the machine.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use anyhow::Context;
use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;

/// The processor time used so far by all descendants of this process.
pub(super) fn of_servers() -> Duration {
    let servers = descendants(std::process::id());
    servers.into_iter().map(of_process).sum()
}

/// The children of a process, their children, and so on.
pub(super) fn descendants(root: u32) -> Vec<u32> {
    let parents = parents();
    let is_descendant = |id: u32| {
        let mut ancestors = std::iter::successors(parents.get(&id), |parent| parents.get(parent));
        ancestors.any(|ancestor| *ancestor == root)
    };
    parents
        .keys()
        .copied()
        .filter(|id| is_descendant(*id))
        .collect()
}

/// The child of a process that runs the program with this name.
pub(super) fn child_named(parent: i32, name: &str) -> Option<i32> {
    let has_name = |id: u32| {
        fs::read_to_string(format!("/proc/{id}/comm")).is_ok_and(|found| found.trim() == name)
    };
    let mut all = parents().into_iter();
    let found = all.find(|(id, its_parent)| its_parent.cast_signed() == parent && has_name(*id));
    found.map(|(id, _)| id.cast_signed())
}

/// The parent of each process.
fn parents() -> HashMap<u32, u32> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return HashMap::new();
    };
    let ids = entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    ids.filter_map(|id| {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        // The program's name comes before, in parentheses, and may contain any character.
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?;
        Some((id, parent.parse().ok()?))
    })
    .collect()
}

/// The processor time of all threads of a process; zero once it has ended.
pub(super) fn of_process(id: u32) -> Duration {
    let Ok(threads) = fs::read_dir(format!("/proc/{id}/task")) else {
        return Duration::ZERO;
    };
    let used = threads.flatten().filter_map(|thread| {
        let stat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        stat.split_whitespace().next()?.parse::<u64>().ok()
    });
    Duration::from_nanos(used.sum())
}

/// Unlike [`of_process`], this includes threads that have ended, as those for files do when idle.
pub(super) fn with_ended_threads(id: i32) -> anyhow::Result<Duration> {
    let time = clock_getcpuclockid(Pid::from_raw(id)).and_then(|clock| clock.now());
    let time = time.with_context(|| format!("read the processor time of process {id}"))?;
    Ok(Duration::from(time))
}

/// The CPU time of a process and of the children that it has waited for, in steps of 10 ms.
pub(super) fn with_ended_children(id: i32) -> anyhow::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').context("a process has a name")?;
    // User and system time of the process, and then of its children.
    let ticks = fields.split_whitespace().skip(11).take(4);
    let ticks: Result<u64, _> = ticks.map(str::parse::<u64>).sum();
    Ok(Duration::from_millis(10 * ticks?))
}

/// The processor time of the calling thread.
pub(super) fn of_this_thread() -> Duration {
    let time = ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    Duration::from(time.expect("Linux has a clock for each thread"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_processor_time_is_not_counted_for_servers() {
        assert!(of_process(std::process::id()) > Duration::ZERO);
        assert!(parents().contains_key(&std::process::id()));
        assert_eq!(of_process(0), Duration::ZERO);
    }
}
