//! Measures the node's CPU count and utilization. Without `/proc`, as on macOS, the CPUs are reported as idle.

mod cgroup;
mod cores;
#[cfg(test)]
mod tests;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use actors::processors::{CpuMeter, CpuSample};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::cgroup::{Mount, Quota, Usage};
use self::cores::{Affinity, Times};

/// How often the affinity and the quota are read again.
const LIMITS_INTERVAL: Duration = Duration::from_secs(3);
/// The kernel counts in 10 ms ticks, so calls within this interval reuse the previous sample.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// Reads the kernel's counters.
#[derive(Debug)]
pub(crate) struct KernelMeter {
    /// The directory that contains `proc` and `sys`.
    root: PathBuf,
    /// The `node.processors` setting.
    configured: Option<f64>,
    /// The cgroup mounts. They are read only once, because that takes milliseconds on a host with many containers.
    mounts: Vec<Mount>,
    /// The core count to use if the kernel lists none.
    parallelism: f64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    limits: Limits,
    limits_read_at: Instant,
    counters: Counters,
    utilization: f64,
}

#[derive(Debug, PartialEq)]
struct Limits {
    affinity: Affinity,
    quota: Option<Quota>,
}

#[derive(Debug)]
struct Counters {
    read_at: Instant,
    times: Times,
    usage: Option<Usage>,
}

impl KernelMeter {
    /// Starts measuring. `configured` overrides the detected CPU count.
    pub(crate) fn new(configured: Option<f64>) -> Self {
        Self::with_root(Path::new("/"), configured)
    }

    fn with_root(root: &Path, configured: Option<f64>) -> Self {
        let mounts = cgroup::parse_mounts(&read(&root.join("proc/self/mountinfo")), root);
        let limits = Limits::read(root, &mounts);
        let counters = Counters::read(root, &limits);
        let parallelism = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self {
            root: root.to_owned(),
            configured,
            mounts,
            parallelism: parallelism as f64,
            state: Mutex::new(State {
                limits,
                limits_read_at: counters.read_at,
                counters,
                utilization: 0.0,
            }),
        }
    }

    fn update(&self, state: &mut State) {
        let counters = Counters::read(&self.root, &state.limits);
        let elapsed = counters.read_at - state.counters.read_at;
        let of_quota = match (&state.limits.quota, state.counters.usage, counters.usage) {
            (Some(quota), Some(before), Some(after)) => quota.utilization(before, after, elapsed),
            _ => 0.0,
        };
        state.utilization = of_quota.max(counters.times.utilization_since(state.counters.times));
        state.counters = counters;
        if state.limits_read_at.elapsed() < LIMITS_INTERVAL {
            return;
        }
        state.limits_read_at = Instant::now();
        let limits = Limits::read(&self.root, &self.mounts);
        if limits != state.limits {
            // The counters of other cores or of another cgroup cannot be compared with the earlier ones.
            state.counters = Counters::read(&self.root, &limits);
            state.limits = limits;
        }
    }
}

impl CpuMeter for KernelMeter {
    fn sample(&self) -> CpuSample {
        let mut state = self.state.lock();
        if state.counters.read_at.elapsed() >= SAMPLE_INTERVAL_MIN {
            self.update(&mut state);
        }
        let cores = match state.counters.times.cores {
            0 => self.parallelism,
            cores => f64::from(cores),
        };
        let quota = state.limits.quota.as_ref();
        let detected = quota.map_or(cores, |quota| quota.processors.min(cores));
        let processors = self.configured.unwrap_or(detected);
        CpuSample {
            processors,
            utilization: (state.utilization * (detected / processors)).min(1.0),
        }
    }
}

impl Limits {
    fn read(root: &Path, mounts: &[Mount]) -> Self {
        Self {
            affinity: Affinity::parse(&read(&root.join("proc/self/status"))),
            quota: Quota::find(mounts, &read(&root.join("proc/self/cgroup"))),
        }
    }
}

impl Counters {
    fn read(root: &Path, limits: &Limits) -> Self {
        Self {
            read_at: Instant::now(),
            times: Times::parse(&read(&root.join("proc/stat")), &limits.affinity),
            usage: limits.quota.as_ref().and_then(Quota::read_usage),
        }
    }
}

/// Reads a file, returning an empty string on failure.
fn read(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}
