//! Counts the calls of each function on the node where they enter the cluster, until a sampler takes the counts.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use catalog::{Reader, Registry};
use foldhash::HashMap;
use parking_lot::{Mutex, RwLock};
use protocol::invocation::StartKind;
use protocol::text::truncate_middle;
use protocol::{ErrorCode, FunctionId, InvocationId, Phases, Space, Version};
use support::clock::now_ms;

pub use crate::function_key::FunctionKey;
use crate::request::{CompletedInvocation, FailedInvocation};
use crate::results::{ResultCounts, ResultLog, WorkKind};

pub mod buckets;
mod list;

pub(crate) use list::RegisteredFunctions;
pub use list::{CallLogGuard, HttpRequest, Trigger};

/// The maximum number of functions with their own meter. Any others share one.
pub const FUNCTIONS_MAX: usize = 1_000;
/// How many failures are kept per function.
pub const FAILURES_MAX: usize = 20;
/// Longer failure messages are truncated.
const MESSAGE_CHARS_MAX: usize = 600;

/// The meters of all recently called functions.
#[derive(Debug)]
pub struct CallMeters {
    registry: Reader<Registry>,
    meters: RwLock<HashMap<FunctionKey, Arc<CallMeter>>>,
    overflow: Arc<CallMeter>,
    results: ResultLog,
}

/// The calls of one function. A successful local call without a version takes no lock here.
#[derive(Debug)]
pub struct CallMeter {
    durations: [AtomicU32; buckets::COUNT],
    cold_starts: AtomicU32,
    details: Mutex<CallDetails>,
}

/// Statistics about failed calls, forwarded calls and the calls of each published version.
#[derive(Debug, Default)]
pub struct CallDetails {
    /// Failed calls.
    pub errors: u64,
    /// The most recent failures, oldest first.
    pub failures: VecDeque<FailedCall>,
    /// Forwarded calls, by the name of the peer.
    pub forwards: BTreeMap<Arc<str>, u64>,
    pub versions: BTreeMap<Version, VersionCalls>,
    /// The calls that no client waits for: attempts of queued work, and the checks of releases.
    background_calls: u64,
    /// The calls of clients that failed through no fault of the client.
    server_errors: u64,
    last_server_error: Option<String>,
}

/// The calls of one published version.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct VersionCalls {
    pub calls: u64,
    pub errors: u64,
    /// The sum of their durations.
    pub duration_us: u64,
}

/// The calls of a function since the previous sample.
#[derive(Debug, Default)]
pub struct Sample {
    /// The number of calls in each of the non-empty [`buckets`].
    pub durations: Vec<(u8, u64)>,
    /// Calls that waited for a new instance.
    pub cold_starts: u64,
    /// Failed and forwarded calls.
    pub details: CallDetails,
}

/// A call that failed.
#[derive(Debug, Clone)]
pub struct FailedCall {
    /// When the call failed, in Unix milliseconds.
    pub at_ms: u64,
    pub invocation: InvocationId,
    /// The version that was called.
    pub version: Option<Version>,
    /// The node where the call failed.
    pub node: String,
    pub code: ErrorCode,
    /// The error's message. The middle of a long message is omitted.
    pub message: String,
}

impl CallMeters {
    pub(crate) fn new(registry: Reader<Registry>) -> Self {
        Self {
            registry,
            meters: RwLock::default(),
            overflow: Arc::default(),
            results: ResultLog::default(),
        }
    }

    /// The meter of a function; `None` if it is not registered, so that callers cannot invent names.
    pub fn of(&self, space: &Space, id: &FunctionId) -> Option<Arc<CallMeter>> {
        let key = (space.clone(), id.clone());
        {
            let meters = self.meters.read();
            if let Some(meter) = meters.get(&key) {
                return Some(Arc::clone(meter));
            }
            self.registry.load().function(space, id)?;
            if meters.len() >= FUNCTIONS_MAX {
                return Some(Arc::clone(&self.overflow));
            }
        }
        let mut meters = self.meters.write();
        Some(Arc::clone(meters.entry(key).or_default()))
    }

    /// The recent results of calls and queued work. Those of calls are added by [`Self::take`].
    pub fn results(&self) -> &ResultLog {
        &self.results
    }

    /// Returns and resets the counts of all called functions. Functions beyond [`FUNCTIONS_MAX`] share a sample without
    /// a key.
    pub fn take(&self) -> Vec<(Option<FunctionKey>, Sample)> {
        let meters = self.meters.read();
        let named = meters.iter().map(|(key, meter)| (Some(key), meter));
        let samples: Vec<_> = named
            .chain([(None, &self.overflow)])
            .filter_map(|(key, meter)| meter.take().map(|sample| (key.cloned(), sample)))
            .collect();
        for (key, sample) in &samples {
            if let Some(key) = key {
                let error = sample.details.last_server_error.as_deref();
                self.results
                    .add(key.clone(), WorkKind::Call, sample.client_results(), error);
            }
        }
        samples
    }

