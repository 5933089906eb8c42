//! How many instances of a function its calls have needed, and how long each of them was idle in between.
//!
//! Calls use the first instance that is free. So the first instance is needed for each call, the second only while the first is busy,
//! and so on. Each has its own record, a level.

use crate::Seconds;

/// The number of buckets in the idle time histogram.
const RANGES: usize = 36;
/// The end of the first range, in seconds, and the ratio between the ends of two neighbours. The last one ends after 36 hours.
const FIRST_END: f32 = 1.0;
const RATIO: f32 = 1.4;

/// The decay factor applied after each idle period, so that a level adapts to changing traffic.
const KEPT_PER_IDLE_TIME: f32 = 0.99;
/// The decay factor for how often an additional instance was needed.
const KEPT_PER_USE: f32 = 0.95;

/// Up to this number, each instance has its own level. Above, eight levels cover the instances up to twice the number.
const EXACT: u32 = 16;
const LEVELS_PER_DOUBLING: u32 = 8;

/// How many minutes of peak demand are kept.
const MINUTES: usize = 10;

/// The demand for one function on one node.
#[derive(Debug, Clone, Default)]
pub struct Demand {
    levels: Vec<Level>,
    /// Instances that are busy, and their levels.
    busy_instances: u32,
    busy: usize,
    /// When the latest call began, and the intervals between recent calls. Calls that arrive while another is running
    /// do not count.
    last_call: Option<Seconds>,
    intervals: Vec<Seconds>,
    /// The greatest number of busy instances in each of the last minutes, and the minute of the first entry.
    peaks: [u32; MINUTES],
    minute: u64,
}

/// Usage statistics for one instance, or for a group of instances at high concurrency.
#[derive(Debug, Clone)]
pub(crate) struct Level {
    /// How many idle times ended in each range, with a new call.
    pub(crate) ended: [f32; RANGES],
    /// The seconds that it was idle in each range.
    pub(crate) idle: [f32; RANGES],
    /// The time before it was needed for the first time.
    pub(crate) before: f32,
    /// Since when it has been idle.
    pub(crate) idle_since: Seconds,
    /// How often it was used, and how often the next level was needed meanwhile.
    uses: f32,
    overflows: f32,
    has_overflowed: bool,
}

impl Demand {
    /// Notes how many instances are busy now, and how many were at most since the observation before. `since` is when the node
    /// began to watch the function.
    pub fn observe(&mut self, now: Seconds, since: Seconds, peak: u32, busy: u32) {
        self.note_peak(now, peak.max(busy));
        self.busy_instances = busy;
        let peak = levels_of(peak.max(busy));
        let busy = levels_of(busy);
        if self.busy == 0 && peak > 0 {
            self.note_call(now);
        }
        for index in self.busy..peak {
            match self.levels.get_mut(index) {
                Some(level) => level.end_idle_time(now),
                None => self.levels.push(Level::new(now, now - since)),
            }
            if let Some(below) = index.checked_sub(1) {
                self.levels[below].has_overflowed = true;
            }
        }
        for level in &mut self.levels[busy..peak.max(self.busy)] {
            level.begin_idle_time(now);
        }
        self.busy = busy;
    }

    /// The most instances that were busy at the same time in the last ten minutes: as many as a fixed idle time of ten minutes keeps.
    pub fn recent_peak(&mut self, now: Seconds) -> u32 {
        self.note_peak(now, 0);
        self.peaks.iter().copied().max().unwrap_or(0)
    }

    /// The levels above those that are busy, with their index.
    pub(crate) fn idle_levels(&self) -> impl DoubleEndedIterator<Item = (usize, &Level)> {
        self.levels.iter().enumerate().skip(self.busy)
    }

    /// The number of busy instances.
    pub(crate) fn busy_instances(&self) -> u32 {
        self.busy_instances
    }

    /// The number of busy levels.
    pub(crate) fn busy_levels(&self) -> usize {
        self.busy
    }

    /// The probability that the next instance is needed, too, while those that are busy now are; 0 when none is busy.
    pub(crate) fn overflow_probability(&self) -> f32 {
        let top = self.busy.checked_sub(1).map(|top| &self.levels[top]);
        top.map_or(0.0, |top| top.overflows / (top.uses + 1.0))
    }

    /// When the next call is due, if the last `count` intervals between calls were equal within a tolerance.
    pub(crate) fn next_regular_call(&self, count: usize, tolerance: Seconds) -> Option<Seconds> {
        let last = self.last_call?;
        let start = self.intervals.len().checked_sub(count)?;
        let intervals = &self.intervals[start..];
        let mean = intervals.iter().sum::<f64>() / Seconds::from(u32::try_from(count).ok()?);
        let is_regular = intervals
            .iter()
            .all(|interval| (interval - mean).abs() <= tolerance);
        // Shorter intervals could match by chance.
        (is_regular && mean > 50.0 * tolerance).then_some(last + mean)
    }

    fn note_call(&mut self, now: Seconds) {
        if let Some(last) = self.last_call.replace(now) {
            if self.intervals.len() == REGULAR_CALLS {
                self.intervals.remove(0);
            }
            self.intervals.push(now - last);
        }
    }

