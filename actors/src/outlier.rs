//! Outlier detection: finds the nodes on which a function's calls fail or are far slower than elsewhere.
//!
//! Nodes are judged relative to each other, and separately for each function. A function that is slow or broken
//! everywhere therefore ejects no node, and no function affects where others run.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A node is compared with the others after every this many calls.
const SAMPLES_MIN: u32 = 16;
/// How long an outlier is avoided before it is tried again.
const AVOIDED_FOR: Duration = Duration::from_secs(10);
/// The fixed-point scale of the averages.
const SCALE: u32 = 256;
/// The base-2 logarithm of how much slower an outlier is: about 5.7 times.
const SLOWER_LOG: u32 = SCALE * 5 / 2;
/// The base-2 logarithm of the duration in microseconds below which no node counts as slow: 16 ms.
const SLOW_FROM_LOG: u32 = SCALE * 14;

/// Why a node is avoided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Symptom {
    Failing,
    Slow,
}

/// The recent calls of one instance key on one node. Concurrent calls may lose a sample, which costs less than a lock.
#[derive(Debug, Default)]
pub(crate) struct CallStats {
    samples: AtomicU32,
    /// The moving average of the logarithm of call durations, which is robust against a few long calls.
    duration_log: AtomicU32,
    /// The moving average of failures.
    failures: AtomicU32,
    /// Whether `avoided` is set.
    is_marked: AtomicBool,
    avoided: Mutex<Option<(Symptom, Instant)>>,
}

impl CallStats {
    /// Adds a call; true if it is time to [`compare`].
    pub(crate) fn add(&self, micros: u64, has_failed: bool) -> bool {
        let samples = self.samples.load(Ordering::Relaxed).wrapping_add(1);
        self.samples.store(samples, Ordering::Relaxed);
        let average = |mean: &AtomicU32, sample: u32| {
            let earlier = match samples {
                1 => sample,
                _ => mean.load(Ordering::Relaxed),
            };
            mean.store((earlier * 7 + sample) / 8, Ordering::Relaxed);
        };
        average(&self.duration_log, (micros | 1).ilog2() * SCALE);
        average(&self.failures, u32::from(has_failed) * SCALE);
        samples.is_multiple_of(SAMPLES_MIN)
    }

    /// Why the node is avoided now.
    pub(crate) fn symptom(&self) -> Option<Symptom> {
        if !self.is_marked.load(Ordering::Relaxed) {
            return None;
        }
        let mut avoided = self.avoided.lock();
        if avoided
            .take_if(|(_, until)| Instant::now() >= *until)
            .is_some()
        {
            self.is_marked.store(false, Ordering::Relaxed);
        }
        avoided.map(|(symptom, _)| symptom)
    }

    /// Whether the node is or recently was avoided. Lock-free.
    pub(crate) fn is_marked(&self) -> bool {
        self.is_marked.load(Ordering::Relaxed)
    }

    /// Whether calls take at least 4 ms, which makes a network hop negligible.
    pub(crate) fn are_calls_long(&self) -> bool {
        self.duration_log.load(Ordering::Relaxed) >= SCALE * 12
    }

    fn averages(&self) -> Option<(u32, u32)> {
        let load = |value: &AtomicU32| value.load(Ordering::Relaxed);
        (load(&self.samples) >= SAMPLES_MIN)
            .then(|| (load(&self.duration_log), load(&self.failures)))
    }

    fn avoid(&self, symptom: Symptom) {
        self.samples.store(0, Ordering::Relaxed);
        let mut avoided = self.avoided.lock();
        *avoided = Some((symptom, Instant::now() + AVOIDED_FOR));
        self.is_marked.store(true, Ordering::Relaxed);
    }
}

/// Compares the nodes with the fastest of those on which calls succeed, and marks the outliers.
pub(crate) fn compare(nodes: &[&CallStats]) {
    let measured = || {
        nodes
            .iter()
            .filter_map(|node| Some((node, node.averages()?)))
    };
    let sound =
        measured().filter(|(node, (_, failures))| *failures < SCALE / 10 && !node.is_marked());
    let Some(fastest) = sound.map(|(_, (duration, _))| duration).min() else {
        return;
    };
    for (node, (duration, failures)) in measured() {
        if failures > SCALE * 2 / 3 {
            node.avoid(Symptom::Failing);
        } else if duration >= SLOW_FROM_LOG.max(fastest + SLOWER_LOG) {
            node.avoid(Symptom::Slow);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares nodes that are given as pairs of call duration in milliseconds and whether their calls fail.
    fn symptoms<const N: usize>(nodes: [(u64, bool); N]) -> [Option<Symptom>; N] {
        let stats = nodes.map(|(millis, has_failed)| measured(millis, has_failed));
        compare(&stats.each_ref());
        stats.map(|stats| stats.symptom())
    }

    fn measured(millis: u64, has_failed: bool) -> CallStats {
        let stats = CallStats::default();
        while !stats.add(millis * 1000, has_failed) {}
        stats
    }

    #[test]
    fn node_is_an_outlier_only_beside_a_better_one() {
        assert_eq!(
            symptoms([(20, false), (400, false)]),
            [None, Some(Symptom::Slow)]
        );
        assert_eq!(
            symptoms([(20, false), (1, true)]),
            [None, Some(Symptom::Failing)]
        );
        assert_eq!(symptoms([(20, false), (60, false)]), [None; 2]);
        assert_eq!(symptoms([(1, false), (12, false)]), [None; 2]);
        assert_eq!(symptoms([(1, true), (400, true)]), [None; 2]);
        assert_eq!(symptoms([(9000, false)]), [None]);
    }

    #[tokio::test(start_paused = true)]
    async fn outlier_is_tried_again_and_judged_by_new_calls() {
        let fast = measured(20, false);
        let slow = measured(400, false);
        compare(&[&fast, &slow]);
        tokio::time::advance(AVOIDED_FOR).await;
        assert_eq!(slow.symptom(), None);
        while !slow.add(20_000, false) {}
        compare(&[&fast, &slow]);
        assert!(!slow.is_marked());
    }
}
