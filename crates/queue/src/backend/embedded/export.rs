//! Reads all deliveries and dead letters of a queue that is not in use, for another backend.

use std::path::Path;

use super::index::Status;
use super::read::{IndexedDlqEntry, read_all};
use super::{EmbeddedQueue, Meters, OpenError, Options};
use crate::backend::DeliveryId;
use crate::backend::transfer::{Error, Export};

/// Reads the queue in this directory, which keeps its content. Blocks, so do not call it on a thread of the runtime.
///
/// # Errors
/// [`Error::Failed`] when the queue cannot be opened, or one of its deliveries cannot be read.
pub fn export(path: &Path, options: Options) -> Result<Export, Error> {
    let queue = EmbeddedQueue::open(path, options, Meters::none());
    let queue = queue.map_err(|error| match &error {
        OpenError::Io { source, .. } => Error::Failed(format!("{error}: {source}")),
        _ => Error::Failed(error.to_string()),
    })?;
    let unreadable = |id: DeliveryId| {
        let path = path.display();
        Error::Failed(format!(
            "delivery {id} cannot be read from {path}: unless the disk fails, restore that directory from a backup"
        ))
    };
    let mut export = Export::default();
    let mut waiting = Vec::new();
    let mut letters = Vec::new();
    {
        let index = queue.shared.index.lock();
        for (id, entry) in &index.lease_table.entries {
            if !matches!(entry.status, Status::Dead(_)) {
                let place = entry.kept.place;
                waiting.push((entry.since, place, *id, entry.attempts, entry.due));
            }
        }
        for (position, dead) in &index.dead {
            letters.push((dead.id, IndexedDlqEntry::of(&index, *position, dead)));
        }
    }
    waiting.sort_unstable();
    let wanted = waiting.iter().map(|(_, place, id, ..)| (*place, *id));
    let mut read = read_all(&queue.shared, wanted.collect());
    for (since, _, id, attempts, due) in waiting {
        let delivery = read.remove(&id).and_then(Result::ok);
        let delivery = delivery.ok_or_else(|| unreadable(id))?;
        export.add_waiting(&delivery, attempts, since, due);
    }
    for (id, letter) in letters {
        let letter = letter.and_then(|letter| letter.read_or_log(&queue.shared));
        export.add_dead(&letter.ok_or_else(|| unreadable(id))?);
    }
    Ok(export)
}
