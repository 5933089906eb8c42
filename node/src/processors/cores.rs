//! Parses the node's CPU affinity and the busy time of those cores. See proc_pid_status(5) and proc_stat(5) for the
//! formats.

use std::ops::RangeInclusive;

/// The IDs of the cores that the node may run on, or empty if unknown.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Affinity(Vec<RangeInclusive<u32>>);

/// The total busy and idle time of a set of cores since boot, in clock ticks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Times {
    pub(super) cores: u32,
    busy: u64,
    idle: u64,
}

impl Affinity {
    /// Parses `/proc/self/status`.
    pub(super) fn parse(status: &str) -> Self {
        let list = status
            .lines()
            .find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        let range = |text: &str| -> Option<RangeInclusive<u32>> {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        let ranges = list.unwrap_or_default().trim().split(',');
        Self(ranges.filter_map(range).collect())
    }

    fn count(&self) -> usize {
        self.0.iter().map(|range| range.clone().count()).sum()
    }

    fn contains(&self, core: u32) -> bool {
        self.0.iter().any(|range| range.contains(&core))
    }
}

impl Times {
    /// Parses `/proc/stat` and sums the times of the cores in `affinity`.
    pub(super) fn parse(stat: &str, affinity: &Affinity) -> Self {
        let lines = stat.lines().take_while(|line| line.starts_with("cpu"));
        let listed: Vec<_> = lines.filter_map(Self::parse_core).collect();
        // The mask may include offline cores, and LXCFS lists only the container's cores and renumbers them.
        let takes_all = affinity.0.is_empty() || affinity.count() >= listed.len();
        let mut sum = Self::default();
        for (core, times) in listed {
            if takes_all || affinity.contains(core) {
                sum.cores += 1;
                sum.busy = sum.busy.saturating_add(times.busy);
                sum.idle = sum.idle.saturating_add(times.idle);
            }
        }
        sum
    }

    /// Parses one core's line, returning `None` for the total line. Guest time is already included in `user` and
    /// `nice`.
    fn parse_core(line: &str) -> Option<(u32, Self)> {
        let mut fields = line.split_ascii_whitespace();
        let core = fields.next()?.strip_prefix("cpu")?.parse().ok()?;
        let [user, nice, system, idle, iowait, irq, softirq, steal]: [u64; 8] =
            std::array::from_fn(|_| {
                fields
                    .next()
                    .and_then(|field| field.parse().ok())
                    .unwrap_or(0)
            });
        let busy = [user, nice, system, irq, softirq, steal];
        let times = Self {
            cores: 1,
            busy: busy.into_iter().fold(0, u64::saturating_add),
            idle: idle.saturating_add(iowait),
        };
        Some((core, times))
    }

    /// Returns the busy fraction since an earlier reading, or 0 if that reading failed or covered other cores.
    pub(super) fn utilization_since(self, before: Self) -> f64 {
        let busy = self.busy.saturating_sub(before.busy);
        let total = busy.saturating_add(self.idle.saturating_sub(before.idle));
        if self.cores == before.cores && total > 0 {
            busy as f64 / total as f64
        } else {
            0.0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAT: &str = "cpu  9 9 9 9 9 9 9 9 9 9
cpu0 1 2 4 8 16 32 64 128 256 512
cpu1 1000 0 0 2000
cpu2 0 0 0 0 0 0 0 0 0 0
intr 1 2 3
";

    #[test]
    fn only_cores_of_the_affinity_count() {
        for (list, cores, busy, idle) in [
            ("0", 1, 231, 24),
            ("1-2", 2, 1000, 2000),
            ("0,2", 2, 231, 24),
            ("0-127", 3, 1231, 2024),
            ("8,10-11", 3, 1231, 2024),
            ("", 3, 1231, 2024),
        ] {
            let status = format!("Cpus_allowed:\tff\nCpus_allowed_list:\t{list}\n");
            let times = Times::parse(STAT, &Affinity::parse(&status));
            assert_eq!(times, Times { cores, busy, idle }, "{list}");
        }
    }

    #[test]
    fn utilization_is_zero_without_a_comparable_reading() {
        let times = |cores, busy, idle| Times { cores, busy, idle };
        let after = times(2, 40, 20);
        assert_eq!(after.utilization_since(times(2, 10, 10)), 0.75);
        assert_eq!(after.utilization_since(after), 0.0);
        assert_eq!(after.utilization_since(Times::default()), 0.0);
    }
}
