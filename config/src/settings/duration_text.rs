//! Reads and writes durations, also optional ones, as text such as `1h 30m`.

use std::time::Duration;

pub(super) use humantime_serde::deserialize;
use protocol::time::format_duration;
use serde::Serializer;

pub(super) fn serialize<D: Copy + Into<Option<Duration>>, S: Serializer>(
    duration: &D,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match (*duration).into() {
        Some(duration) => serializer.serialize_str(&format_duration(duration)),
        None => serializer.serialize_none(),
    }
}
