//! Reads the CPU time and memory that a cgroup uses.

use std::time::Duration;

use super::Cgroup;

impl Cgroup {
    /// The CPU time of all its processes, including exited ones; `None` if it is gone, or on cgroup v1 without `cpuacct`.
    pub fn cpu_time(&self) -> Option<Duration> {
        match self {
            Self::V1(_) => self.read_number("cpuacct.usage").map(Duration::from_nanos),
            Self::V2(_) => self
                .read_field("cpu.stat", "usage_usec")
                .map(Duration::from_micros),
        }
    }

    /// The memory in use excluding inactive page cache, as `docker stats` reports it; `None` if the cgroup is gone.
    pub fn working_set_bytes(&self) -> Option<u64> {
        let (total_file, cache_field) = match self {
            Self::V1(_) => ("memory.usage_in_bytes", "total_inactive_file"),
            Self::V2(_) => ("memory.current", "inactive_file"),
        };
        let total = self.read_number(total_file)?;
        let cache = self.read_field("memory.stat", cache_field).unwrap_or(0);
        Some(total.saturating_sub(cache))
    }

    /// The active page cache, which is part of [`Self::working_set_bytes`].
    pub fn active_cache_bytes(&self) -> Option<u64> {
        match self {
            Self::V1(_) => self.read_field("memory.stat", "total_active_file"),
            Self::V2(_) => self.read_field("memory.stat", "active_file"),
        }
    }

    /// The number of scheduler periods in which its processes used up their CPU quota.
    pub fn throttled_periods(&self) -> Option<u64> {
        self.read_field("cpu.stat", "nr_throttled")
    }

    /// The most processes and threads that it may have; `None` if it is gone or has no limit.
    pub fn pids_limit(&self) -> Option<u64> {
        self.read_number("pids.max")
    }

    fn read_number(&self, file: &str) -> Option<u64> {
        self.read(file).ok()?.trim().parse().ok()
    }

    fn read_field(&self, file: &str, name: &str) -> Option<u64> {
        let text = self.read(file).ok()?;
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_has_its_own_units_and_cache_field() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        let dirs =
            ["cpu", "cpuacct", "memory"].map(|name| (name.to_owned(), dir.path().to_owned()));
        let v1 = Cgroup::V1(dirs.into());
        let v2 = Cgroup::V2(dir.path().to_owned());
        assert_eq!(v1.cpu_time(), None);
        assert_eq!(v2.working_set_bytes(), None);

        write("cpuacct.usage", "2000000000\n");
        write(
            "cpu.stat",
            "usage_usec 3000000\nuser_usec 1\nnr_throttled 7\n",
        );
        write("memory.usage_in_bytes", "1000\n");
        write("memory.current", "900\n");
        write(
            "memory.stat",
            "cache 800\ninactive_file 100\ntotal_inactive_file 600\nactive_file 20\ntotal_active_file 30\n",
        );
        assert_eq!(v1.cpu_time(), Some(Duration::from_secs(2)));
        assert_eq!(v2.cpu_time(), Some(Duration::from_secs(3)));
        assert_eq!(v1.working_set_bytes(), Some(400));
        assert_eq!(v2.working_set_bytes(), Some(800));
        assert_eq!(v1.active_cache_bytes(), Some(30));
        assert_eq!(v2.active_cache_bytes(), Some(20));
        assert_eq!(
            [v1.throttled_periods(), v2.throttled_periods()],
            [Some(7); 2]
        );

        // The kernel updates the two files at different times.
        write("memory.current", "50\n");
        assert_eq!(v2.working_set_bytes(), Some(0));
    }
}
