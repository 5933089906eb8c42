//! Finds the tightest CPU quota among the node's cgroup and its ancestors, and measures its usage. Supports cgroup v1
//! and v2.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use super::read;

/// The controller name for cgroup v2, which is empty in `/proc/self/cgroup`.
const UNIFIED: &str = "";

/// A mounted hierarchy of cgroups.
#[derive(Debug)]
pub(super) struct Mount {
    controllers: Vec<String>,
    /// The cgroup at the root of the mount. In a container without a cgroup namespace, this is the container's cgroup.
    top: PathBuf,
    dir: PathBuf,
}

/// The CPU quota of a cgroup.
#[derive(Debug, PartialEq)]
pub(super) struct Quota {
    pub(super) processors: f64,
    period: Duration,
    stat_file: PathBuf,
    /// The group's `cpuacct.usage` file in cgroup v1, if the node's CPU time is accounted there.
    usage_file: Option<PathBuf>,
}

/// The counters of a cgroup with a quota.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    time: Option<Duration>,
    periods: u64,
    throttled_periods: u64,
}

/// Parses the cgroup mounts in `/proc/self/mountinfo`, resolving mount points relative to `root`.
pub(super) fn parse_mounts(mountinfo: &str, root: &Path) -> Vec<Mount> {
    let unescape = |path: &str| path.replace("\\040", " ").replace("\\134", "\\");
    let parse = |line: &str| {
        let (mount, file_system) = line.split_once(" - ")?;
        let controllers = match file_system.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => UNIFIED,
            ["cgroup", _, options, ..] => options,
            _ => return None,
        };
        let mut paths = mount.split(' ').skip(3).map(unescape);
        Some(Mount {
            controllers: controllers.split(',').map(str::to_owned).collect(),
            top: paths.next()?.into(),
            dir: root.join(paths.next()?.trim_start_matches('/')),
        })
    };
    mountinfo.lines().filter_map(parse).collect()
}

/// Finds the node's cgroup for a controller in `/proc/self/cgroup`. Returns `None` if it is outside the cgroup
/// namespace.
fn own_group<'a>(membership: &'a str, controller: &str) -> Option<&'a Path> {
    let group = membership.lines().find_map(|line| {
        let (names, group) = line.split_once(':')?.1.split_once(':')?;
        let is_wanted = names.split(',').any(|name| name == controller);
        is_wanted.then_some(Path::new(group))
    })?;
    let is_inside = group.components().all(|part| part != Component::ParentDir);
    is_inside.then_some(group)
}

/// The directory of a cgroup; `None` if it is not mounted.
fn dir_of(mounts: &[Mount], controller: &str, group: &Path) -> Option<PathBuf> {
    mounts
        .iter()
        .filter(|mount| mount.controllers.iter().any(|name| name == controller))
        .find_map(|mount| Some(mount.dir.join(group.strip_prefix(&mount.top).ok()?)))
}

/// Parses a quota and a period in microseconds into a CPU count and a period. `max` and -1 mean no quota.
fn parse_quota(text: &str) -> Option<(f64, Duration)> {
    let mut numbers = text.split_ascii_whitespace().map(str::parse::<u64>);
    let quota = numbers.next()?.ok()?;
    let period = numbers.next()?.ok()?;
    let processors = quota as f64 / period as f64;
    (quota > 0 && period > 0).then_some((processors, Duration::from_micros(period)))
}

/// Parses `cpu.stat`, which includes the CPU time only in cgroup v2.
fn parse_stat(stat: &str) -> Option<Usage> {
    let field = |name: &str| -> Option<u64> {
        let mut fields = stat.lines().filter_map(|line| line.split_once(' '));
        fields.find(|(key, _)| *key == name)?.1.parse().ok()
    };
    Some(Usage {
        time: field("usage_usec").map(Duration::from_micros),
        periods: field("nr_periods")?,
        throttled_periods: field("nr_throttled")?,
    })
}

