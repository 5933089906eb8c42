//! The limits of a queue, in total and for each function and space.

use std::time::Duration;

use super::dead_usage::DeadUsage;
use super::fair_queue::FairQueue;
use super::lane::{LaneKey, LaneKind, Usage};
use super::{Bound, Delivery, Error};

/// The part of the queue, and of each space's share, that failing functions may take together.
const FAILING_SHARE: f64 = 0.75;

/// How many workflow deliveries per function a full queue still accepts. The events that fill it may be waiting for
/// those workflows to finish.
const WORKFLOW_RESERVE_LEN: usize = 100;

/// The approximate overhead per delivery, in addition to its event.
const DELIVERY_BYTES: usize = 256;

/// The capacity of a queue, and the duration of its leases.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The number of deliveries that may wait.
    pub len_max: usize,
    /// The maximum size of the waiting deliveries. Each counts for its event plus a fixed overhead.
    pub bytes_max: usize,
    /// The fraction of both limits, from 0 to 1, that one function may use.
    pub function_share: f64,
    /// The fraction that one space may use. `function_share` applies instead if it is greater.
    pub space_share: f64,
    /// The time after which a lease expires unless it is extended.
    pub lease_timeout: Duration,
}

impl Limits {
    /// Reserves capacity for all deliveries or none, and returns the lane and size of each. Completion notices are
    /// always accepted so that a full queue can drain, since each replaces a finished delivery.
    ///
    /// The excess of `dead` counts toward each function's share. Redrives pass `None`, since they reduce that excess.
    pub(super) fn admit<T>(
        &self,
        held: &mut Usage,
        lanes: &mut FairQueue<T>,
        deliveries: &[Delivery],
        dead: Option<&DeadUsage>,
    ) -> Result<Vec<(LaneKey, usize)>, Error> {
        let before = *held;
        let mut added = Vec::with_capacity(deliveries.len());
        let mut events = deliveries.chunk_by(|previous, next| next.ordinal > previous.ordinal);
        let refusal =
            events.find_map(|event| self.admit_event(held, lanes, event, dead, &mut added));
        let Some(bound) = refusal else {
            return Ok(added);
        };
        for (key, bytes) in added {
            lanes.release(&key, bytes);
        }
        *held = before;
        Err(Error::Full(bound))
    }

    /// Reserves capacity for one event's deliveries, or returns the exceeded limit. A delivery may overflow only if
    /// another delivery of the event is queued normally, or has joined a group. Those in groups have the first ordinals.
    fn admit_event<T>(
        &self,
        held: &mut Usage,
        lanes: &mut FairQueue<T>,
        deliveries: &[Delivery],
        dead: Option<&DeadUsage>,
        added: &mut Vec<(LaneKey, usize)>,
    ) -> Option<Bound> {
        let mut overflowed = None;
        let mut is_taken = deliveries.first().is_some_and(|first| first.ordinal > 0);
        for delivery in deliveries {
            let mut key = LaneKey::of(delivery);
            let bytes = room(delivery);
            // Work that was accepted earlier is delivered however many dead letters there are.
            let dead = dead.filter(|_| !delivery.is_released());
            let mut exceeded = self.reserve(held, lanes, &key, bytes);
            exceeded = self.check_dead(lanes, &key, dead).or(exceeded);
            if exceeded.is_some() && delivery.may_overflow && lanes.is_failing(&key) {
                held.remove(bytes);
                lanes.release(&key, bytes);
                key.kind = LaneKind::Overflow;
                overflowed = exceeded;
                exceeded = self.reserve(held, lanes, &key, bytes);
                exceeded = self.check_dead(lanes, &key, dead).or(exceeded);
            }
            let kind = key.kind;
            let is_exempt = match kind {
                LaneKind::Notices => true,
                LaneKind::Workflows | LaneKind::NewWorkflows => {
                    lanes.usage(&key).len <= WORKFLOW_RESERVE_LEN
                }
                LaneKind::Calls | LaneKind::FurtherInGroup | LaneKind::Overflow => false,
            };
            added.push((key, bytes));
            if exceeded.is_some() && !is_exempt {
                return exceeded;
            }
            is_taken |= kind != LaneKind::Overflow;
        }
        overflowed.filter(|_| !is_taken)
    }

