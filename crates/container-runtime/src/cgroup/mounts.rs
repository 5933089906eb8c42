//! Finds the directories of cgroups in the kernel's tables.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::Cgroup;

const REQUIRED: [&str; 4] = ["cpu", "freezer", "memory", "pids"];
/// These limit nothing, but Java ignores all limits of a container without them.
const OPTIONAL: [&str; 2] = ["cpuacct", "cpuset"];

/// The root cgroup, from the text of `/proc/self/mounts`. A controller that version 1 has mounted is missing in version 2.
pub(super) fn root(mounts: &str) -> Option<Cgroup> {
    let mut v1 = BTreeMap::new();
    let mut v2 = None;
    for line in mounts.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            [_, dir, "cgroup2", ..] => v2 = v2.or(Some(dir)),
            [_, dir, "cgroup", options, ..] => {
                let is_used = |name: &&str| REQUIRED.contains(name) || OPTIONAL.contains(name);
                for name in options.split(',').filter(is_used) {
                    v1.entry(name.to_owned()).or_insert_with(|| dir.into());
                }
            }
            _ => {}
        }
    }
    if REQUIRED.iter().all(|name| v1.contains_key(*name)) {
        Some(Cgroup::V1(v1))
    } else {
        v2.map(|dir| Cgroup::V2(dir.into()))
    }
}

/// The cgroup that the text of `/proc/PID/cgroup` names; `None` if it is not below the root.
pub(super) fn below(root: Cgroup, membership: &str) -> Option<Cgroup> {
    let join = |dir: PathBuf, controller: &str| {
        let path = membership.lines().find_map(|line| {
            let (names, path) = line.split_once(':')?.1.split_once(":/")?;
            let is_wanted = names.split(',').any(|name| name == controller);
            is_wanted.then_some(path)
        })?;
        (!path.starts_with("..")).then(|| dir.join(path))
    };
    match root {
        Cgroup::V2(dir) => join(dir, "").map(Cgroup::V2),
        Cgroup::V1(dirs) => dirs
            .into_iter()
            .map(|(name, dir)| join(dir, &name).map(|dir| (name, dir)))
            .collect::<Option<_>>()
            .map(Cgroup::V1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIFIED: &str = "proc /proc proc rw 0 0\ncgroup2 /c cgroup2 rw,nsdelegate 0 0\n";
    const HYBRID: &str = "cgroup2 /c/unified cgroup2 rw 0 0
cgroup /c/cpu,cpuacct cgroup rw,cpu,cpuacct 0 0
cgroup /c/memory cgroup rw,memory 0 0
cgroup /c/freezer cgroup rw,freezer 0 0
cgroup /c/pids cgroup rw,pids 0 0";

    #[test]
    fn files_are_found_with_both_versions() {
        let v1 = "4:pids:/p\n3:freezer:/f\n2:memory:/m\n1:cpu,cpuacct:/a/b\n0::/u";
        for (mounts, membership, expected) in [
            (UNIFIED, "0::/a:b.scope", Some("/c/a:b.scope/cpu.stat")),
            (UNIFIED, "0::/../outside", None),
            (HYBRID, v1, Some("/c/cpu,cpuacct/a/b/cpu.stat")),
            (HYBRID, "0::/u", None),
            ("proc /proc proc rw 0 0", "0::/", None),
        ] {
            let cgroup = root(mounts).and_then(|root| below(root, membership));
            let file = cgroup.map(|cgroup| cgroup.file("cpu.stat"));
            assert_eq!(file, expected.map(PathBuf::from), "{membership}");
        }
    }
}
