//! Counts the waiting and leased deliveries whose segment is actually on disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::disk::Disk;
use super::index::{Index, Status};
use super::{Audit, EmbeddedQueue, Error, segment};

/// The unfinished deliveries in one segment.
#[derive(Debug, Default)]
struct SegmentUsage {
    deliveries: u64,
    /// The minimum file length that covers them.
    bytes: u64,
}

impl EmbeddedQueue {
    pub(super) async fn run_audit(&self) -> Result<Audit, Error> {
        let (counts, known, files) = {
            let index = self.shared.index.lock();
            (
                index.ledger.counts(),
                index.lease_table.count(),
                needed(&index),
            )
        };
        let disk = Arc::clone(&self.disk);
        let checked = tokio::task::spawn_blocking(move || missing(&*disk, &files)).await;
        let missing = checked.map_err(|error| Error::Unavailable(error.to_string()))?;
        let missing = missing.map_err(|error| {
            Error::Unavailable(format!("{}: {error}", self.disk.path().display()))
        })?;
        // A file that was released meanwhile is no longer needed.
        let lost: u64 = if missing.is_empty() {
            0
        } else {
            let needed = needed(&self.shared.index.lock());
            let lost = missing.iter().filter_map(|number| needed.get(number));
            lost.map(|needed| needed.deliveries).sum()
        };
        Ok(Audit {
            counts,
            held: (known as u64).saturating_sub(lost),
        })
    }
}

/// Groups the unfinished deliveries by segment.
fn needed(index: &Index) -> BTreeMap<u32, SegmentUsage> {
    let mut files = BTreeMap::<u32, SegmentUsage>::new();
    for entry in index.lease_table.entries.values() {
        if matches!(entry.status, Status::Dead(_)) {
            continue;
        }
        let place = entry.kept.place;
        let file = files.entry(place.segment).or_default();
        file.deliveries += 1;
        file.bytes = file
            .bytes
            .max(u64::from(place.offset) + u64::from(place.bytes));
    }
    files
}

/// The files that are missing or too short.
fn missing(disk: &dyn Disk, needed: &BTreeMap<u32, SegmentUsage>) -> io::Result<Vec<u32>> {
    let mut missing = Vec::new();
    for (number, needed) in needed {
        let bytes = disk
            .open(&segment::file_name(*number))
            .and_then(|file| file.len());
        match bytes {
            Ok(bytes) if bytes >= needed.bytes => {}
            Ok(_) => missing.push(*number),
            Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(*number),
            Err(error) => return Err(error),
        }
    }
    Ok(missing)
}
