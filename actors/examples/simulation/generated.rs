//! Generates traces that match the statistics in "Serverless in the Wild" (Shahrad et al., USENIX ATC 2020).

use std::f64::consts::TAU;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use scaling::Seconds;
use scaling::trace::{Call, Trace};

const FUNCTIONS: usize = 300;
const HOUR: Seconds = 3600.0;
const DAY: Seconds = 24.0 * HOUR;

/// Points of a cumulative distribution, as pairs of quantile and value.
type Quantiles = [(f64, f64); 4];

/// Capped at 720, because busier functions are always warm.
const CALLS_PER_HOUR: Quantiles = [(0.0, 0.04), (0.45, 1.0), (0.81, 60.0), (1.0, 720.0)];
const DURATIONS: Quantiles = [(0.0, 0.005), (0.5, 0.9), (0.9, 12.0), (1.0, 120.0)];
const MEMORY_MB: Quantiles = [(0.0, 30.0), (0.5, 170.0), (0.9, 400.0), (1.0, 1024.0)];

/// The standard deviation of the logarithm of one function's durations.
const DURATION_SIGMA: f64 = 0.4;
/// How far the rate of random calls rises above its mean once a day, as a share of that mean.
const DAILY_AMPLITUDE: f64 = 0.8;
const TIMER_JITTER: Seconds = 0.5;
const BURST_SIZES: [u8; 3] = [3, 8, 20];
/// The longest mean time between the calls of a burst.
const BURST_GAP_MAX: Seconds = 20.0;

/// Generates the calls that begin within `length`. 25% of the functions run on timers, 45% are called at random, and
/// the rest in bursts.
pub(crate) fn trace(seed: u32, length: Seconds) -> Trace {
    let rng = &mut StdRng::seed_from_u64(u64::from(seed));
    let mut calls = Vec::new();
    let mut memory_mb = Vec::new();
    for function in 0..FUNCTIONS {
        let gap = HOUR / draw(&CALLS_PER_HOUR, rng);
        let median = draw(&DURATIONS, rng);
        #[expect(clippy::cast_possible_truncation, reason = "it is at most 1024")]
        let memory = draw(&MEMORY_MB, rng).round() as u32;
        memory_mb.push(memory);
        let starts = match rng.random_range(0..100_u8) {
            0..25 => timer_starts(gap, length, rng),
            25..70 => random_starts(gap, length, rng),
            _ => burst_starts(gap, length, rng),
        };
        for start in starts.into_iter().filter(|start| *start < length) {
            calls.push(Call {
                function,
                start,
                duration: median * (DURATION_SIGMA * standard_normal(rng)).exp(),
            });
        }
    }
    calls.sort_by(|one, other| one.start.total_cmp(&other.start));
    Trace { calls, memory_mb }
}

fn timer_starts(gap: Seconds, length: Seconds, rng: &mut StdRng) -> Vec<Seconds> {
    let mut starts = Vec::new();
    let mut due = gap * rng.random::<f64>();
    while due < length {
        starts.push(due + TIMER_JITTER * rng.random::<f64>());
        due += gap;
    }
    starts
}

/// A Poisson process at the day's highest rate, thinned to the rate of each moment.
fn random_starts(gap: Seconds, length: Seconds, rng: &mut StdRng) -> Vec<Seconds> {
    let peak_at = DAY * rng.random::<f64>();
    let peak = 1.0 + DAILY_AMPLITUDE;
    let mut starts = Vec::new();
    let mut now = exponential(gap / peak, rng);
    while now < length {
        let rate = 1.0 + DAILY_AMPLITUDE * ((now - peak_at) / DAY * TAU).cos();
        if rng.random::<f64>() < rate / peak {
            starts.push(now);
        }
        now += exponential(gap / peak, rng);
    }
    starts
}

fn burst_starts(gap: Seconds, length: Seconds, rng: &mut StdRng) -> Vec<Seconds> {
    let size = BURST_SIZES[rng.random_range(0..BURST_SIZES.len())];
    let between_bursts = gap * f64::from(size);
    let mut starts = Vec::new();
    let mut burst = exponential(between_bursts, rng);
    while burst < length {
        let mut now = burst;
        for _ in 0..size {
            starts.push(now);
            now += exponential(gap.min(BURST_GAP_MAX), rng);
        }
        burst += exponential(between_bursts, rng);
    }
    starts
}

/// Interpolates between the quantiles on a logarithmic scale.
fn draw(quantiles: &Quantiles, rng: &mut StdRng) -> f64 {
    let share = rng.random::<f64>();
    let above = quantiles.partition_point(|(up_to, _)| *up_to <= share);
    let (from, low) = quantiles[above - 1];
    let (to, high) = quantiles[above];
    low * (high / low).powf((share - from) / (to - from))
}

fn exponential(mean: f64, rng: &mut StdRng) -> f64 {
    mean * (1.0 - rng.random::<f64>()).ln().abs()
}

/// Samples with the Box-Muller transform.
fn standard_normal(rng: &mut StdRng) -> f64 {
    exponential(2.0, rng).sqrt() * (TAU * rng.random::<f64>()).cos()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn hour_has_the_expected_calls_and_functions() {
        let calls = trace(1, HOUR).calls;
        assert!(calls.is_sorted_by(|one, next| one.start <= next.start));
        // The distributions give about 17,000 calls of 170 functions.
        assert!((8_000..26_000).contains(&calls.len()), "{}", calls.len());
        let called: HashSet<_> = calls.iter().map(|call| call.function).collect();
        assert!((130..210).contains(&called.len()), "{}", called.len());
    }

    #[test]
    fn seed_decides_the_trace() {
        assert_eq!(trace(1, 60.0), trace(1, 60.0));
        assert_ne!(trace(1, 60.0), trace(2, 60.0));
    }
}
