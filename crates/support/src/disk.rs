//! Disk space measurements, and the reserve that a node leaves free.

use std::io;
use std::path::Path;

/// `containers.disk_reserve` defaults to the disk size divided by this, up to a maximum.
const RESERVE_PART: u64 = 10;
const RESERVE_BYTES_MAX: u64 = 2 << 30;

/// A measurement of a file system.
#[derive(Debug, Clone, Copy)]
pub struct Disk {
    /// 0 if the file system reports no size.
    pub size_bytes: u64,
    /// Bytes available to unprivileged users.
    pub free_bytes: u64,
    /// `None` if the file system creates inodes as it needs them.
    pub free_inodes: Option<u64>,
}

impl Disk {
    /// Measures the file system that contains `path`.
    pub fn of(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        Ok(Self {
            size_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            free_inodes: (disk.f_files > 0).then_some(disk.f_favail),
        })
    }

    /// The space to leave free, given the value of `containers.disk_reserve`.
    pub fn reserve_bytes(self, setting: Option<u64>) -> u64 {
        setting.unwrap_or_else(|| (self.size_bytes / RESERVE_PART).min(RESERVE_BYTES_MAX))
    }
}
