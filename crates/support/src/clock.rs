//! The wall clock of this node, which records carry. Durations are measured with `Instant`.

use std::time::SystemTime;

use protocol::time::unix_ms;

/// The time, in milliseconds since 1970.
pub fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}
