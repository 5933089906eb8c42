//! Counts dead letters by function and space.
//!
//! No limit deletes a dead letter. Those beyond the limits are *excess*: they keep their place in their function's
//! backlog, which rejects new work once it is full. See ADR 0012.

use std::collections::HashMap;
use std::time::Duration;

use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Space};

use super::lane::{LaneKey, Usage};
use super::limits::{count, room};
use super::{Bound, DlqEntry, Error, Limits};

/// A function with at most this part of the limits is not affected by the dead letters of other functions.
const GUARANTEED_SHARE: f64 = 0.01;

/// How much of its share of the storage for dead letters a function has used.
#[derive(Debug, Clone, PartialEq)]
pub struct DeadLetterShare {
    pub space: Space,
    pub function_id: FunctionId,
    /// The number of the function's dead letters.
    pub len: usize,
    /// The used fraction of the tightest limit. Above 1, dead letters count toward the function's backlog.
    pub used: f64,
}

/// The number and the size of a queue's dead letters, and their limits.
#[derive(Debug, Clone)]
pub(super) struct DeadUsage {
    max: Usage,
    limits: Limits,
    total: Usage,
    spaces: HashMap<Space, SpaceUsage>,
}

/// What one dead letter counts for.
#[derive(Debug, Clone)]
pub(super) struct DeadCharge {
    pub(super) space: Space,
    function_id: FunctionId,
    bytes: usize,
}

#[derive(Debug, Clone, Default)]
struct SpaceUsage {
    total: Usage,
    functions: HashMap<FunctionId, Usage>,
}

/// The dead-letter reason for a delivery whose function was failing and had used its share of the queue.
pub(crate) fn overflow_reason(function_id: &FunctionId) -> Failure {
    let message = format!(
        "not attempted: function {function_id} was failing, and had used its share of the queue (delivery.whenFull)"
    );
    let code = ErrorCode::FunctionBusy;
    let component = Component::Queue;
    Failure::new(code, component, Effect::Refused, message)
}

/// How long a node waits before it counts the dead letters of a shared queue again, if the last count took this long.
pub(super) fn pause_after_count(took: Duration) -> Duration {
    (took * 10).clamp(Duration::from_secs(1), Duration::from_secs(10))
}

impl DeadCharge {
    /// The charge of a queued delivery that takes `room` bytes, with a reason and a response of `text_len` bytes.
    pub(super) fn new(lane: &LaneKey, room: u32, text_len: usize) -> Self {
        Self {
            space: lane.space.clone(),
            function_id: lane.function_id.clone(),
            bytes: room as usize + text_len,
        }
    }

    pub(super) fn of(letter: &DlqEntry) -> Self {
        let delivery = &letter.delivery;
        Self {
            space: delivery.space.clone(),
            function_id: delivery.function_id.clone(),
            bytes: room(delivery) + letter.reason.message.len() + letter.answer.len(),
        }
    }
}

impl DeadUsage {
    /// No dead letters. Functions and spaces get the same shares of these limits as of the queue's.
    pub(super) fn new(limits: Limits, len_max: usize, bytes_max: u64) -> Self {
        Self {
            max: Usage {
                len: len_max,
                bytes: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            },
            limits,
            total: Usage::default(),
            spaces: HashMap::new(),
        }
    }

    pub(super) fn add(&mut self, letter: &DeadCharge) {
        let space = self.spaces.entry(letter.space.clone()).or_default();
        let function = space.functions.entry(letter.function_id.clone());
        function.or_default().add(letter.bytes);
        space.total.add(letter.bytes);
        self.total.add(letter.bytes);
    }

    /// Subtracts a dead letter. In a shared queue, this node may not have counted it yet.
    pub(super) fn remove(&mut self, letter: &DeadCharge) {
        let Some(space) = self.spaces.get_mut(&letter.space) else {
            return;
        };
        let Some(function) = space.functions.get_mut(&letter.function_id) else {
            return;
        };
        let removed = Usage {
            len: 1,
            bytes: letter.bytes,
        };
        for usage in [&mut self.total, &mut space.total, &mut *function] {
            *usage = usage.beyond(removed);
        }
        if function.len == 0 {
            space.functions.remove(&letter.function_id);
        }
        if space.functions.is_empty() {
            self.spaces.remove(&letter.space);
        }
    }

    /// How much counts toward a function's backlog, once `pending` has become dead letters too.
    pub(super) fn excess(&self, space: &Space, function_id: &FunctionId, pending: Usage) -> Usage {
        let excess = |field: fn(Usage) -> usize| {
            let levels = self.levels(space, function_id, pending, field);
            levels.map(|(used, max)| used.saturating_sub(max)).max()
        };
        Usage {
            len: excess(|usage| usage.len).unwrap_or_default(),
            bytes: excess(|usage| usage.bytes).unwrap_or_default(),
        }
    }

    /// The bytes by which all dead letters together exceed their limit.
    pub(super) fn excess_bytes(&self) -> u64 {
        self.total.beyond(self.max).bytes as u64
    }

