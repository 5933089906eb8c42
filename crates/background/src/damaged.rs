//! Moves malformed timers out of the way. They would otherwise be due forever, and deleting them would destroy the only
//! evidence of the damage.

use store::{Entry, Write};

/// The prefix that is put before the key of a malformed timer. Nothing reads these records.
const PREFIX: &str = "damaged/";

/// Returns the writes that move a malformed timer to where it never fires.
pub(crate) fn set_aside(timer: Entry) -> [Write; 2] {
    let kept = Write::Put(format!("{PREFIX}{}", timer.key), timer.value);
    [Write::Delete(timer.key), kept]
}
