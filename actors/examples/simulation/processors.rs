//! The simulated CPUs of one node, which its calls share in time slices.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use actors::processors::{CpuMeter, CpuSample};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// CPUs per node.
pub(crate) const PROCESSORS: u8 = 4;

/// How long a call runs on a CPU before it is preempted.
pub(crate) const SLICE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct Processors {
    /// A FIFO semaphore with one permit per CPU.
    free: Semaphore,
    used_slices: AtomicU32,
    /// When the last sample was taken, and the time used until then.
    sampled: Mutex<(Instant, Duration)>,
}

/// Reports more idle CPUs than a node's instances can request.
#[derive(Debug)]
pub(crate) struct IdleMeter;

impl Processors {
    pub(crate) fn new() -> Self {
        Self {
            free: Semaphore::new(usize::from(PROCESSORS)),
            used_slices: AtomicU32::new(0),
            sampled: Mutex::new((Instant::now(), Duration::ZERO)),
        }
    }

    /// Consumes this many slices of CPU time.
    pub(crate) async fn compute(&self, slices: u32) {
        for _ in 0..slices {
            let _processor = self.free.acquire().await.expect("it is never closed");
            sleep(SLICE).await;
            self.used_slices.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The total CPU time used so far.
    pub(crate) fn used(&self) -> Duration {
        SLICE * self.used_slices.load(Ordering::Relaxed)
    }
}

impl CpuMeter for Processors {
    fn sample(&self) -> CpuSample {
        let now = Instant::now();
        let used = self.used();
        let (then, used_then) = std::mem::replace(&mut *self.sampled.lock(), (now, used));
        CpuSample {
            processors: f64::from(PROCESSORS),
            utilization: utilization(used - used_then, now - then),
        }
    }
}

impl CpuMeter for IdleMeter {
    fn sample(&self) -> CpuSample {
        CpuSample {
            processors: 1000.0,
            utilization: 0.0,
        }
    }
}

/// A node's CPU utilization, from 0 to 1. A slice counts once it has finished.
pub(crate) fn utilization(used: Duration, within: Duration) -> f64 {
    let available = within.max(SLICE) * u32::from(PROCESSORS);
    used.div_duration_f64(available).min(1.0)
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn twice_as_many_calls_as_processors_take_twice_as_long() {
        let processors = Processors::new();
        let begun = Instant::now();
        join_all((0..2 * PROCESSORS).map(|_| processors.compute(10))).await;
        assert_eq!(begun.elapsed(), SLICE * 20);
        assert!(processors.sample().utilization > 0.99);
        join_all([processors.compute(10), processors.compute(5)]).await;
        assert!((processors.sample().utilization - 0.375).abs() < 0.01);
    }
}
