//! Limits the size of the records, so that the file does not grow into the disk's reserve.

use std::path::Path;

use support::Disk;

use crate::store::Args;

/// The minimum size limit, so that a node that is low on disk space keeps its newest records.
const LIMIT_BYTES_MIN: u64 = 4 << 20;

/// The current limit on the total size of the records.
#[derive(Debug, Default)]
pub(crate) struct SizeLimit {
    /// The limit while the disk is at its reserve. Frozen because each commit removes slightly more than necessary, so
    /// a limit that tracked the stored size would keep shrinking.
    frozen_bytes: Option<u64>,
}

impl SizeLimit {
    /// Reads the free space of the disk, and returns the limit for the next commit.
    pub(crate) fn refresh(&mut self, args: &Args, stored_bytes: u64) -> u64 {
        let room_bytes = room_bytes(&args.path, args.disk_reserve_bytes).unwrap_or(u64::MAX);
        self.update(stored_bytes, room_bytes).min(args.bytes_max)
    }

    fn update(&mut self, stored_bytes: u64, room_bytes: u64) -> u64 {
        let limit = stored_bytes.saturating_add(room_bytes).max(LIMIT_BYTES_MIN);
        if room_bytes > 0 {
            self.frozen_bytes = None;
            return limit;
        }
        *self.frozen_bytes.get_or_insert(limit)
    }
}

/// The free space beyond the reserve; `None` if there is no reserve, or the file system reports no size.
fn room_bytes(file: &Path, reserve_bytes: Option<u64>) -> Option<u64> {
    let disk = Disk::of(file).ok()?;
    let reserve = disk.reserve_bytes(reserve_bytes);
    (disk.size_bytes > 0 && reserve > 0).then_some(disk.free_bytes.saturating_sub(reserve))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_fixed_while_the_disk_is_at_its_reserve() {
        let mut limit = SizeLimit::default();
        for (stored_mib, room_mib, expected_mib) in [
            (0_u64, 0_u64, 4_u64),
            (100, 50, 150),
            (120, 0, 120),
            (119, 0, 120),
            (119, 10, 129),
        ] {
            let bytes = limit.update(stored_mib << 20, room_mib << 20);
            assert_eq!(bytes >> 20, expected_mib, "{stored_mib} {room_mib}");
        }
    }
}