    fn note_peak(&mut self, now: Seconds, peak: u32) {
        let minute = truncate(now / 60.0);
        for _ in 0..(minute.saturating_sub(self.minute)).min(MINUTES as u64) {
            self.peaks.rotate_right(1);
            // Instances that are still busy are recorded below, or by the next observation.
            self.peaks[0] = self.busy_instances;
        }
        self.minute = minute.max(self.minute);
        self.peaks[0] = self.peaks[0].max(peak);
    }
}

/// The number of intervals between calls that are remembered.
pub(crate) const REGULAR_CALLS: usize = 3;

impl Level {
    fn new(now: Seconds, before: Seconds) -> Self {
        Self {
            ended: [0.0; RANGES],
            idle: [0.0; RANGES],
            before: narrow(before.max(0.0)),
            idle_since: now,
            uses: 0.0,
            overflows: 0.0,
            has_overflowed: false,
        }
    }

    fn end_idle_time(&mut self, now: Seconds) {
        let time = narrow(now - self.idle_since);
        for (range, (start, end)) in ranges().enumerate() {
            self.ended[range] *= KEPT_PER_IDLE_TIME;
            self.idle[range] *= KEPT_PER_IDLE_TIME;
            self.idle[range] += (time.min(end) - start).max(0.0);
            if time > start && time <= end {
                self.ended[range] += 1.0;
            }
        }
    }

    fn begin_idle_time(&mut self, now: Seconds) {
        self.idle_since = now;
        let has_overflowed = std::mem::take(&mut self.has_overflowed);
        self.uses = (self.uses + 1.0) * KEPT_PER_USE;
        self.overflows = (self.overflows + f32::from(u8::from(has_overflowed))) * KEPT_PER_USE;
    }
}

/// The start and the end of each range of idle times, in seconds.
pub(crate) fn ranges() -> impl Iterator<Item = (f32, f32)> {
    let ends = std::iter::successors(Some(FIRST_END), |end| Some(end * RATIO));
    std::iter::once(0.0)
        .chain(ends.clone())
        .zip(ends)
        .take(RANGES)
}

/// The number of levels for a number of instances.
pub(crate) fn levels_of(instances: u32) -> usize {
    let Some(above) = instances.checked_sub(EXACT + 1) else {
        return instances as usize;
    };
    let doublings = (instances - 1).ilog2() - EXACT.ilog2();
    let step = (EXACT << doublings) / LEVELS_PER_DOUBLING;
    let within = (above + EXACT - (EXACT << doublings)) / step;
    (EXACT + doublings * LEVELS_PER_DOUBLING + within + 1) as usize
}

/// The greatest number of instances with this number of levels.
pub(crate) fn count_at(levels: usize) -> u32 {
    let levels = u32::try_from(levels).unwrap_or(u32::MAX);
    let Some(above) = levels.checked_sub(EXACT) else {
        return levels;
    };
    let doublings = above / LEVELS_PER_DOUBLING;
    let within = above % LEVELS_PER_DOUBLING;
    let start = EXACT << doublings.min(24);
    start + within * (start / LEVELS_PER_DOUBLING)
}

/// Idle times need no more precision.
#[expect(clippy::cast_possible_truncation, reason = "rounds")]
pub(crate) fn narrow(seconds: Seconds) -> f32 {
    seconds as f32
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "times are not negative, and rounded down"
)]
fn truncate(value: f64) -> u64 {
    value as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_cover_any_number_of_instances() {
        for (instances, levels) in [
            (0, 0),
            (1, 1),
            (16, 16),
            (17, 17),
            (18, 17),
            (32, 24),
            (33, 25),
        ] {
            assert_eq!(levels_of(instances), levels, "{instances}");
        }
        for levels in 0..100 {
            assert_eq!(levels_of(count_at(levels)), levels);
            assert_eq!(levels_of(count_at(levels) + 1), levels + 1);
        }
        assert!(levels_of(10_000) < 100);
    }

    #[test]
    fn recent_peak_is_that_of_ten_minutes() {
        let mut demand = Demand::default();
        demand.observe(0.0, 0.0, 5, 2);
        assert_eq!(demand.recent_peak(599.0), 5);
        assert_eq!(demand.recent_peak(601.0), 2, "these are still busy");
        demand.observe(660.0, 0.0, 2, 0);
        assert_eq!(demand.recent_peak(1200.0), 2);
        assert_eq!(demand.recent_peak(1300.0), 0);
    }

    #[test]
    fn calls_at_regular_times_are_found() {
        let mut demand = Demand::default();
        for (call, jitter) in [0.0, 0.4, -0.3, 0.2].into_iter().enumerate() {
            assert_eq!(demand.next_regular_call(REGULAR_CALLS, 1.5), None);
            let now = 600.0 * f64::from(u32::try_from(call).unwrap()) + jitter;
            demand.observe(now, 0.0, 1, 0);
        }
        let due = demand.next_regular_call(REGULAR_CALLS, 1.5).unwrap();
        assert!((due - 2400.0).abs() < 1.0, "{due}");
        demand.observe(1900.0, 0.0, 1, 0);
        assert_eq!(demand.next_regular_call(REGULAR_CALLS, 1.5), None);
    }
}
