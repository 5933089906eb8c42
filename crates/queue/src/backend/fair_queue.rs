//! Chooses the next delivery to lease. Each function has a lane, and lanes are served round-robin.

use std::collections::{HashMap, VecDeque};

use protocol::Space;

use super::Permits;
use super::lane::{Lane, LaneKey, LaneKind, Usage};

/// The maximum distance from the front at which a returned item is reinserted. Only items that were leased together can
/// overtake each other.
const RETURN_DEPTH_MAX: usize = 1_024;

/// Items of type `T` by function, oldest first, and the number of leases of each function.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    lanes: HashMap<LaneKey, Lane<T>>,
    /// Non-empty lanes, in round-robin order.
    order: VecDeque<LaneKey>,
    /// Totals by space.
    spaces: HashMap<Space, SpaceUsage>,
}

#[derive(Debug, Default)]
struct SpaceUsage {
    leased: usize,
    held: Usage,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            lanes: HashMap::new(),
            order: VecDeque::new(),
            spaces: HashMap::new(),
        }
    }
}

impl<T> FairQueue<T> {
    /// The number and the size of a function's waiting deliveries.
    pub(super) fn usage(&self, key: &LaneKey) -> Usage {
        self.lanes
            .get(key)
            .map(|lane| lane.held)
            .unwrap_or_default()
    }

    /// Counts one more waiting delivery. Its item is pushed now, or when its pause ends.
    pub(super) fn reserve(&mut self, key: &LaneKey, bytes: usize) {
        self.lane(key).held.add(bytes);
        change_space(&mut self.spaces, &key.space, |usage| usage.held.add(bytes));
    }

    /// The number and the size of a space's waiting deliveries.
    pub(super) fn usage_of(&self, space: &Space) -> Usage {
        let usage = self.spaces.get(space);
        usage.map(|usage| usage.held).unwrap_or_default()
    }

    /// The number of waiting deliveries of a space.
    pub(super) fn waiting_of(&self, space: &Space) -> usize {
        self.usage_of(space).len
    }

    /// Releases the capacity of a waiting delivery that has no item in its lane.
    pub(super) fn release(&mut self, key: &LaneKey, bytes: usize) {
        self.lane(key).held.remove(bytes);
        change_space(&mut self.spaces, &key.space, |usage| {
            usage.held.remove(bytes);
        });
        self.forget_if_empty(key);
    }

    /// Returns the interned key of a lane, so that its users share the same strings.
    pub(super) fn shared(&self, key: &LaneKey) -> LaneKey {
        let entry = self.lanes.get_key_value(key);
        entry.map_or(key, |(shared, _)| shared).clone()
    }

    /// The number of items, counted in the lanes.
    pub(super) fn len(&self) -> usize {
        self.lanes.values().map(|lane| lane.items.len()).sum()
    }

    /// Appends an item to its lane.
    pub(super) fn push(&mut self, key: &LaneKey, item: T) {
        let lane = self.lane(key);
        lane.items.push_back(item);
        if lane.items.len() == 1 {
            self.order.push_back(key.clone());
        }
    }

    /// Returns an item to the front of its lane, behind those that are older.
    pub(super) fn put_back(&mut self, key: &LaneKey, item: T, is_older: impl Fn(&T) -> bool) {
        let lane = self.lane(key);
        if lane.is_first_stuck {
            return self.push(key, item);
        }
        let front = lane.items.iter().take(RETURN_DEPTH_MAX);
        let place = front.take_while(|other| is_older(other)).count();
        lane.items.insert(place, item);
        if lane.items.len() == 1 {
            self.order.push_back(key.clone());
        }
    }

    /// Whether the deliveries of a lane keep failing.
    pub(super) fn is_failing(&self, key: &LaneKey) -> bool {
        self.lanes.get(key).is_some_and(Lane::is_failing)
    }

