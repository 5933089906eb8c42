//! A lane holds one function's deliveries in order, and decides when the next is leased.
//!
//! A lane becomes *congested* when its function rejects a delivery for lack of capacity, and stays so until the backlog
//! is gone. While it is congested, only the first few deliveries are leased to wait for a slot. The rest keep their
//! order, hold no permits and cause no writes.

use std::collections::VecDeque;
use std::time::Duration;

use protocol::{FunctionId, Space};
use support::Backoff;

use super::lease_table::micros;
use super::limits::count;
use super::{Delivery, Origin, Outcome, Priority, WaitCause};

/// The backoff while a function keeps rejecting the first delivery in its lane.
const REFUSAL_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(10), Duration::from_secs(1));

/// The number of consecutive failures after which a function counts as failing.
const FAILURES_MIN: u32 = 3;

/// After this many consecutive rejections (about ten seconds), a delivery that no node accepts moves to the back of its
/// lane.
const STUCK_REFUSALS: u32 = 16;

/// How many leases of a lane may wait when its function has no free slot, so that a slot is refilled without delay.
const WAITING_LEASES_MAX: usize = 2;

/// Shorter deliveries spend much of their lease in the queue's storage and not in a slot, so slots do not limit their leases.
const SHORT_DELIVERY: Duration = Duration::from_secs(1);

/// The function that a lane belongs to, and what the lane is for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct LaneKey {
    pub(super) space: Space,
    pub(super) function_id: FunctionId,
    pub(super) kind: LaneKind,
}

/// What a lane is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum LaneKind {
    /// Events and invocations.
    Calls,
    /// Deliveries with [`Priority::FurtherInGroup`].
    FurtherInGroup,
    /// Completion notices, which must not wait behind the backlog of the function that they are about.
    Notices,
    /// The work of running workflows. Events that would start more may be waiting for these to end.
    Workflows,
    /// First invocations of workflows, which wait while running workflows have work due.
    NewWorkflows,
    /// Deliveries that become dead letters without an attempt.
    Overflow,
}

/// The number and the size of waiting deliveries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) len: usize,
    pub(super) bytes: usize,
}

/// A function's due deliveries, oldest first, and counters for its other deliveries.
#[derive(Debug)]
pub(super) struct Lane<T> {
    pub(super) items: VecDeque<T>,
    pub(super) leased: usize,
    /// How many of the leases hold a borrowed permit.
    pub(super) borrowed: usize,
    /// How many of the leases hold no permit, because the function has slots for them.
    pub(super) without_permit: usize,
    /// The leases whose attempts have started.
    pub(super) started: usize,
    /// All waiting deliveries, including those that wait for another attempt.
    pub(super) held: Usage,
    is_congested: bool,
    /// Whether the last attempt ended within [`SHORT_DELIVERY`] of its lease.
    are_deliveries_short: bool,
    /// Whether the delivery that was refused last must not return to the front.
    pub(super) is_first_stuck: bool,
    /// Nothing is leased before this time; 0 for no pause.
    paused_until: u64,
    /// Consecutive rejections of the first delivery.
    refusals: u32,
    /// Failed attempts in a row.
    failures: u32,
}

/// What a lane needs to know about one of its leases.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseState {
    pub(super) leased_at: u64,
    pub(super) may_wait: bool,
    pub(super) is_started: bool,
}

impl Delivery {
    /// The `ordinal` of a new workflow's first delivery. All other workflow deliveries take precedence.
    pub const NEW_WORKFLOW: u32 = 1;
}

impl LaneKey {
    pub(super) fn of(delivery: &Delivery) -> Self {
        Self {
            space: delivery.space.clone(),
            function_id: delivery.function_id.clone(),
            kind: LaneKind::of(&delivery.origin, delivery.ordinal, delivery.priority),
        }
    }

    /// Another lane of the same function.
    pub(super) fn with_kind(&self, kind: LaneKind) -> Self {
        Self {
            kind,
            ..self.clone()
        }
    }
}

impl LaneKind {
    /// The lanes whose deliveries occupy the slots of their function. A notice may go to a URL instead.
    pub(super) const USING_SLOTS: [Self; 4] = [
        Self::Calls,
        Self::FurtherInGroup,
        Self::Workflows,
        Self::NewWorkflows,
    ];

