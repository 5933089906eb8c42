//! Spreads the reading of a repository's data over the backups of a week, without I/O.

use serde::{Deserialize, Serialize};

pub(crate) const WEEK_MS: u64 = 7 * 24 * 3_600_000;
/// restic's limit for `--read-data-subset`.
const PARTS_MAX: u64 = 256;
/// Reading less than this saves little, and delays the discovery of damage.
const PART_BYTES_MIN: u64 = 64 << 20;

/// One pass over all data of a repository. restic assigns files to parts by their hash, so the number of parts must not
/// change during a pass.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Scan {
    pub(crate) parts: u32,
    /// The number of parts that have been read.
    pub(crate) done: u32,
    began_at_ms: u64,
}

impl Scan {
    /// Returns this pass if it is unfinished, and otherwise a new one for a backup of `bytes`.
    pub(crate) fn resume(self, bytes: u64, every_ms: u64, now_ms: u64) -> Self {
        if self.done < self.parts {
            return self;
        }
        let parts = (WEEK_MS / every_ms.max(1)).min(bytes.div_ceil(PART_BYTES_MIN));
        Self {
            parts: parts.clamp(1, PARTS_MAX).try_into().unwrap_or(1),
            done: 0,
            began_at_ms: now_ms,
        }
    }

    /// Returns the last part to read now. That is the next one, unless checks were missed or the interval has grown.
    pub(crate) fn last_due(self, every_ms: u64, now_ms: u64) -> u32 {
        let until_next_ms = now_ms
            .saturating_sub(self.began_at_ms)
            .saturating_add(every_ms);
        let due = until_next_ms.saturating_mul(self.parts.into()) / WEEK_MS;
        let due = u32::try_from(due).unwrap_or(u32::MAX);
        due.max(self.done + 1).min(self.parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn each_backup_reads_one_part_and_a_week_covers_all() {
        for (bytes, every_ms, parts) in [
            (1 << 40, 6 * HOUR_MS, 28),
            (1 << 40, 5 * HOUR_MS, 33),
            (1 << 40, 60_000, 256),
            (1 << 40, 30 * 24 * HOUR_MS, 1),
            (100 << 20, HOUR_MS, 2),
            (0, HOUR_MS, 1),
        ] {
            let mut scan = Scan::default();
            for backup in 0..2 * parts {
                let now_ms = u64::from(backup) * every_ms;
                scan = scan.resume(bytes, every_ms, now_ms);
                scan.done = scan.last_due(every_ms, now_ms);
                assert_eq!((scan.done, scan.parts), (backup % parts + 1, parts));
            }
        }
    }

    #[test]
    fn late_check_catches_up_with_the_same_parts() {
        let mut scan = Scan::default().resume(1 << 40, 24 * HOUR_MS, HOUR_MS);
        scan.done = 1;
        for (every_hours, now_hours, expected) in
            [(24, 97, 5), (24, 900, 7), (168, 2, 7), (24, 0, 2)]
        {
            let every_ms = every_hours * HOUR_MS;
            let now_ms = now_hours * HOUR_MS;
            let resumed = scan.resume(1, every_ms, now_ms);
            assert_eq!(
                (resumed.last_due(every_ms, now_ms), resumed.parts),
                (expected, 7)
            );
        }
    }
}
