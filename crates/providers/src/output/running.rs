//! Tracks which invocations run on an instance, to assign its output and its requests to them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use protocol::InvocationId;
use protocol::invocation::TraceContext;
use tokio::sync::Notify;
use tokio::time::Instant;

mod nested;

/// The invocations of one instance: those that run, and the last few that ran.
#[derive(Debug, Default)]
pub struct RunningInvocations {
    runs: Mutex<Runs>,
    /// Notified when one ends without an answer.
    abandoned: Notify,
}

#[derive(Debug, Default)]
struct Runs {
    /// Oldest first, which is mostly the order in which they end.
    current: VecDeque<(InvocationId, u64)>,
    ended: VecDeque<Ended>,
    calls: nested::Calls,
}

#[derive(Debug)]
struct Ended {
    id: InvocationId,
    began_us: u64,
    ended_us: u64,
}

/// Ended invocations that are remembered: output is read a little later than it was written.
const ENDED_MAX: usize = 16;
/// How long late output is still attributed to the most recently finished invocation.
const LATE_US_MAX: u64 = 1_000_000;

impl RunningInvocations {
    /// Records that an invocation begins, which may run until this time; it ends when the guard is dropped.
    pub fn enter_call<'a>(
        &'a self,
        id: &'a InvocationId,
        trace: &TraceContext,
        until: Instant,
    ) -> Run<'a> {
        let mut runs = self.runs.lock();
        runs.current.push_back((id.clone(), now_us()));
        Run {
            running: self,
            id,
            number: runs.calls.begin(trace, until),
            is_answered: false,
        }
    }

    #[cfg(test)]
    pub(crate) fn enter<'a>(&'a self, id: &'a InvocationId) -> Run<'a> {
        self.enter_call(id, &TraceContext::default(), Instant::now())
    }

    /// The invocations that a line written at that time (microseconds since 1970) belongs to: all that ran then, else the one
    /// that ended last shortly before.
    pub fn invocations_at(&self, at_us: u64) -> Vec<String> {
        let runs = self.runs.lock();
        let current = runs
            .current
            .iter()
            .filter(|(_, began_us)| *began_us <= at_us)
            .map(|(id, _)| id);
        let ended = runs
            .ended
            .iter()
            .filter(|run| run.began_us <= at_us && at_us <= run.ended_us)
            .map(|run| &run.id);
        let ids: Vec<String> = ended.chain(current).map(ToString::to_string).collect();
        if !ids.is_empty() {
            return ids;
        }
        let last = runs.ended.iter().rev().find(|run| run.ended_us <= at_us);
        last.filter(|run| at_us - run.ended_us <= LATE_US_MAX)
            .map(|run| run.id.to_string())
            .into_iter()
            .collect()
    }

    /// Returns the number of running invocations.
    pub fn count(&self) -> usize {
        self.runs.lock().current.len()
    }

    /// Returns `true` if no invocation is running.
    pub fn is_idle(&self) -> bool {
        self.runs.lock().current.is_empty()
    }

    /// Stops the nested calls of a run at its deadline, as if it had ended without a response. Its output still belongs
    /// to it. `number` is from [`Run::number`].
    pub fn abandon(&self, number: u64) {
        self.runs.lock().calls.end(number, false);
        self.abandoned.notify_waiters();
    }

    fn leave(&self, id: &InvocationId, number: u64, is_answered: bool) {
        let mut runs = self.runs.lock();
        runs.calls.end(number, is_answered);
        if !is_answered {
            self.abandoned.notify_waiters();
        }
        let index = runs.current.iter().position(|(current, _)| current == id);
        let Some((id, began_us)) = index.and_then(|index| runs.current.remove(index)) else {
            return;
        };
        if runs.ended.len() == ENDED_MAX {
            runs.ended.pop_front();
        }
        runs.ended.push_back(Ended {
            id,
            began_us,
            ended_us: now_us(),
        });
    }
}

/// One invocation that runs.
#[derive(Debug)]
pub struct Run<'a> {
    running: &'a RunningInvocations,
    id: &'a InvocationId,
    number: u64,
    is_answered: bool,
}

/// One invocation that outlasts the call that began it.
#[derive(Debug)]
pub struct OwnedRun {
    running: Arc<RunningInvocations>,
    id: InvocationId,
    number: u64,
    is_answered: bool,
}

impl Run<'_> {
    /// Identifies the run within its instance. An invocation ID does not, because the attempts of a job share one.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Records that the function responded, even with an error. Otherwise its nested calls are stopped at its deadline.
    pub fn mark_answered(&mut self) {
        self.is_answered = true;
    }

    /// Extends the run until the returned guard is dropped.
    pub fn into_owned(self, running: &Arc<RunningInvocations>) -> OwnedRun {
        let id = self.id.clone();
        let number = self.number;
        // Dropping it would end the run.
        std::mem::forget(self);
        OwnedRun {
            running: Arc::clone(running),
            id,
            number,
            is_answered: false,
        }
    }
}

impl OwnedRun {
    /// Lets the calls that the function made go on, however the run ends.
    pub fn mark_answered(&mut self) {
        self.is_answered = true;
    }

    /// Lets the run last until a later time. The calls that the function makes then end only at their own deadlines.
    pub fn extend_deadline(&mut self, until: Instant) {
        let mut runs = self.running.runs.lock();
        runs.calls.set_deadline(self.number, until);
        // Otherwise an unanswered run would be tracked until the extended deadline.
        self.is_answered = true;
    }

    /// Ends a run whose answer is complete.
    pub fn finish(mut self) {
        self.is_answered = true;
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.running.leave(self.id, self.number, self.is_answered);
    }
}

impl Drop for OwnedRun {
    fn drop(&mut self) {
        self.running.leave(&self.id, self.number, self.is_answered);
    }
}

/// The machine's own time in microseconds since 1970, which the container engine also gives to lines.
pub fn now_us() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_belongs_to_the_invocations_that_ran_when_it_was_written() {
        let running = RunningInvocations::default();
        let [one, other]: [InvocationId; 2] = ["one", "other"].map(|id| id.parse().unwrap());
        let before = now_us() - 1;
        let first = running.enter(&one);
        assert_eq!(running.invocations_at(now_us()), ["one"]);
        let second = running.enter(&other);
        assert_eq!(running.invocations_at(now_us()), ["one", "other"]);
        drop(first);
        // Two that end within one microsecond both ended last.
        let ended = now_us();
        while now_us() == ended {
            std::hint::spin_loop();
        }
        drop(second);
        assert_eq!(
            running.invocations_at(now_us()),
            ["other"],
            "a late line belongs to the one that ended last"
        );
        assert!(running.invocations_at(before).is_empty());
        assert!(
            running
                .invocations_at(now_us() + 2 * LATE_US_MAX)
                .is_empty()
        );
    }
}