    /// The sum of `usage` over all lanes, and over those of a space.
    pub(super) fn sum(
        &self,
        space: &Space,
        usage: impl Fn(&LaneKey, &Lane<T>) -> Option<Usage>,
    ) -> (Usage, Usage) {
        let mut all = Usage::default();
        let mut of_space = Usage::default();
        for (key, lane) in &self.lanes {
            let Some(usage) = usage(key, lane) else {
                continue;
            };
            all = all.plus(usage);
            if key.space == *space {
                of_space = of_space.plus(usage);
            }
        }
        (all, of_space)
    }

    /// The earliest time at which a paused, non-empty lane resumes.
    pub(super) fn next_resume(&self) -> Option<u64> {
        let waiting = self.lanes.values().filter(|lane| !lane.items.is_empty());
        waiting.filter_map(Lane::paused_until).min()
    }

    /// Takes the oldest item of the next eligible lane. Also returns whether the item may wait for a limit.
    pub(super) fn take(
        &mut self,
        permits: Permits,
        now: u64,
        bytes: impl Fn(&T) -> usize,
    ) -> Option<(T, bool)> {
        for _ in 0..self.order.len() {
            let key = self.order.pop_front()?;
            let yields = self.yields(&key);
            let Some(lane) = self.lanes.get_mut(&key) else {
                continue;
            };
            let of_space = self.spaces.get(&key.space).map_or(0, |usage| usage.leased);
            if !lane.is_open(now)
                || yields
                || !permits.allow_another(lane.leased)
                || !permits.allow_another_of_space(of_space)
            {
                self.order.push_back(key);
                continue;
            }
            let Some(item) = lane.items.pop_front() else {
                continue;
            };
            let may_wait = lane.may_next_wait();
            lane.leased += 1;
            let bytes = bytes(&item);
            lane.held.remove(bytes);
            change_space(&mut self.spaces, &key.space, |usage| {
                usage.leased += 1;
                usage.held.remove(bytes);
            });
            if !lane.items.is_empty() {
                self.order.push_back(key);
            }
            return Some((item, may_wait));
        }
        None
    }

    pub(super) fn end_lease(&mut self, key: &LaneKey, is_started: bool) {
        let lane = self.lane(key);
        lane.started -= usize::from(is_started);
        lane.leased -= 1;
        change_space(&mut self.spaces, &key.space, |usage| usage.leased -= 1);
        self.forget_if_empty(key);
    }

    /// Removes the first item of a lane for which `test` is true.
    pub(super) fn remove(&mut self, key: &LaneKey, test: impl Fn(&T) -> bool) -> Option<T> {
        let items = &mut self.lanes.get_mut(key)?.items;
        let item = items.remove(items.iter().position(test)?);
        if items.is_empty() {
            self.order.retain(|turn| turn != key);
        }
        item
    }

    /// The bytes of memory that the items take.
    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        let items = self.lanes.values().map(|lane| lane.items.capacity());
        items.sum::<usize>() * size_of::<T>()
    }

    pub(super) fn lane(&mut self, key: &LaneKey) -> &mut Lane<T> {
        // The lane usually exists, and cloning its key costs two atomic increments.
        if !self.lanes.contains_key(key) {
            self.lanes.insert(key.clone(), Lane::default());
        }
        self.lanes.get_mut(key).expect("it was inserted above")
    }

    /// Whether this lane of new workflows must yield to running ones. A workflow that no node accepts does not block
    /// new ones.
    fn yields(&self, key: &LaneKey) -> bool {
        key.kind == LaneKind::NewWorkflows
            && self
                .lanes
                .get(&key.with_kind(LaneKind::Workflows))
                .is_some_and(|begun| !begun.items.is_empty() && !begun.is_first_stuck)
    }

    fn forget_if_empty(&mut self, key: &LaneKey) {
        if self
            .lanes
            .get(key)
            .is_some_and(|lane| lane.leased == 0 && lane.held.len == 0)
        {
            self.lanes.remove(key);
        }
    }
}

