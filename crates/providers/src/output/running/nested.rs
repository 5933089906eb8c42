//! Attributes a request that an instance sends to its node to the calls that the instance runs: see docs/adr/0012.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use protocol::invocation::{Chain, TraceContext, WaitingCall};
use protocol::{Deadline, FunctionId};
use tokio::time::{Duration, Instant, sleep_until};

use super::RunningInvocations;

/// How long after its deadline a call is remembered that ended without an answer: briefly if its instance stays in service, and
/// otherwise until the instance is stopped.
const ABANDONED_FOR: Duration = Duration::from_secs(1);
const TIMED_OUT_FOR: Duration = Duration::from_secs(5);
/// The most calls without an answer that are remembered.
const ABANDONED_MAX: usize = 256;

/// The calls that an instance runs, and those that ended without an answer. These stay for a while: the instance may still
/// work on them.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// Oldest first.
    calls: VecDeque<Call>,
    next_number: u64,
    abandoned_count: usize,
}

#[derive(Debug)]
struct Call {
    number: u64,
    trace: Option<TraceParent>,
    chain: Option<Arc<Chain>>,
    /// The earlier of the call's own deadline and its caller's.
    deadline: Instant,
    /// Until when it is remembered, once it has ended without an answer.
    abandoned_until: Option<Instant>,
}

/// The ids in a `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TraceParent {
    trace_id: u128,
    span_id: u64,
}

/// The calls that may have made a request.
#[derive(Debug)]
struct Candidates {
    /// Weak, since a function that calls itself would keep its own calls alive.
    running: Weak<RunningInvocations>,
    /// Ascending.
    numbers: Vec<u64>,
    deadline: Instant,
}

impl Calls {
    /// Adds a call that may run until this time, and returns its number.
    pub(super) fn begin(&mut self, trace: &TraceContext, until: Instant) -> u64 {
        let inherited = trace.caller_deadline();
        let inherited = inherited.map(|deadline| Instant::from_std(deadline.instant()));
        self.next_number += 1;
        self.calls.push_back(Call {
            number: self.next_number,
            trace: trace.parent.as_deref().and_then(TraceParent::parse),
            chain: trace.chain.clone(),
            deadline: inherited.map_or(until, |inherited| inherited.min(until)),
            abandoned_until: None,
        });
        self.next_number
    }

    /// Moves a call's deadline, but not past its caller's deadline.
    pub(super) fn set_deadline(&mut self, number: u64, until: Instant) {
        let Some(index) = self.index(number) else {
            return;
        };
        let call = &mut self.calls[index];
        let inherited = call.chain.as_ref().and_then(|chain| chain.caller_deadline);
        let inherited = inherited.map(|deadline| Instant::from_std(deadline.instant()));
        call.deadline = inherited.map_or(until, |inherited| inherited.min(until));
    }

    /// Ends a call, unless it was abandoned before.
    pub(super) fn end(&mut self, number: u64, is_answered: bool) {
        let is_open = |index: &usize| self.calls[*index].abandoned_until.is_none();
        let Some(index) = self.index(number).filter(is_open) else {
            return;
        };
        if is_answered {
            self.calls.remove(index);
            return;
        }
        let call = &mut self.calls[index];
        let now = Instant::now();
        call.abandoned_until = Some(if now < call.deadline {
            call.deadline + ABANDONED_FOR
        } else {
            now + TIMED_OUT_FOR
        });
        self.abandoned_count += 1;
        self.forget_abandoned();
    }

    /// Removes the calls without an answer that have expired, and the oldest of too many.
    fn forget_abandoned(&mut self) {
        if self.abandoned_count == 0 {
            return;
        }
        let count = &mut self.abandoned_count;
        let now = Instant::now();
        self.calls.retain(|call| {
            let is_due = |until| now >= until || *count > ABANDONED_MAX;
            let is_forgotten = call.abandoned_until.is_some_and(is_due);
            *count -= usize::from(is_forgotten);
            !is_forgotten
        });
    }

    /// Returns the calls that a request may belong to. Prefers a matching `traceparent`, then the same trace, and falls
    /// back to all calls.
    fn candidates(&self, sent: Option<TraceParent>) -> Vec<&Call> {
        let closeness = |call: &Call| match call.trace.zip(sent) {
            Some((own, sent)) if own == sent => 2,
            Some((own, sent)) if own.trace_id == sent.trace_id => 1,
            _ => 0,
        };
        let closest = self.calls.iter().map(closeness).max();
        let calls = self.calls.iter();
        calls
            .filter(|call| Some(closeness(call)) == closest)
            .collect()
    }

    fn is_abandoned(&self, number: u64) -> bool {
        self.index(number)
            .is_some_and(|index| self.calls[index].abandoned_until.is_some())
    }

    fn index(&self, number: u64) -> Option<usize> {
        self.calls
            .binary_search_by_key(&number, |call| call.number)
            .ok()
    }
}

impl RunningInvocations {
    /// The chain of a request that the instance sends now; `None` if it runs no call. Where several calls may have made it, the
    /// fewest hops and the latest deadline count, so that no call is stopped for another.
    pub fn chain_of_request(
        self: &Arc<Self>,
        function: &FunctionId,
        traceparent: Option<&str>,
    ) -> Option<Chain> {
        let mut runs = self.runs.lock();
        runs.calls.forget_abandoned();
        let calls = runs
            .calls
            .candidates(traceparent.and_then(TraceParent::parse));
        let deadline = calls.iter().map(|call| call.deadline).max()?;
        let chains = calls.iter().map(|call| call.chain.as_deref());
        let shortest = chains.min_by_key(|chain| chain.map_or(0, |chain| chain.hops))?;
        let mut chain = Chain::made_by(shortest, function);
        // Inherit a release only if all candidates agree, so that a client's call cannot follow a release check into a
        // release that is not in service.
        let mut releases = calls
            .iter()
            .map(|call| call.chain.as_ref()?.release.as_ref());
        let first = releases.next().flatten();
        chain.release = first
            .filter(|_| releases.all(|other| other == first))
            .cloned();
        chain.caller_deadline = Some(Deadline::at(deadline.into_std()));
        chain.caller = Some(Arc::new(Candidates {
            running: Arc::downgrade(self),
            numbers: calls.iter().map(|call| call.number).collect(),
            deadline,
        }));
        Some(chain)
    }

    async fn wait_until_abandoned(&self, numbers: &[u64]) {
        loop {
            let abandoned = self.abandoned.notified();
            let are_abandoned = {
                let runs = self.runs.lock();
                numbers
                    .iter()
                    .all(|number| runs.calls.is_abandoned(*number))
            };
            if are_abandoned {
                return;
            }
            abandoned.await;
        }
    }
}

impl WaitingCall for Candidates {
    fn timed_out(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        let running = self.running.upgrade();
        Box::pin(async move {
            if Instant::now() < self.deadline {
                sleep_until(self.deadline).await;
            }
            if let Some(running) = running {
                running.wait_until_abandoned(&self.numbers).await;
            }
        })
    }
}

impl TraceParent {
    fn parse(header: &str) -> Option<Self> {
        let mut ids = header.split('-').skip(1);
        Some(Self {
            trace_id: u128::from_str_radix(ids.next()?, 16).ok()?,
            span_id: u64::from_str_radix(ids.next()?, 16).ok()?,
        })
    }
}

#[cfg(test)]
mod tests;
