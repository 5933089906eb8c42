//! Measures the disk space that a running container uses. The container changes its files meanwhile, so no link is followed.

use std::collections::HashSet;
use std::fs;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, openat, stat, statat, statfs};

use crate::Cgroup;

/// The minimum size charged per file, so that empty files cannot exhaust the inodes.
const FILE_BYTES_MIN: u64 = 4096;
/// Each level needs an open file. A deeper tree counts as larger than any limit.
const DEPTH_MAX: usize = 128;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

/// Returns the disk usage of all files under a directory, skipping unreadable entries.
pub fn tree_bytes(dir: &Path) -> u64 {
    walk(CWD, dir, 0, &mut HashSet::new())
}

/// The bytes of deleted files that the processes of a cgroup keep open, as most libraries do with temporary files.
/// Files that are on a volume's device, or only memory-mapped, do not count.
pub fn deleted_bytes(cgroup: &Cgroup, volume_devices: &[u64]) -> u64 {
    let processes = cgroup.processes().into_iter();
    deleted_bytes_of(processes.map(|pid| pid.as_raw_pid()), volume_devices)
}

fn deleted_bytes_of(pids: impl Iterator<Item = i32>, volume_devices: &[u64]) -> u64 {
    let dirs = pids.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
    let mut seen = HashSet::new();
    let sizes = dirs.flatten().filter_map(|entry| {
        let path = entry.ok()?.path();
        let file = stat(&path).ok()?;
        let is_deleted = file.st_nlink == 0 && FileType::from_raw_mode(file.st_mode).is_file();
        // Files in memory count as memory.
        let is_counted = is_deleted
            && !volume_devices.contains(&file.st_dev)
            && seen.insert((file.st_dev, file.st_ino))
            && statfs(&path).ok()?.f_type != TMPFS_MAGIC;
        is_counted.then(|| bytes(&file))
    });
    sizes.sum()
}

/// `linked` tracks the hard-linked inodes that were already counted.
fn walk(
    parent: BorrowedFd<'_>,
    name: impl rustix::path::Arg,
    depth: usize,
    linked: &mut HashSet<u64>,
) -> u64 {
    if depth > DEPTH_MAX {
        return u64::MAX;
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(dir) = openat(parent, name, flags, Mode::empty()) else {
        return 0;
    };
    let Ok(entries) = Dir::read_from(&dir) else {
        return 0;
    };
    let mut total: u64 = 0;
    for entry in entries.map_while(Result::ok) {
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        let Ok(file) = statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW) else {
            continue;
        };
        let size = if FileType::from_raw_mode(file.st_mode).is_dir() {
            walk(dir.as_fd(), name, depth + 1, linked).saturating_add(bytes(&file))
        } else if file.st_nlink <= 1 || linked.insert(file.st_ino) {
            bytes(&file)
        } else {
            0
        };
        total = total.saturating_add(size);
    }
    total
}

fn bytes(file: &Stat) -> u64 {
    let blocks = u64::try_from(file.st_blocks).unwrap_or(0);
    (blocks * BLOCK_BYTES).max(FILE_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Bytes that a file system cannot compress.
    fn noise(len: usize) -> Vec<u8> {
        (0..len / 8)
            .flat_map(|_| rand::random::<[u8; 8]>())
            .collect()
    }

    #[test]
    fn tree_counts_blocks_once_and_follows_no_link() {
        let outside = tempfile::tempdir().unwrap();
        let top = outside.path().join("top");
        fs::create_dir_all(top.join("a/b")).unwrap();
        fs::write(outside.path().join("other"), noise(MIB)).unwrap();
        std::os::unix::fs::symlink(outside.path(), top.join("link")).unwrap();
        fs::write(top.join("a/b/file"), noise(MIB)).unwrap();
        fs::hard_link(top.join("a/b/file"), top.join("same")).unwrap();
        fs::File::create(top.join("sparse"))
            .unwrap()
            .set_len(1 << 30)
            .unwrap();
        assert_eq!(tree_bytes(&top) >> 20, 1);
        for name in 0..256 {
            fs::write(top.join(name.to_string()), "").unwrap();
        }
        assert_eq!(tree_bytes(&top) >> 20, 2);
        fs::create_dir_all(top.join("d/".repeat(DEPTH_MAX + 1))).unwrap();
        assert_eq!(tree_bytes(&top), u64::MAX);
    }

    #[test]
    fn deleted_file_counts_once_while_it_is_open() {
        let own = || deleted_bytes_of([std::process::id().cast_signed()].into_iter(), &[]) >> 20;
        // The directory of temporary files may be in memory.
        let binary = std::env::current_exe().unwrap();
        let mut file = tempfile::tempfile_in(binary.parent().unwrap()).unwrap();
        file.write_all(&noise(MIB)).unwrap();
        let second = file.try_clone().unwrap();
        assert_eq!(own(), 1);
        drop((file, second));
        assert_eq!(own(), 0);
    }
}