    /// Checks that a function's backlog is not full of dead letters alone.
    ///
    /// # Errors
    /// [`Error::Full`].
    pub(super) fn check(&self, space: &Space, function_id: &FunctionId) -> Result<(), Error> {
        let excess = self.excess(space, function_id, Usage::default());
        let backlog_max = self.limits.part(self.limits.function_share);
        if excess.len < backlog_max.len && excess.bytes < backlog_max.bytes {
            return Ok(());
        }
        let bound = Bound::DeadLetters(space.clone(), function_id.clone());
        Err(Error::Full(bound))
    }

    /// The function that is closest to its limits, or furthest beyond them.
    pub(super) fn fullest(&self) -> Option<DeadLetterShare> {
        let shares = self.spaces.iter().flat_map(|(space, usage)| {
            usage.functions.iter().map(move |(function_id, own)| {
                let levels = |field| self.levels(space, function_id, Usage::default(), field);
                let levels = levels(|usage| usage.len).chain(levels(|usage| usage.bytes));
                let used = levels.map(|(used, max)| count(used) / count(max));
                DeadLetterShare {
                    space: space.clone(),
                    function_id: function_id.clone(),
                    len: own.len,
                    used: used.fold(0.0, f64::max),
                }
            })
        });
        shares.max_by(|one, other| {
            let by_used = one.used.total_cmp(&other.used);
            by_used.then(one.len.cmp(&other.len))
        })
    }

    /// Returns `(used, max)` for each limit that applies to a function: its own share and, if it uses more than
    /// [`GUARANTEED_SHARE`], its space's share and the total.
    fn levels(
        &self,
        space: &Space,
        function_id: &FunctionId,
        pending: Usage,
        field: fn(Usage) -> usize,
    ) -> impl Iterator<Item = (usize, usize)> + use<> {
        let space = self.spaces.get(space);
        let own = space.and_then(|space| space.functions.get(function_id).copied());
        let level = |used: Option<Usage>, share: f64| {
            let used = used.unwrap_or_default().plus(pending);
            (field(used), field(self.max.part(share)))
        };
        let function_share = self.limits.function_share;
        let space_share = self.limits.space_share.max(function_share);
        let (used, guaranteed) = level(own, GUARANTEED_SHARE);
        let shared = [
            level(space.map(|space| space.total), space_share),
            level(Some(self.total), 1.0),
        ];
        let shared = (used > guaranteed).then_some(shared);
        std::iter::once(level(own, function_share)).chain(shared.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::conformance;

    fn charge(owner: &str, bytes: usize) -> DeadCharge {
        let (space, function_id) = owner.split_once('/').unwrap();
        DeadCharge {
            space: space.parse().unwrap(),
            function_id: function_id.parse().unwrap(),
            bytes,
        }
    }

    /// Room for 1,000 letters: 500 per function, 900 per space, and 10 guaranteed.
    fn usage_with(letters: &[(&str, usize)]) -> DeadUsage {
        let limits = Limits {
            space_share: 0.9,
            ..conformance::limits()
        };
        let mut usage = DeadUsage::new(limits, 1_000, 1_000_000);
        for (owner, len) in letters {
            (0..*len).for_each(|_| usage.add(&charge(owner, 1)));
        }
        usage
    }

    fn excess_of(usage: &DeadUsage, owner: &str) -> Usage {
        let owner = charge(owner, 0);
        usage.excess(&owner.space, &owner.function_id, Usage::default())
    }

    #[test]
    fn excess_is_charged_only_to_functions_with_many_dead_letters() {
        let check = |letters: &[(&str, usize)], expected| {
            let excess = excess_of(&usage_with(letters), "one/f");
            assert_eq!(excess.len, expected, "{letters:?}");
        };
        check(&[("one/f", 500)], 0);
        check(&[("one/f", 520)], 20);
        check(&[("one/f", 100), ("one/g", 700)], 0);
        check(&[("one/f", 450), ("one/g", 480)], 30);
        check(&[("one/f", 450), ("two/g", 480)], 0);
        check(&[("one/f", 11), ("two/g", 1_000)], 11);
        check(&[("one/f", 10), ("one/g", 5_000)], 0);
        check(&[("two/f", 5_000)], 0);
    }

    #[test]
    fn bytes_are_counted_until_the_letter_is_removed() {
        let mut usage = usage_with(&[("one/g", 3)]);
        let large = charge("one/f", 1_250_000);
        usage.add(&large);
        assert_eq!(excess_of(&usage, "one/f").bytes, 750_000);
        assert_eq!(usage.excess_bytes(), 250_003);
        assert!(usage.check(&large.space, &large.function_id).is_err());
        let fullest = usage.fullest().unwrap();
        assert_eq!((fullest.function_id.as_str(), fullest.len), ("f", 1));
        assert!((fullest.used - 2.5).abs() < 1e-9, "{fullest:?}");
        // The second removal is of a letter that another node has written.
        usage.remove(&large);
        usage.remove(&large);
        assert_eq!(usage.check(&large.space, &large.function_id), Ok(()));
        assert_eq!(usage.total, Usage { len: 3, bytes: 3 });
    }
}