/// Updates a space's totals, and removes them once they are zero.
fn change_space(
    spaces: &mut HashMap<Space, SpaceUsage>,
    space: &Space,
    change: impl FnOnce(&mut SpaceUsage),
) {
    let usage = spaces.entry(space.clone()).or_default();
    change(usage);
    if usage.leased == 0 && usage.held.len == 0 {
        spaces.remove(space);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(function: &str) -> LaneKey {
        LaneKey {
            space: Space::default_space(),
            function_id: function.parse().unwrap(),
            kind: LaneKind::Calls,
        }
    }

    fn lanes(items: &[(&str, u32)]) -> FairQueue<u32> {
        let mut lanes = FairQueue::default();
        for (function, item) in items {
            lanes.reserve(&key(function), 1);
            lanes.push(&key(function), *item);
        }
        lanes
    }

    fn taken(lanes: &mut FairQueue<u32>, permits: &mut Permits) -> Vec<u32> {
        let mut taken = Vec::new();
        while let Some((item, _)) = lanes.take(*permits, 0, |_| 1) {
            taken.push(item);
            permits.free -= 1;
        }
        taken
    }

    fn all_free(total: usize) -> Permits {
        Permits { free: total, total }
    }

    #[test]
    fn lanes_take_turns_and_keep_their_order() {
        let mut lanes = lanes(&[("a", 1), ("a", 2), ("a", 3), ("b", 4), ("c", 5), ("b", 6)]);
        assert_eq!(taken(&mut lanes, &mut all_free(100)), [1, 4, 5, 2, 6, 3]);
    }

    #[test]
    fn begun_workflows_go_before_new_ones_of_their_function_unless_they_are_stuck() {
        let new = LaneKind::NewWorkflows;
        let begun = LaneKind::Workflows;
        for (is_stuck, expected) in [(false, [3, 4, 5, 1, 2]), (true, [1, 3, 4, 2, 5])] {
            let mut lanes = FairQueue::default();
            for (function, kind, item) in [
                ("a", new, 1),
                ("a", new, 2),
                ("b", new, 3),
                ("a", begun, 4),
                ("a", begun, 5),
            ] {
                lanes.reserve(&key(function).with_kind(kind), 1);
                lanes.push(&key(function).with_kind(kind), item);
            }
            lanes.lane(&key("a").with_kind(begun)).is_first_stuck = is_stuck;
            assert_eq!(taken(&mut lanes, &mut all_free(100)), expected);
        }
    }

    #[test]
    fn a_lane_takes_a_quarter_and_leaves_the_rest_to_others() {
        let mut lanes = FairQueue::default();
        let mut permits = all_free(100);
        for item in 0..100 {
            lanes.reserve(&key("a"), 1);
            lanes.push(&key("a"), item);
        }
        assert_eq!(taken(&mut lanes, &mut permits).len(), 25);
        lanes.reserve(&key("b"), 1);
        lanes.push(&key("b"), 1_000);
        assert_eq!(taken(&mut lanes, &mut permits), [1_000]);
        for _ in 0..25 {
            lanes.end_lease(&key("a"), false);
            permits.free += 1;
        }
        assert_eq!(taken(&mut lanes, &mut permits).len(), 25);
    }

    #[test]
    fn half_as_many_functions_as_permits_may_hang() {
        let mut lanes = FairQueue::default();
        let mut permits = all_free(100);
        for function in 0..50 {
            let key = key(&function.to_string());
            for item in 0..100 {
                lanes.reserve(&key, 1);
                lanes.push(&key, item);
            }
            assert!(
                !taken(&mut lanes, &mut permits).is_empty(),
                "function {function} has to wait"
            );
        }
        assert!(permits.free > 0, "{permits:?}");
    }

    #[test]
    fn empty_lane_is_removed() {
        let mut lanes = lanes(&[("a", 1), ("b", 2)]);
        assert_eq!(taken(&mut lanes, &mut all_free(1)), [1]);
        lanes.end_lease(&key("a"), false);
        assert_eq!(lanes.remove(&key("b"), |item| *item == 2), Some(2));
        lanes.release(&key("b"), 1);
        assert!(lanes.lanes.is_empty() && lanes.order.is_empty() && lanes.spaces.is_empty());
    }
}
