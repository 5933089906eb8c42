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

/// Formats a duration exactly, in the syntax of settings, such as `1h 30m` or `90days`.
///
/// A month has 30.44 days in that syntax, so months and years are used only if they make the text shorter.
#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
pub fn format_duration(duration: Duration) -> String {
    const DAY_SECONDS: u64 = 24 * 60 * 60;
    let with_months = humantime::format_duration(duration).to_string();
    let days = duration.as_secs() / DAY_SECONDS;
    if days < 30 {
        return with_months;
    }
    let rest = Duration::new(duration.as_secs() % DAY_SECONDS, duration.subsec_nanos());
    let with_days = if rest.is_zero() {
        format!("{days}days")
    } else {
        format!("{days}days {}", humantime::format_duration(rest))
    };
    std::cmp::min_by_key(with_months, with_days, String::len)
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

    #[test]
    fn durations_are_formatted_as_people_write_them() {
        for text in [
            "0s",
            "250ms",
            "1h 30m",
            "1day",
            "30days",
            "31days",
            "90days",
            "365days",
            "45days 12h 1ms",
            "1month",
            "50years",
        ] {
            let duration = humantime::parse_duration(text).unwrap();
            assert_eq!(format_duration(duration), text);
        }
    }
}