    /// Returns the limit on dead letters if it leaves no capacity for what is reserved in this lane.
    fn check_dead<T>(
        &self,
        lanes: &FairQueue<T>,
        key: &LaneKey,
        dead: Option<&DeadUsage>,
    ) -> Option<Bound> {
        let dead = dead?;
        let none = Usage::default();
        let is_full = match key.kind {
            LaneKind::Calls => {
                let excess = dead.excess(&key.space, &key.function_id, none);
                let backlog = lanes.usage(key).plus(excess);
                excess != none && backlog.beyond(self.part(self.function_share)) != none
            }
            LaneKind::Overflow => {
                dead.excess(&key.space, &key.function_id, lanes.usage(key)) != none
            }
            LaneKind::FurtherInGroup
            | LaneKind::Notices
            | LaneKind::Workflows
            | LaneKind::NewWorkflows => false,
        };
        is_full.then(|| Bound::DeadLetters(key.space.clone(), key.function_id.clone()))
    }

    /// Reserves capacity for one delivery unconditionally, and returns the limit that is now exceeded, if any.
    pub(super) fn reserve<T>(
        &self,
        held: &mut Usage,
        lanes: &mut FairQueue<T>,
        key: &LaneKey,
        bytes: usize,
    ) -> Option<Bound> {
        held.add(bytes);
        lanes.reserve(key, bytes);
        let space_share = self.space_share.max(self.function_share);
        let mut total = *held;
        let mut of_space = lanes.usage_of(&key.space);
        if self.exceeds(total, 1.0) || self.exceeds(of_space, space_share) {
            let (inherited, inherited_in_space) = self.inherited(lanes, key);
            (total, of_space) = (total.beyond(inherited), of_space.beyond(inherited_in_space));
        }
        if total.len > self.len_max {
            return Some(Bound::Len(self.len_max));
        }
        if total.bytes > self.bytes_max {
            return Some(Bound::Bytes(self.bytes_max));
        }
        let mut usage = lanes.usage(key);
        if key.kind == LaneKind::Calls {
            // A destination that falls behind slows the function's producers.
            usage = usage.plus(lanes.usage(&key.with_kind(LaneKind::Notices)));
        }
        if self.exceeds(usage, self.function_share) {
            return Some(Bound::Function(key.function_id.clone()));
        }
        if self.exceeds(of_space, space_share) {
            return Some(Bound::Space(key.space.clone()));
        }
        if !lanes.is_failing(key) {
            return None;
        }
        let (all, of_space) =
            lanes.sum(&key.space, |_, lane| lane.is_failing().then_some(lane.held));
        let failing_share = |share: f64| (share * FAILING_SHARE).max(self.function_share);
        (self.exceeds(all, failing_share(1.0))
            || self.exceeds(of_space, failing_share(space_share)))
        .then(|| Bound::Failing(key.function_id.clone()))
    }

    /// Returns how far other functions exceed their share, in total and in the space of `key`. That excess was taken
    /// over from other nodes, and must not reduce this function's capacity. A full node takes over nothing, so the
    /// queue holds at most twice its limits.
    fn inherited<T>(&self, lanes: &FairQueue<T>, key: &LaneKey) -> (Usage, Usage) {
        let share = self.part(self.function_share);
        lanes.sum(&key.space, |other, lane| {
            let is_counted = other != key
                && matches!(
                    other.kind,
                    LaneKind::Calls
                        | LaneKind::FurtherInGroup
                        | LaneKind::Workflows
                        | LaneKind::NewWorkflows
                )
                && lane.held.len > 1;
            is_counted.then(|| lane.held.beyond(share))
        })
    }

    /// Whether `usage` exceeds a share. A single delivery of any size is allowed, as long as it fits in the queue.
    fn exceeds(&self, usage: Usage, share: f64) -> bool {
        usage.len > 1 && usage.beyond(self.part(share)) != Usage::default()
    }

    pub(super) fn part(&self, share: f64) -> Usage {
        let max = Usage {
            len: self.len_max,
            bytes: self.bytes_max,
        };
        max.part(share)
    }
}

/// The bytes that a delivery counts towards the limits.
pub(super) fn room(delivery: &Delivery) -> usize {
    delivery.stored_len() + DELIVERY_BYTES
}

/// Like [`room`], given the stored size of the event.
pub(super) fn room_of(stored_len: usize) -> u32 {
    u32::try_from(stored_len + DELIVERY_BYTES).unwrap_or(u32::MAX)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a queue has far fewer than 2^52 deliveries and bytes"
)]
pub(super) fn count(number: usize) -> f64 {
    number as f64
}
