//! Pauses between attempts: exponential backoff with jitter.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// Maximum jitter, as a fraction of the delay. The retry settings document this value, whereas `backon`'s own jitter
/// adds up to 100%.
const JITTER_MAX: f64 = 0.5;

/// After this many doublings, a nanosecond is longer than any maximum in use.
const DOUBLINGS_MAX: u32 = 64;

/// Exponential backoff from `first` to `max`, with up to 50% jitter so that nodes that failed together do not retry
/// together. The caller decides when to give up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    pauses: u32,
}

impl Backoff {
    /// `max` bounds the doubling; with jitter, a pause is shorter than 1.5 times `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            first,
            max,
            pauses: 0,
        }
    }

    /// Creates a backoff whose delays never exceed `max`, including jitter. Doubling stops at two thirds of `max`.
    pub const fn capped(first: Duration, max: Duration) -> Self {
        let third = max.checked_div(3).expect("the divisor is not zero");
        Self::new(first, third.saturating_mul(2))
    }

    /// The pause at a position in the series, counted from 0, for callers that store the number of attempts themselves.
    pub fn pause_at(&self, position: u32) -> Duration {
        with_jitter(self.exact_pause_at(position))
    }

    /// Like [`Backoff::pause_at`] without jitter, for a pause that a setting states exactly.
    pub fn exact_pause_at(&self, position: u32) -> Duration {
        let mut series = ExponentialBuilder::new()
            .with_min_delay(self.first)
            .with_max_delay(self.max)
            .without_max_times()
            .build();
        let doubled = series.nth(position.min(DOUBLINGS_MAX) as usize);
        doubled.unwrap_or(self.max)
    }

    /// Advances the series.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause_at(self.pauses);
        self.pauses = self.pauses.saturating_add(1);
        pause
    }

    /// Advances the series, and sleeps for that pause.
    pub async fn sleep(&mut self) {
        tokio::time::sleep(self.next_pause()).await;
    }

    /// Starts the series again, after a success.
    pub fn reset(&mut self) {
        self.pauses = 0;
    }
}

/// Adds up to 50% random jitter to a delay.
pub fn with_jitter(pause: Duration) -> Duration {
    pause.saturating_add(pause.mul_f64(rand::random_range(0.0..JITTER_MAX)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn assert_near(pause: Duration, seconds: u32) {
        let expected = SECOND * seconds..=SECOND * seconds * 3 / 2;
        assert!(expected.contains(&pause), "{pause:?}, not {expected:?}");
    }

    #[test]
    fn pauses_double_up_to_the_maximum_until_reset() {
        let mut backoff = Backoff::new(SECOND, SECOND * 10);
        for seconds in [1, 2, 4, 8, 10, 10] {
            assert_near(backoff.next_pause(), seconds);
        }
        backoff.reset();
        assert_near(backoff.next_pause(), 1);
    }

    #[test]
    fn capped_pauses_stay_within_the_maximum() {
        let mut backoff = Backoff::capped(SECOND, SECOND * 6);
        for seconds in [1, 2, 4, 4, 4] {
            assert_near(backoff.next_pause(), seconds);
        }
        assert_eq!(backoff.exact_pause_at(9), SECOND * 4);
    }

    #[test]
    fn pauses_at_one_position_differ() {
        let backoff = Backoff::new(SECOND, SECOND);
        let pauses: BTreeSet<_> = (0..10).map(|_| backoff.pause_at(3)).collect();
        assert!(pauses.len() > 1, "{pauses:?}");
    }

    #[test]
    fn extreme_settings_do_not_overflow() {
        assert_near(Backoff::new(SECOND, SECOND * 5).pause_at(u32::MAX), 5);
        assert_near(Backoff::new(SECOND * 9, SECOND).pause_at(0), 1);
        assert_near(Backoff::new(Duration::ZERO, SECOND).pause_at(9), 0);
        assert!(Backoff::new(SECOND, Duration::MAX).pause_at(u32::MAX) > SECOND);
    }
}
