//! The times of a cron expression in a time zone, by the rules of Vixie cron.

use croner::Cron;
use croner::errors::CronError;
use croner::parser::CronParser;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ToSpan, Zoned};

/// The time and day fields of an expression.
struct Fields<'a> {
    /// The optional second, the minute and the hour.
    time: &'a [&'a str],
    day_of_month: &'a str,
    day_of_week: &'a str,
}

/// When a cron expression is due.
#[derive(Debug, Clone)]
pub(super) struct CronTimes {
    cron: Box<Cron>,
    zone: TimeZone,
    /// Whether the times of day are fixed (including lists and ranges), rather than recurring through a `*`.
    has_fixed_times: bool,
}

impl CronTimes {
    /// Parses an expression of five fields, with an optional leading second and trailing year.
    pub(super) fn parse(expression: &str, zone: TimeZone) -> Result<Self, CronError> {
        let expression = match expression.trim() {
            alias if alias.eq_ignore_ascii_case("@midnight") => "@daily",
            expression => expression,
        };
        let words: Vec<&str> = expression.split_whitespace().collect();
        let fields = Fields::of(&words);
        // If either day field begins with `*`, both must match. Otherwise either may match.
        let is_either_star = fields.as_ref().is_some_and(|fields| {
            fields.day_of_month.starts_with('*') || fields.day_of_week.starts_with('*')
        });
        let has_fixed_times = match fields {
            Some(fields) => !fields.time.iter().any(|field| field.starts_with('*')),
            None => !expression.eq_ignore_ascii_case("@hourly"),
        };
        let parser = CronParser::builder().dom_and_dow(is_either_star).build();
        Ok(Self {
            cron: Box::new(parser.parse(expression)?),
            zone,
            has_fixed_times,
        })
    }

    /// The first occurrence after `second`.
    pub(super) fn next_after(&self, second: Timestamp) -> Option<Timestamp> {
        let local = second.to_zoned(self.zone.clone());
        if !self.has_fixed_times {
            let next = self.cron.find_next_occurrence(&local, false).ok()?;
            return Some(next.timestamp());
        }
        let (from, is_inclusive) = match self.end_of_repetition(&local) {
            Some(end) => (end, true),
            None => (local.datetime(), false),
        };
        let next = self.cron.find_next_occurrence(&utc(from)?, is_inclusive);
        self.instant(next.ok()?.datetime())
    }

    /// The last occurrence at or before `second`.
    pub(super) fn last_until(&self, second: Timestamp) -> Option<Timestamp> {
        let local = second.to_zoned(self.zone.clone());
        if !self.has_fixed_times {
            let last = self.cron.find_previous_occurrence(&local, true).ok()?;
            return Some(last.timestamp());
        }
        let (until, is_inclusive) = match self.end_of_repetition(&local) {
            Some(end) => (end, false),
            None => (local.datetime(), true),
        };
        let last = self
            .cron
            .find_previous_occurrence(&utc(until)?, is_inclusive);
        self.instant(last.ok()?.datetime())
    }

    /// If `local` is in the second pass of a period that repeats because clocks were set back, returns the end of that
    /// period. Its fixed times already fired in the first pass.
    fn end_of_repetition(&self, local: &Zoned) -> Option<DateTime> {
        let ambiguous = self.zone.to_ambiguous_timestamp(local.datetime());
        match ambiguous.offset() {
            AmbiguousOffset::Fold { before, after } if local.offset() == after => {
                let next_second = local.timestamp().checked_add(1.second()).ok()?;
                let change = self.zone.preceding(next_second).next()?;
                Some(before.to_datetime(change.timestamp()))
            }
            _ => None,
        }
    }

    /// Resolves a local time to its first occurrence, or to the end of the gap if a clock change skips it.
    fn instant(&self, time: DateTime) -> Option<Timestamp> {
        match self.zone.to_ambiguous_timestamp(time).offset() {
            AmbiguousOffset::Unambiguous { offset } => offset.to_timestamp(time).ok(),
            AmbiguousOffset::Fold { before, .. } => before.to_timestamp(time).ok(),
            AmbiguousOffset::Gap { after, .. } => {
                let before_change = after.to_timestamp(time).ok()?;
                let change = self.zone.following(before_change).next()?;
                Some(change.timestamp())
            }
        }
    }
}

/// Whether a day field has a question mark, as expressions for Quartz do. They number the days of the week
/// differently.
pub(super) fn is_for_quartz(expression: &str) -> bool {
    let words: Vec<&str> = expression.split_whitespace().collect();
    Fields::of(&words)
        .is_some_and(|fields| fields.day_of_month.contains('?') || fields.day_of_week.contains('?'))
}

/// The time in UTC, which has no clock changes, so that each time of day occurs once.
fn utc(time: DateTime) -> Option<Zoned> {
    time.to_zoned(TimeZone::UTC).ok()
}

impl<'a> Fields<'a> {
    /// `None` for an alias such as `@daily`, and for an invalid expression.
    fn of(words: &'a [&'a str]) -> Option<Self> {
        let has_seconds = words.len() > 5;
        let (time, days) = words.split_at_checked(if has_seconds { 3 } else { 2 })?;
        match days {
            [day_of_month, _, day_of_week, ..] => Some(Self {
                time,
                day_of_month,
                day_of_week,
            }),
            _ => None,
        }
    }
}