impl Quota {
    /// Finds the tightest quota, given the contents of `/proc/self/cgroup`. Ties go to the outermost group, which runs
    /// out first.
    pub(super) fn find(mounts: &[Mount], membership: &str) -> Option<Self> {
        // A controller that is attached to v1 is unavailable in v2.
        let is_v1 = own_group(membership, "cpu").is_some();
        let controller = if is_v1 { "cpu" } else { UNIFIED };
        let accounted = own_group(membership, "cpuacct").filter(|_| is_v1);
        let of_group = |group: &Path| {
            let dir = dir_of(mounts, controller, group)?;
            let (processors, period) = parse_quota(&if is_v1 {
                ["cpu.cfs_quota_us", "cpu.cfs_period_us"]
                    .map(|name| read(&dir.join(name)))
                    .join(" ")
            } else {
                read(&dir.join("cpu.max"))
            })?;
            let usage_dir = accounted
                .filter(|own| own.starts_with(group))
                .and_then(|_| dir_of(mounts, "cpuacct", group));
            Some(Self {
                processors,
                period,
                stat_file: dir.join("cpu.stat"),
                usage_file: usage_dir.map(|dir| dir.join("cpuacct.usage")),
            })
        };
        let groups = own_group(membership, controller)?.ancestors();
        groups.filter_map(of_group).reduce(|inner, outer| {
            if outer.processors <= inner.processors {
                outer
            } else {
                inner
            }
        })
    }

    pub(super) fn read_usage(&self) -> Option<Usage> {
        let mut usage = parse_stat(&read(&self.stat_file))?;
        if let Some(file) = &self.usage_file {
            usage.time = read(file).trim().parse().ok().map(Duration::from_nanos);
        }
        Some(usage)
    }

    /// The share of the quota that was used between two readings.
    pub(super) fn utilization(&self, before: Usage, after: Usage, elapsed: Duration) -> f64 {
        // The kernel does not count periods in which the group was idle.
        let counted = after.periods.saturating_sub(before.periods) as f64;
        let periods = counted.max(elapsed.div_duration_f64(self.period));
        let throttled = after
            .throttled_periods
            .saturating_sub(before.throttled_periods);
        let throttled_share = throttled as f64 / periods;
        if throttled_share > 0.5 {
            return 1.0;
        }
        let used = match (before.time, after.time) {
            (Some(before), Some(after)) => after.saturating_sub(before),
            _ => Duration::ZERO,
        };
        let used_share = used.div_duration_f64(elapsed) / self.processors;
        used_share.max(throttled_share).min(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_read_with_both_versions() {
        let period = Duration::from_millis(100);
        for (text, expected) in [
            ("40000 100000\n", Some((0.4, period))),
            ("250000\n 100000\n", Some((2.5, period))),
            ("max 100000\n", None),
            ("-1\n 100000\n", None),
            ("1 0", None),
            (" ", None),
        ] {
            assert_eq!(parse_quota(text), expected, "{text}");
        }
    }

    #[test]
    fn directory_of_a_group_is_below_its_mount() {
        let mountinfo = r"1 0 0:1 / /proc rw - proc proc rw
2 0 0:2 /docker/a\134x2db /c/cpu,cpuacct rw shared:1 - cgroup cgroup rw,cpu,cpuacct
3 0 0:3 / /c/cpuset rw - cgroup cgroup rw,cpuset
4 0 0:4 / /c/v\0402 rw - cgroup2 cgroup2 rw";
        let mounts = parse_mounts(mountinfo, Path::new("/"));
        for (controller, membership, expected) in [
            (
                "cpu",
                r"1:cpu,cpuacct:/docker/a\x2db/c",
                Some("/c/cpu,cpuacct/c"),
            ),
            ("cpu", "1:cpu,cpuacct:/docker", None),
            ("cpu", "2:cpuset:/", None),
            (UNIFIED, "1:cpu:/\n0::/a:b.scope", Some("/c/v 2/a:b.scope")),
            (UNIFIED, "0::/../outside", None),
        ] {
            let group = own_group(membership, controller);
            let dir = group.and_then(|group| dir_of(&mounts, controller, group));
            assert_eq!(dir, expected.map(PathBuf::from), "{membership}");
        }
    }
}
