//! Finds and kills all descendants of a guard.

use std::collections::{HashMap, HashSet};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill as send, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{Pid, getpid};

/// Rounds of killing; each one finds what was forked during the last.
const ROUNDS_MAX: u32 = 400;
const ROUND_PAUSE: Duration = Duration::from_millis(5);

/// Kills the process group and every descendant until none is left. Another thread reaps them.
pub(super) fn kill(group: Pid) {
    for _ in 0..ROUNDS_MAX {
        // The guard is a subreaper, so it has a child for as long as any descendant lives. This saves a search of /proc.
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        if waitid(Id::All, flags) == Err(Errno::ECHILD) {
            return;
        }
        let alive = all(getpid());
        if alive.is_empty() {
            return;
        }
        // The signal reaches all processes of a group at once, which also stops one that forks without end.
        let _ = killpg(group, Signal::SIGKILL);
        for pid in alive {
            let _ = send(pid, Signal::SIGKILL);
        }
        thread::sleep(ROUND_PAUSE);
    }
}

/// The descendants, from the kernel's lists of children. These can miss a process while others exit, but cost nothing for the
/// machine's other processes.
pub(super) fn sample(guard: Pid) -> Vec<Pid> {
    if !std::path::Path::new("/proc/thread-self/children").exists() {
        return all(guard);
    }
    let mut found = HashSet::new();
    let mut pending = vec![guard];
    while let Some(pid) = pending.pop() {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
        for thread in threads.into_iter().flatten().flatten() {
            let list = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            let children = list.split_whitespace().filter_map(|pid| pid.parse().ok());
            pending.extend(children.map(Pid::from_raw).filter(|pid| found.insert(*pid)));
        }
    }
    found.into_iter().collect()
}

/// All descendants that are alive. The guard is their subreaper, so the chain of parents always leads to it.
pub(super) fn all(guard: Pid) -> Vec<Pid> {
    let guard = guard.as_raw();
    let parents: HashMap<i32, i32> = processes().collect();
    let is_descendant = |pid: i32| {
        let mut pid = pid;
        // A chain longer than this is a loop made of processes that ended while the list was read.
        for _ in 0..parents.len() {
            match parents.get(&pid) {
                Some(parent) if *parent == guard => return true,
                Some(parent) => pid = *parent,
                None => return false,
            }
        }
        false
    };
    parents
        .keys()
        .copied()
        .filter(|pid| is_descendant(*pid))
        .map(Pid::from_raw)
        .collect()
}

/// All processes that are no zombies, with their parents.
fn processes() -> impl Iterator<Item = (i32, i32)> {
    std::fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
            let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
            parent(&stat).map(|parent| (pid, parent))
        })
}

/// The parent's pid from `/proc/PID/stat`, unless it is a zombie. The name before it is in brackets and may hold anything.
fn parent(stat: &str) -> Option<i32> {
    let mut fields = stat[stat.rfind(')')? + 1..].split_ascii_whitespace();
    let state = fields.next()?;
    let parent = fields.next()?.parse().ok()?;
    (!matches!(state, "Z" | "X")).then_some(parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(stat: &str, expected: Option<i32>) {
        assert_eq!(parent(stat), expected, "{stat}");
    }

    #[test]
    fn the_parent_is_found_behind_any_name() {
        check("12 (sh) S 7 12 12 0 -1", Some(7));
        check("12 (a) b) (c) R 8 12", Some(8));
        check("12 (sh) Z 7 12", None);
        check("12 (sh", None);
    }
}