    /// Removes the meters that are not wanted, unless a call uses them or their counts were not taken yet.
    pub fn retain(&self, is_wanted: impl Fn(&FunctionKey) -> bool) {
        let mut meters = self.meters.write();
        meters.retain(|key, meter| {
            is_wanted(key) || Arc::strong_count(meter) > 1 || meter.has_calls()
        });
    }
}

impl Sample {
    fn client_results(&self) -> ResultCounts {
        let calls: u64 = self.durations.iter().map(|(_, count)| count).sum();
        let failed = self.details.server_errors;
        ResultCounts {
            succeeded: calls.saturating_sub(self.details.background_calls + failed),
            failed,
            dead_letters: 0,
        }
    }
}

impl CallMeter {
    /// Counts a call that has finished, or whose response has begun to stream.
    pub fn record(
        &self,
        invocation: InvocationId,
        version: Option<Version>,
        outcome: &Result<CompletedInvocation, Box<FailedInvocation>>,
    ) {
        if let Some(version) = version {
            let (phases, is_error) = match outcome {
                Ok(completed) => (&completed.phases, completed.reply.status >= 500),
                Err(failed) => (&failed.phases, true),
            };
            let mut details = self.details.lock();
            let counts = details.versions.entry(version).or_default();
            counts.calls += 1;
            counts.errors += u64::from(is_error);
            counts.duration_us += phases.total();
        }
        let failed_call = |node: &str, code, message: &str| FailedCall {
            at_ms: now_ms(),
            invocation,
            version,
            node: node.to_owned(),
            code,
            message: truncate_middle(message, MESSAGE_CHARS_MAX),
        };
        match outcome {
            Ok(completed) => {
                if completed.start == StartKind::Cold {
                    self.cold_starts.fetch_add(1, Relaxed);
                }
                if completed.is_forwarded {
                    self.count_forward(Arc::clone(&completed.node));
                }
                // A function that serves HTTP chooses the status for its client.
                if completed.reply.status >= 500 {
                    let message = format!("the function answered {}", completed.reply.status);
                    self.count_failure(failed_call(
                        &completed.node,
                        ErrorCode::FunctionFailed,
                        &message,
                    ));
                }
                self.count_duration(&completed.phases);
            }
            Err(failed) => {
                let failure = &failed.failure;
                let node = failure.node.as_deref().unwrap_or_default();
                if failed.is_forwarded {
                    self.count_forward(node.into());
                }
                self.count_failure(failed_call(node, failure.code, &failure.message));
                self.count_duration(&failed.phases);
            }
        }
    }

    /// Marks the next call to [`Self::record`] as one that no client waits for.
    pub fn count_background_call(&self) {
        self.details.lock().background_calls += 1;
    }

    /// Marks the next call to [`Self::record`] as a client's call that failed through no fault of the client.
    pub fn count_server_error(&self, error: String) {
        let mut details = self.details.lock();
        details.server_errors += 1;
        details.last_server_error = Some(error);
    }

    fn count_duration(&self, phases: &Phases) {
        let micros = phases.total();
        self.durations[usize::from(buckets::of(micros))].fetch_add(1, Relaxed);
    }

    fn count_forward(&self, peer: Arc<str>) {
        *self.details.lock().forwards.entry(peer).or_default() += 1;
    }

    fn count_failure(&self, call: FailedCall) {
        let mut details = self.details.lock();
        details.errors += 1;
        if details.failures.len() == FAILURES_MAX {
            details.failures.pop_front();
        }
        details.failures.push_back(call);
    }

    fn has_calls(&self) -> bool {
        self.durations.iter().any(|count| count.load(Relaxed) > 0)
    }

    fn take(&self) -> Option<Sample> {
        self.has_calls().then(|| Sample {
            details: std::mem::take(&mut self.details.lock()),
            cold_starts: self.cold_starts.swap(0, Relaxed).into(),
            durations: (0..)
                .zip(&self.durations)
                .map(|(bucket, count)| (bucket, u64::from(count.swap(0, Relaxed))))
                .filter(|(_, count)| *count > 0)
                .collect(),
        })
    }
}

impl Default for CallMeter {
    fn default() -> Self {
        Self {
            durations: [const { AtomicU32::new(0) }; buckets::COUNT],
            cold_starts: AtomicU32::new(0),
            details: Mutex::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_clients_leave_out_background_calls() {
        let meter = CallMeter::default();
        meter.count_background_call();
        meter.count_server_error("status 500".to_owned());
        for _ in 0..5 {
            meter.count_duration(&Phases::default());
        }
        let expected = ResultCounts {
            succeeded: 3,
            ..ResultCounts::FAILURE
        };
        assert_eq!(meter.take().unwrap().client_results(), expected);
    }
}
