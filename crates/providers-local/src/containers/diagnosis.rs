//! Finds out from a container's cgroup why its program has not started.

use std::net::Ipv4Addr;

use container::Cgroup;
use contracts::exit::out_of_memory;
use contracts::worker::Diagnose;
use protocol::Function;

/// Docker's resolver listens at this address in each container.
const ENGINE_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const ADDRESSES_MAX: usize = 8;

/// The diagnosis of a container that is still running.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    /// `None` if the node cannot see it, as with an engine on another machine.
    cgroup: Option<Cgroup>,
    memory_mb: u32,
}

impl Diagnosis {
    pub(crate) fn new(function: &Function, cgroup: Option<Cgroup>) -> Self {
        let memory_mb = function.limits().memory_mb;
        Self { cgroup, memory_mb }
    }
}

impl Diagnose for Diagnosis {
    fn diagnose(&self) -> String {
        let Some(cgroup) = &self.cgroup else {
            return String::new();
        };
        let mut text = thread_limit_note(cgroup);
        if cgroup.has_oom_kill() {
            let cause = out_of_memory(self.memory_mb);
            text += &format!("; one of its processes was killed, {cause}");
        }
        let addresses = cgroup.listening_addresses().unwrap_or_default().into_iter();
        let own = addresses.filter(|address| address.ip() != ENGINE_RESOLVER);
        let own = own.take(ADDRESSES_MAX).map(|address| address.to_string());
        let listed = own.collect::<Vec<_>>().join(", ");
        if !listed.is_empty() {
            text += &format!("; the program listens on {listed}");
        }
        text
    }
}

/// A clause that names the limit, if the kernel has denied the container a thread or process. Otherwise it is empty.
pub(crate) fn thread_limit_note(cgroup: &Cgroup) -> String {
    let limit = cgroup.pids_limit().filter(|_| cgroup.has_hit_pids_limit());
    let note = limit.map(|limit| {
        format!("; it reached its limit of {limit} processes and threads (limits.threads)")
    });
    note.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_limits_that_were_hit_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        let diagnosis = Diagnosis {
            cgroup: Some(Cgroup::V2(dir.path().to_owned())),
            memory_mb: 64,
        };
        write("pids.max", "100\n");
        write("pids.events", "max 0\n");
        write("memory.events", "oom_kill 0\n");
        assert_eq!(diagnosis.diagnose(), "");
        write("pids.events", "max 3\n");
        write("memory.events", "oom_kill 1\n");
        assert_eq!(
            diagnosis.diagnose(),
            "; it reached its limit of 100 processes and threads (limits.threads); one of its processes was killed, out of \
             memory: over limits.memoryMb of 64 MiB"
        );
    }
}
