//! A cgroup with a quota of processor time, in version 1 or 2.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use crate::progress;

/// With the kernel's default of 100 ms, a busy cgroup would pause for 60 ms or more at a time, unlike a slow machine.
const PERIOD: Duration = Duration::from_millis(20);

/// How long the instances of a killed node may take to end.
const EMPTY_WITHIN: Duration = Duration::from_secs(10);

/// A cgroup that is removed when this is dropped. Drop its processes first.
#[derive(Debug)]
pub(super) struct Cgroup {
    /// One in each hierarchy; the first has the quota.
    directories: Vec<PathBuf>,
}

/// Where the controllers for processor time are mounted.
#[derive(Debug, PartialEq)]
enum Mounts {
    /// The hierarchy of `cpu`, followed by that of `cpuacct` if it is another one.
    V1(Vec<PathBuf>),
    V2(PathBuf),
}

impl Cgroup {
    /// Creates a cgroup whose processes have `cores` together.
    pub(super) fn create(cores: f64) -> anyhow::Result<Self> {
        let table = fs::read_to_string("/proc/self/mounts").context("read /proc/self/mounts")?;
        let mounts = Mounts::find(&table).context("no cgroup hierarchy with cpu is mounted")?;
        Self::create_in(&mounts, cores)
    }

    /// A command that enters the cgroup, and then replaces itself with the command in its further arguments.
    pub(super) fn wrapper(&self) -> Vec<String> {
        let enter = |directory: &PathBuf| {
            let procs = directory.join("cgroup.procs").display().to_string();
            ["sh", "-c", r#"echo $$ >"$0" && exec "$@""#, procs.as_str()].map(str::to_owned)
        };
        self.directories.iter().flat_map(enter).collect()
    }

    /// A command that runs `program` in the cgroup from its start.
    pub(super) fn command(&self, program: &str) -> Command {
        let wrapper = self.wrapper();
        let mut command = Command::new(&wrapper[0]);
        command.args(&wrapper[1..]).arg(program);
        command
    }

    fn create_in(mounts: &Mounts, cores: f64) -> anyhow::Result<Self> {
        let period = PERIOD.as_micros();
        let quota = PERIOD.mul_f64(cores).as_micros();
        let (roots, limits) = match mounts {
            Mounts::V1(roots) => {
                let period = ("cpu.cfs_period_us", period.to_string());
                let quota = ("cpu.cfs_quota_us", quota.to_string());
                (roots.as_slice(), vec![period, quota])
            }
            Mounts::V2(root) => {
                write(&root.join("cgroup.subtree_control"), "+cpu")?;
                let limit = ("cpu.max", format!("{quota} {period}"));
                (std::slice::from_ref(root), vec![limit])
            }
        };
        let name = next_name();
        let mut cgroup = Self {
            directories: Vec::new(),
        };
        for directory in roots.iter().map(|root| root.join(&name)) {
            fs::create_dir(&directory)
                .with_context(|| format!("create the cgroup {}", directory.display()))?;
            cgroup.directories.push(directory);
        }
        for (file, value) in limits {
            write(&cgroup.directories[0].join(file), &value)?;
        }
        Ok(cgroup)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let deadline = Instant::now() + EMPTY_WITHIN;
        for directory in &self.directories {
            while let Err(error) = remove(directory) {
                if error.kind() != ErrorKind::ResourceBusy || Instant::now() >= deadline {
                    let path = directory.display();
                    progress(&format!("the cgroup {path} was not removed: {error}"));
                    break;
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

impl Mounts {
    /// Reads the text of `/proc/self/mounts`. Where both versions are mounted, version 2 lacks the controllers of version 1.
    fn find(table: &str) -> Option<Self> {
        let mount = |wanted_type: &str, wanted_option: &str| {
            table.lines().find_map(|line| {
                let mut fields = line.split(' ').skip(1);
                let path = fields.next()?;
                let file_system = fields.next()?;
                let options = fields.next()?;
                let has_option = options.split(',').any(|option| option == wanted_option);
                (file_system == wanted_type && has_option).then(|| PathBuf::from(path))
            })
        };
        let Some(cpu) = mount("cgroup", "cpu") else {
            return mount("cgroup2", "rw").map(Self::V2);
        };
        let cpuacct = mount("cgroup", "cpuacct").filter(|path| *path != cpu);
        Some(Self::V1(std::iter::once(cpu).chain(cpuacct).collect()))
    }
}

fn next_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("hearth-bench-{}-{number}", std::process::id())
}

fn write(file: &Path, value: &str) -> anyhow::Result<()> {
    fs::write(file, value).with_context(|| format!("write {value} to {}", file.display()))
}

/// Removes a cgroup with those that a node has made below it.
fn remove(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)?.flatten() {
        if entry.path().is_dir() {
            // If one stays, the removal of its parent fails too.
            let _ = remove(&entry.path());
        }
    }
    fs::remove_dir(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(directory: &Path, file: &str) -> String {
        fs::read_to_string(directory.join(file)).unwrap()
    }

    #[test]
    fn mounts_of_both_versions_are_found() {
        let v1 = |paths: &[&str]| Some(Mounts::V1(paths.iter().map(PathBuf::from).collect()));
        let unified = "cgroup2 /c/unified cgroup2 rw,relatime 0 0\n";
        let cpuset = "cgroup /c/cpuset cgroup rw,cpuset 0 0\n";
        let separate = "cgroup /c/acct cgroup rw,cpuacct 0 0\ncgroup /c/cpu cgroup rw,cpu 0 0\n";
        let combined = "cgroup /c/both cgroup rw,cpu,cpuacct 0 0\n";
        let hybrid = [unified, cpuset, separate].concat();
        assert_eq!(Mounts::find(&hybrid), v1(&["/c/cpu", "/c/acct"]));
        assert_eq!(Mounts::find(combined), v1(&["/c/both"]));
        assert_eq!(Mounts::find(unified), Some(Mounts::V2("/c/unified".into())));
        assert_eq!(Mounts::find(cpuset), None);
    }

    #[test]
    fn command_enters_each_v1_hierarchy_before_it_starts() {
        let roots = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let mounts = Mounts::V1(roots.iter().map(|root| root.path().to_owned()).collect());
        let cgroup = Cgroup::create_in(&mounts, 0.4).unwrap();
        assert_eq!(read(&cgroup.directories[0], "cpu.cfs_period_us"), "20000");
        assert_eq!(read(&cgroup.directories[0], "cpu.cfs_quota_us"), "8000");
        let mut command = cgroup.command("cat");
        command.args(
            cgroup
                .directories
                .iter()
                .map(|dir| dir.join("cgroup.procs")),
        );
        let child = command
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let expected = format!("{0}\n{0}\n", child.id());
        let output = child.wait_with_output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }

    #[test]
    fn v2_cgroup_has_quota_and_is_removed_with_its_children() {
        let root = tempfile::tempdir().unwrap();
        let cgroup = Cgroup::create_in(&Mounts::V2(root.path().to_owned()), 0.4 / 3.0).unwrap();
        let directory = cgroup.directories[0].clone();
        assert_eq!(read(root.path(), "cgroup.subtree_control"), "+cpu");
        assert_eq!(read(&directory, "cpu.max"), "2666 20000");
        // The files of a real cgroup do not prevent its removal.
        fs::remove_file(directory.join("cpu.max")).unwrap();
        fs::create_dir(directory.join("child")).unwrap();
        drop(cgroup);
        assert!(!directory.exists());
    }
}
