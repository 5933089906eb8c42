//! Times as whole milliseconds, the unit of records, messages and headers.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A duration in whole milliseconds.
pub fn duration_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A time in milliseconds since 1970; 0 before that.
pub fn unix_ms(moment: SystemTime) -> u64 {
    duration_ms(moment.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Reads a time of RFC 3339 with any offset, as milliseconds since 1970; 0 before that.
pub fn parse_rfc3339_ms(text: &str) -> Option<u64> {
    let time: jiff::Timestamp = text.parse().ok()?;
    Some(u64::try_from(time.as_millisecond()).unwrap_or(0))
}

/// Formats a number of milliseconds for people, rounded down, such as `53 min`.
pub fn format_age(age_ms: u64) -> String {
    match age_ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_1970_are_0() {
        let second = Duration::from_secs(1);
        assert_eq!(unix_ms(UNIX_EPOCH + second), 1000);
        assert_eq!(unix_ms(UNIX_EPOCH - second), 0);
        assert_eq!(duration_ms(Duration::MAX), u64::MAX);
    }
}
