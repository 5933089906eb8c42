//! Measures whether a node has spare CPU capacity.

use std::fmt;

/// The weight of a new sample in the moving average. Full load is detected after three samples.
const SAMPLE_WEIGHT: f64 = 0.6;
/// The pressure at which a node becomes saturated.
const SATURATED_FROM: f64 = 0.9;
/// The pressure below which saturation clears. The hysteresis is needed because offloading calls itself lowers the
/// pressure.
const SATURATED_UNTIL: f64 = 0.6;

/// Reads a node's CPU utilization.
pub trait CpuMeter: Send + Sync + fmt::Debug + 'static {
    /// Takes a sample without blocking. Called once per gossip interval.
    fn sample(&self) -> CpuSample;
}

/// A node's CPU count, and its utilization since the previous sample.
#[derive(Debug, Clone, Copy)]
pub struct CpuSample {
    /// The cores available to the node.
    pub processors: f64,
    /// The fraction of those cores in use, from 0 to 1.
    pub utilization: f64,
}

/// The moving average of samples.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pressure {
    pub(crate) mean: f64,
    pub(crate) is_saturated: bool,
}

impl Pressure {
    pub(crate) fn add(&mut self, utilization: f64) {
        if utilization.is_finite() {
            self.mean += (utilization.clamp(0.0, 1.0) - self.mean) * SAMPLE_WEIGHT;
        }
        let limit = if self.is_saturated {
            SATURATED_UNTIL
        } else {
            SATURATED_FROM
        };
        self.is_saturated = self.mean >= limit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(samples: &[f64]) -> bool {
        let mut pressure = Pressure::default();
        samples.iter().for_each(|sample| pressure.add(*sample));
        pressure.is_saturated
    }

    #[test]
    fn saturation_needs_lasting_use_and_outlasts_a_small_drop() {
        assert!(!after(&[1.0, 1.0]));
        assert!(after(&[1.0, 1.0, 1.0]));
        assert!(!after(&[0.85; 50]));
        assert!(after(&[1.0, 1.0, 1.0, 0.65, 0.65, f64::NAN, 0.65]));
        assert!(!after(&[1.0, 1.0, 1.0, 0.1]));
    }
}
