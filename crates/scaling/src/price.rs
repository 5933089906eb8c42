//! The price of memory, measured in the cold starts that it could prevent elsewhere on the node.
//!
//! The price rises while instances exceed the memory budget and falls otherwise, so memory goes to the functions whose
//! callers benefit most.

use crate::Seconds;

/// The price at the start, in cold starts for each GiB and second.
const START: f64 = 1.0 / 600.0;
/// At the lowest price, an instance of 1 GiB stays for about a day without a call.
const MIN: f64 = 1.0 / 86_400.0;
const MAX: f64 = 1.0;

/// Maximum relative price change per minute, applied once for current usage and once for accumulated excess.
const STEP: f64 = 0.05;
/// Unused memory budget carries over, up to this many minutes' worth.
const CREDIT_MINUTES: f64 = 60.0;

/// The price of memory on one node.
#[derive(Debug, Clone)]
pub struct Price {
    per_gib_second: f64,
    /// Accumulated usage above the budget, in GiB-seconds.
    excess: f64,
}

impl Default for Price {
    fn default() -> Self {
        Self {
            per_gib_second: START,
            excess: 0.0,
        }
    }
}

impl Price {
    /// What an instance with this memory costs, in cold starts a second.
    pub fn of_instance(&self, memory_mb: u32) -> f64 {
        self.per_gib_second * f64::from(memory_mb) / 1024.0
    }

    /// Adjusts the price from the last minute's memory usage and budget, both in MiB-seconds.
    pub fn adjust(&mut self, used: Seconds, allowed: Seconds) {
        let used = used / 1024.0;
        let allowed = allowed / 1024.0;
        if used <= 0.0 && allowed <= 0.0 {
            return;
        }
        // Not zero, for the divisions.
        let allowed = allowed.max(1e-6);
        self.excess = (self.excess + used - allowed).max(-allowed * CREDIT_MINUTES);
        let now = (used.max(1e-6) / allowed).ln().clamp(-1.0, 1.0);
        let earlier = (self.excess / (allowed * CREDIT_MINUTES)).clamp(-1.0, 1.0);
        let factor = (STEP * (now + earlier)).exp();
        self.per_gib_second = (self.per_gib_second * factor).clamp(MIN, MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn price_follows_the_use_of_memory() {
        let mut price = Price::default();
        let start = price.of_instance(1024);
        price.adjust(0.0, 0.0);
        assert_eq!(price.of_instance(1024), start);
        price.adjust(2048.0, 1024.0);
        let dear = price.of_instance(1024);
        assert!(dear > start);
        assert_eq!(price.of_instance(512), dear / 2.0);
        for _ in 0..10_000 {
            price.adjust(0.0, 1024.0);
        }
        assert_eq!(price.of_instance(1024), MIN);
        for _ in 0..10_000 {
            price.adjust(1024.0, 0.0);
        }
        assert_eq!(price.of_instance(1024), MAX);
    }
}
