use protocol::FunctionId;

use super::*;
use crate::backend::lane::LeaseState;
use crate::backend::{NoSlots, Outcome};

mod borrowing;
mod slots;

/// A node whose deliveries run until the test finishes them.
struct Node {
    lanes: FairQueue<()>,
    total: usize,
    slots: HashMap<FunctionId, Capacity>,
}

impl Node {
    fn new(total: usize) -> Self {
        Self {
            lanes: FairQueue::default(),
            total,
            slots: HashMap::new(),
        }
    }

    /// Queues a backlog for a webhook, and returns how many of its deliveries run. With 0 slots, its capacity is unknown.
    fn add_backlog(&mut self, key: &LaneKey, slots: usize) -> usize {
        let capacity = match slots {
            0 => Capacity::Unknown,
            slots => Capacity::Remote(slots),
        };
        self.add_backlog_with(key, capacity)
    }

    fn add_backlog_with(&mut self, key: &LaneKey, capacity: Capacity) -> usize {
        self.slots.insert(key.function_id.clone(), capacity);
        for _ in 0..1_000 {
            self.lanes.reserve(key, 1);
            self.lanes.push(key, ());
        }
        self.lease();
        self.running(key)
    }

    fn lease(&mut self) {
        let slots = |_: &Space, id: &FunctionId| self.slots[id];
        while self.lanes.take(self.permits(), &slots, 0, |()| 1).is_some() {}
    }

    fn permits(&self) -> Permits {
        Permits {
            free: self.total.saturating_sub(self.lanes.leased),
            total: self.total,
        }
    }

    /// Finishes deliveries one by one, and leases after each.
    fn finish(&mut self, key: &LaneKey, count: usize, outcome: &Outcome) {
        let lease = LeaseState {
            leased_at: 0,
            may_wait: false,
            is_started: false,
        };
        for _ in 0..count {
            self.lanes.lane(key).record(lease, outcome, 0);
            self.lanes.end_lease(key, false);
            self.lease();
        }
    }

    fn running(&self, key: &LaneKey) -> usize {
        self.lanes.lanes[key].leased
    }
}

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
    while let Some((item, _)) = lanes.take(*permits, &NoSlots, 0, |_| 1) {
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
