//! Chooses which dead letters to drop. Overflowed deliveries are dropped first, so that they never displace real
//! failures.

use protocol::retention::RetentionIndex;
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId};

/// Dead letters by owner and key, where smaller keys are older. Within each kind, the owner with the most entries is
/// evicted first.
#[derive(Debug)]
pub(super) struct DeadLetters<O, K, V> {
    failed: RetentionIndex<O, K, V>,
    overflowed: RetentionIndex<O, K, V>,
}

/// What decides whether a dead letter is kept.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Class<O> {
    pub(super) owner: O,
    pub(super) is_overflow: bool,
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

impl<O> Class<O> {
    pub(super) fn new(owner: O, reason: &Failure) -> Self {
        let is_overflow =
            reason.code == ErrorCode::FunctionBusy && reason.component == Component::Queue;
        Self { owner, is_overflow }
    }
}

impl<O: Ord + Clone, K: Ord + Copy, V> DeadLetters<O, K, V> {
    pub(super) fn insert(&mut self, class: &Class<O>, key: K, value: V, bytes: u64) {
        self.of(class).insert(&class.owner, key, value, bytes);
    }

    pub(super) fn remove(&mut self, class: &Class<O>, key: K) {
        self.of(class).remove(&class.owner, key);
    }

    /// Evicts the next entry. Returns `None` once both limits are met.
    pub(super) fn pop_excess(&mut self, len_max: usize, bytes_max: u64) -> Option<V> {
        let (len, bytes) = self.failed.size();
        let room = (len_max.saturating_sub(len), bytes_max.saturating_sub(bytes));
        if let Some(overflowed) = self.overflowed.pop_excess(room.0, room.1) {
            metrics::counter!("hearth_queue_overflow_dropped_total").increment(1);
            return Some(overflowed);
        }
        self.failed.pop_excess(len_max, bytes_max)
    }

    fn of(&mut self, class: &Class<O>) -> &mut RetentionIndex<O, K, V> {
        if class.is_overflow {
            &mut self.overflowed
        } else {
            &mut self.failed
        }
    }
}

impl<O, K, V> Default for DeadLetters<O, K, V> {
    fn default() -> Self {
        Self {
            failed: RetentionIndex::default(),
            overflowed: RetentionIndex::default(),
        }
    }
}

/// Selects the letters that do not fit the limits. Each comes with its class and its size, oldest first.
pub(super) fn excess<'a, O: Ord + Clone + 'a, V>(
    letters: impl IntoIterator<Item = (&'a Class<O>, V, u64)>,
    len_max: usize,
    bytes_max: u64,
) -> Vec<V> {
    let mut all = DeadLetters::default();
    for (index, (class, value, bytes)) in letters.into_iter().enumerate() {
        all.insert(class, index, value, bytes);
    }
    std::iter::from_fn(|| all.pop_excess(len_max, bytes_max)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflowed_letters_displace_only_each_other() {
        let overflowed = Class::new("a", &overflow_reason(&"f".parse().unwrap()));
        let failed = Class {
            owner: "a",
            is_overflow: false,
        };
        let classes = [&failed, &failed, &overflowed, &overflowed, &overflowed];
        let letters = || {
            classes
                .into_iter()
                .zip(1..)
                .map(|(class, id)| (class, id, 10))
        };
        assert_eq!(excess(letters(), 3, u64::MAX), [3, 4]);
        assert_eq!(excess(letters(), 99, 40), [3]);
        assert_eq!(excess(letters(), 1, u64::MAX), [3, 4, 5, 1]);
    }
}
