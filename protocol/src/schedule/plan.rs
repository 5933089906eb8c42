//! When a schedule is due: its slots, in milliseconds since 1970, each a whole second.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::cron::CronTimes;
use super::{DEFAULT_ZONE, Invalid};

/// The longest interval; less frequent schedules need a cron expression.
const EVERY_MAX: Duration = Duration::from_hours(366 * 24);

/// The longest cron expression.
const CRON_BYTES_MAX: usize = 256;

/// The slots of a schedule.
#[derive(Debug, Clone)]
pub struct Plan(Kind);

#[derive(Debug, Clone)]
enum Kind {
    /// Multiples of this many milliseconds since 1970, so that all nodes agree on them, also after a restart.
    Every(u64),
    Cron(CronTimes),
}

impl Plan {
    pub(super) fn new(
        cron: Option<&str>,
        time_zone: Option<&str>,
        every: Option<Duration>,
    ) -> Result<Self, Invalid> {
        match (cron, every) {
            (Some(expression), None) => {
                if expression.len() > CRON_BYTES_MAX {
                    let bytes = expression.len();
                    let expected = format!("at most {CRON_BYTES_MAX}");
                    return Err(Invalid::new("the length of cron", &bytes, expected));
                }
                let name = time_zone.unwrap_or(DEFAULT_ZONE);
                let zone = TimeZone::get(name).map_err(|_| {
                    Invalid::new("timeZone", &name, "an IANA name such as Europe/Berlin")
                })?;
                let times = CronTimes::parse(expression, zone).map_err(|error| {
                    let expected = "minute, hour, day of month, month, day of week, optionally with seconds before them";
                    Invalid::new("cron", &expression, format!("{expected} ({error})"))
                })?;
                Ok(Self(Kind::Cron(times)))
            }
            (None, Some(every)) => {
                if time_zone.is_some() {
                    let why = "none: a time zone applies only to cron, not to every";
                    return Err(Invalid::new("timeZone", &time_zone, why));
                }
                let is_whole = every.subsec_nanos() == 0 && !every.is_zero();
                if !is_whole || every > EVERY_MAX {
                    let shown = crate::time::format_duration(every);
                    let expected = "whole seconds, 1s to 366days, such as 30s or 1h 30m";
                    return Err(Invalid::new("every", &shown, expected));
                }
                Ok(Self(Kind::Every(every.as_secs() * 1000)))
            }
            (Some(_), Some(_)) => Err(Invalid::new(
                "every",
                &every.map(crate::time::format_duration),
                "none, because cron is set",
            )),
            (None, None) => Err(Invalid::missing(
                "cron",
                "a cron expression, unless every is set to an interval such as 30s",
            )),
        }
    }

    /// The first slot after a time; `None` when there are no more.
    pub fn next_after(&self, moment_ms: u64) -> Option<u64> {
        match &self.0 {
            Kind::Every(step) => (moment_ms / step).checked_add(1)?.checked_mul(*step),
            Kind::Cron(times) => millis(times.next_after(second(moment_ms)?)?),
        }
    }

    /// The last slot at or before a time.
    pub fn last_until(&self, moment_ms: u64) -> Option<u64> {
        match &self.0 {
            Kind::Every(step) => Some(moment_ms / step * step),
            Kind::Cron(times) => millis(times.last_until(second(moment_ms)?)?),
        }
    }

    /// The shortest time between two of the next `count` slots; `None` when there are fewer than two.
    pub fn shortest_interval(&self, after_ms: u64, count: usize) -> Option<Duration> {
        let first = self.next_after(after_ms)?;
        let slots = std::iter::successors(Some(first), |slot| self.next_after(*slot));
        let slots: Vec<u64> = slots.take(count).collect();
        let gaps = slots.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.min().map(Duration::from_millis)
    }
}

/// The whole second that contains a time.
fn second(moment_ms: u64) -> Option<Timestamp> {
    let seconds = i64::try_from(moment_ms / 1000).ok()?;
    Timestamp::from_second(seconds).ok()
}

fn millis(moment: Timestamp) -> Option<u64> {
    u64::try_from(moment.as_millisecond()).ok()
}

#[cfg(test)]
mod tests;
