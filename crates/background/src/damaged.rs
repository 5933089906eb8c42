//! Moves damaged timers and records of groups out of the way. They would otherwise block other work forever, and deleting
//! them would destroy the only evidence of the damage.

use store::{Entry, Write};

/// Returns the writes that move a damaged record to its [`key`].
pub(crate) fn set_aside(entry: Entry) -> [Write; 2] {
    let kept = Write::Put(key(&entry.key), entry.value);
    [Write::Delete(entry.key), kept]
}

/// The key at which a damaged record is kept. Nothing reads its value.
pub(crate) fn key(original: &str) -> String {
    format!("damaged/{original}")
}
