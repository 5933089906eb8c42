//! Warm-instance hints: the free slots that a node gossips for its most recently used instance keys.

use protocol::InstanceKey;

/// A node's free slots for one instance key. One or two gossip rounds old: a hint for routing, not a guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapacityHint {
    /// The instance key.
    pub key: InstanceKey,
    /// Free slots, rounded down to 0, 1, 2, 4, 8, … so that it seldom changes.
    pub free_slots: u32,
    /// Instances that accept calls.
    pub instances: u32,
    /// How many of the instances are frozen. Their slots count as free.
    pub frozen: u32,
    /// How many instances fail their health check. They receive calls only because no instance is healthy.
    pub failing: u32,
    /// How many instances have only responded with 5xx.
    pub unproven: u32,
    /// Instances that are starting.
    pub starting: u32,
    /// Running and waiting calls. To limit gossip traffic, this is 0 unless calls are waiting or the node is saturated
    /// or leaving.
    pub busy: u32,
    /// How many instances the other nodes should have together before this leaving node stops its own; otherwise 0.
    pub handoff_target: u32,
}

impl CapacityHint {
    /// Builds a hint; the free slots are rounded down by [`bucket`].
    pub fn new(key: InstanceKey, free_slots: u32, instances: u32) -> Self {
        Self {
            key,
            free_slots: bucket(free_slots),
            instances,
            frozen: 0,
            failing: 0,
            unproven: 0,
            starting: 0,
            busy: 0,
            handoff_target: 0,
        }
    }

    /// The value as it is gossiped: `<free slots>/<instances>`.
    pub(crate) fn pack(&self) -> String {
        format!("{}/{}", bucket(self.free_slots), self.instances)
    }

    /// Parses a gossiped value; `None` if it is malformed.
    pub(crate) fn unpack(key: InstanceKey, value: &str) -> Option<Self> {
        let (free_slots, instances) = value.split_once('/')?;
        Some(Self::new(
            key,
            free_slots.parse().ok()?,
            instances.parse().ok()?,
        ))
    }
}

/// Rounds a count down to 0 or a power of two: a busy function's count changes with every call, its bucket rarely.
pub fn bucket(count: u32) -> u32 {
    match count.checked_ilog2() {
        Some(log) => 1 << log,
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn counts_are_rounded_down_to_powers_of_two() {
        let check = |count, expected| assert_eq!(bucket(count), expected, "{count}");
        check(0, 0);
        check(1, 1);
        check(2, 2);
        check(3, 2);
        check(4, 4);
        check(7, 4);
        check(8, 8);
        check(1000, 512);
        check(u32::MAX, 1 << 31);
    }

    proptest! {
        #[test]
        fn bucket_is_between_half_and_full_count(count: u32) {
            let bucketed = bucket(count);
            prop_assert!(bucketed <= count);
            prop_assert!(count == 0 || u64::from(bucketed) * 2 > u64::from(count));
            prop_assert_eq!(bucket(bucketed), bucketed);
        }

        #[test]
        fn hint_round_trips(free_slots: u32, instances: u32) {
            let hint = CapacityHint::new(InstanceKey::hash([b"key".as_slice()]), free_slots, instances);
            prop_assert_eq!(CapacityHint::unpack(hint.key, &hint.pack()), Some(hint));
        }

        #[test]
        fn any_text_is_read_without_a_panic(value: String) {
            let _ = CapacityHint::unpack(InstanceKey::hash([]), &value);
        }
    }
}