    pub(super) fn of(origin: &Origin, ordinal: u32, priority: Priority) -> Self {
        match origin {
            Origin::Subscription(_) | Origin::Execution(_) => match priority {
                Priority::Normal | Priority::FirstInGroup => Self::Calls,
                Priority::FurtherInGroup => Self::FurtherInGroup,
                Priority::Overflow => Self::Overflow,
            },
            Origin::End(_) => Self::Notices,
            Origin::Workflow(_) if ordinal == Delivery::NEW_WORKFLOW => Self::NewWorkflows,
            Origin::Workflow(_) => Self::Workflows,
        }
    }
}

impl Usage {
    pub(super) fn add(&mut self, bytes: usize) {
        self.len += 1;
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.len -= 1;
        self.bytes -= bytes;
    }

    /// Subtracts `other` from each field, saturating at zero.
    pub(super) fn beyond(self, other: Self) -> Self {
        Self {
            len: self.len.saturating_sub(other.len),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// A fraction of each field, rounded up.
    #[expect(clippy::cast_possible_truncation, reason = "a share is at most 1")]
    pub(super) fn part(self, share: f64) -> Self {
        let of = |max: usize| (count(max) * share).ceil() as usize;
        Self {
            len: of(self.len),
            bytes: of(self.bytes),
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            len: self.len + other.len,
            bytes: self.bytes + other.bytes,
        }
    }
}

impl<T> Lane<T> {
    /// Whether the next delivery may be leased now. The number that may wait for a slot grows with the number running,
    /// so demand ramps up as the function scales.
    pub(super) fn is_open(&self, now: u64) -> bool {
        self.paused_until <= now
            && (!self.is_congested || self.leased - self.started <= self.started / 2)
    }

    /// Whether the next delivery may be leased although all slots of the function are in use.
    pub(super) fn may_lease_beyond_slots(&self) -> bool {
        self.are_deliveries_short || self.leased - self.started < WAITING_LEASES_MAX
    }

    /// Clears a pause that has expired, so that it no longer wakes the delivery loop.
    pub(super) fn end_pause_if_due(&mut self, now: u64) {
        if self.paused_until <= now {
            self.paused_until = 0;
        }
    }

    /// Whether the next delivery is among the first in line.
    pub(super) fn may_next_wait(&self) -> bool {
        self.is_congested || self.leased == self.started
    }

    pub(super) fn paused_until(&self) -> Option<u64> {
        (self.paused_until > 0).then_some(self.paused_until)
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures >= FAILURES_MIN
    }

    /// Updates congestion, backoff and the failure count with the outcome of a lease.
    pub(super) fn record(&mut self, lease: LeaseState, outcome: &Outcome, now: u64) {
        if let Outcome::Wait { at_least, cause } = *outcome {
            self.is_congested = true;
            self.is_first_stuck = cause == WaitCause::Unplaced
                && self.started == 0
                && self.refusals >= STUCK_REFUSALS;
            if cause == WaitCause::Failing {
                self.failures = self.failures.max(FAILURES_MIN);
            }
            let mut until = now + micros(at_least);
            if lease.may_wait {
                // Count from the start of the lease, so that one that has already waited this long is replaced
                // immediately.
                let pause = REFUSAL_BACKOFF.pause_at(self.refusals);
                until = until.max(lease.leased_at + micros(pause));
                self.refusals = self.refusals.saturating_add(1);
            }
            self.paused_until = self.paused_until.max(until);
            return;
        }
        match outcome {
            Outcome::Delivered => self.failures = 0,
            Outcome::Retry { counts: true, .. } => self.failures = self.failures.saturating_add(1),
            Outcome::DeadLetter { .. } | Outcome::Failed if lease.is_started => {
                self.failures = self.failures.saturating_add(1);
            }
            _ => {}
        }
        if lease.is_started {
            // A slot is free now.
            (self.paused_until, self.refusals) = (0, 0);
            self.are_deliveries_short = now < lease.leased_at + micros(SHORT_DELIVERY);
        }
        if self.items.is_empty() && self.leased - self.started <= usize::from(!lease.is_started) {
            self.is_congested = false;
        }
    }
}

impl<T> Default for Lane<T> {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            leased: 0,
            borrowed: 0,
            without_permit: 0,
            started: 0,
            held: Usage::default(),
            is_congested: false,
            are_deliveries_short: false,
            is_first_stuck: false,
            paused_until: 0,
            refusals: 0,
            failures: 0,
        }
    }
}
