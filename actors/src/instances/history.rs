//! The last scaling decisions for a function on this node, and how long its calls took.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::api::ScalingDecision;
use protocol::{InstanceId, Version};
use strum::IntoStaticStr;

const ENTRIES_MAX: usize = 50;
/// Reasons are truncated, because a start error includes the function's output.
const REASON_CHARS_MAX: usize = 300;

/// The decisions for one function. The pools of all its records and versions share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    entries: Arc<Mutex<VecDeque<Entry>>>,
    /// The moving average of how long a call holds its slot; 0 before the first call.
    call_time_us: Arc<AtomicU64>,
    /// The version of the entries that this handle adds.
    version: Option<Version>,
}

/// What was done with an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Step {
    Start,
    Adopt,
    Freeze,
    Sleep,
    Thaw,
    Reclaim,
    Stop,
    Fail,
}

#[derive(Debug)]
struct Entry {
    at_ms: u64,
    step: Step,
    instance: Option<InstanceId>,
    version: Option<Version>,
    reason: Cow<'static, str>,
}

impl History {
    /// A handle that adds entries for a version.
    pub(crate) fn of_version(&self, version: Option<Version>) -> Self {
        Self {
            entries: Arc::clone(&self.entries),
            call_time_us: Arc::clone(&self.call_time_us),
            version,
        }
    }

    /// Adds an entry. Freezes, sleeps and thaws are frequent, so they may push other entries out of only half of the history.
    pub(crate) fn record(
        &self,
        step: Step,
        instance: Option<&InstanceId>,
        reason: impl Into<Cow<'static, str>>,
    ) {
        let mut reason = reason.into();
        if reason.len() > REASON_CHARS_MAX {
            reason = reason.chars().take(REASON_CHARS_MAX).collect();
        }
        let mut entries = self.entries.lock();
        if entries.len() == ENTRIES_MAX {
            let is_routine =
                |entry: &Entry| matches!(entry.step, Step::Freeze | Step::Sleep | Step::Thaw);
            let routine = entries.iter().filter(|entry| is_routine(entry)).count();
            let oldest = entries.iter().position(is_routine);
            entries.remove(oldest.filter(|_| routine >= ENTRIES_MAX / 2).unwrap_or(0));
        }
        entries.push_back(Entry {
            at_ms: support::clock::now_ms(),
            step,
            instance: instance.cloned(),
            version: self.version,
            reason,
        });
    }

    /// The entries, oldest first.
    pub(crate) fn decisions(&self) -> Vec<ScalingDecision> {
        let decision = |entry: &Entry| ScalingDecision {
            at_ms: entry.at_ms,
            action: entry.step.as_str().into(),
            instance: entry.instance.as_ref().map(ToString::to_string),
            version: entry.version,
            reason: entry.reason.to_string(),
        };
        self.entries.lock().iter().map(decision).collect()
    }

    /// Records how long a call held its slot. Concurrent calls may lose a sample, which costs less than a lock.
    pub(crate) fn add_call_time(&self, time: Duration) {
        let sample = u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1);
        let mean = match self.call_time_us.load(Ordering::Relaxed) {
            0 => sample,
            mean => mean - mean / 8 + sample / 8,
        };
        self.call_time_us.store(mean, Ordering::Relaxed);
    }

    /// How long recent calls held their slots on average; `None` if none has run on this node.
    pub(crate) fn call_time(&self) -> Option<Duration> {
        let mean = self.call_time_us.load(Ordering::Relaxed);
        (mean > 0).then(|| Duration::from_micros(mean))
    }

    pub(crate) fn clear(&self) {
        self.entries.lock().clear();
        self.call_time_us.store(0, Ordering::Relaxed);
    }
}

impl Step {
    fn as_str(self) -> &'static str {
        self.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_bounded_and_freezes_do_not_displace_all_else() {
        let history = History::default();
        for step in [Step::Fail, Step::Freeze] {
            for _ in 0..3 * ENTRIES_MAX {
                history.record(step, None, "ä".repeat(1000));
            }
        }
        let decisions = history.decisions();
        assert_eq!(decisions.len(), ENTRIES_MAX);
        assert_eq!(decisions[0].reason.chars().count(), REASON_CHARS_MAX);
        assert_eq!(decisions[ENTRIES_MAX / 2 - 1].action, "fail");
        assert_eq!(decisions[ENTRIES_MAX / 2].action, "freeze");
    }
}
