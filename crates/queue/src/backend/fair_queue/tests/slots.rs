//! Functions whose instances have more slots than their share of the permits.

use std::time::Duration;

use super::*;
use crate::backend::Capacity::Instances;
use crate::backend::WaitCause;

#[test]
fn function_fills_its_slots_up_to_the_bound_of_the_node() {
    for case @ (total, slots, expected) in [
        (100, 1, 2),
        (100, 40, 40),
        (100, 600, 600),
        (20, 5_000, 5 + 640),
        (1, 5_000, 1 + 32),
        (0, 600, 0),
    ] {
        let running = Node::new(total).add_backlog_with(&key("a"), Instances(slots));
        assert_eq!(running, expected, "{case:?}");
    }
}

#[test]
fn webhook_gets_the_same_permits_beside_a_batch_as_beside_a_share() {
    for webhook_slots in [0, 160] {
        let [beside_share, beside_batch] = [Capacity::Unknown, Instances(600)].map(|capacity| {
            let mut node = Node::new(100);
            node.add_backlog_with(&key("batch"), capacity);
            node.add_backlog(&key("webhook"), webhook_slots)
        });
        assert_eq!(beside_batch, beside_share, "{webhook_slots} slots");
    }
}

#[test]
fn hanging_batch_leaves_leases_for_other_functions_and_spaces() {
    let other_space = LaneKey {
        space: "other".parse().unwrap(),
        ..key("third")
    };
    let mut node = Node::new(20);
    let running = [key("first"), key("second"), other_space]
        .map(|key| node.add_backlog_with(&key, Instances(5_000)));
    assert_eq!(running, [5 + 640, 3 + 64, 1 + 77]);
}

#[test]
fn batches_reach_equal_parts_as_deliveries_finish() {
    let mut node = Node::new(20);
    let keys = [key("first"), key("second")];
    for key in &keys {
        node.add_backlog_with(key, Instances(5_000));
    }
    node.finish(&keys[0], 400, &Outcome::Delivered);
    let [first, second] = keys.map(|key| node.running(&key));
    assert!(
        second > 300 && first.abs_diff(second) <= 3,
        "{first}, {second}"
    );
}

#[test]
fn lanes_of_a_function_fill_its_slots_together() {
    let mut node = Node::new(100);
    let further = key("a").with_kind(LaneKind::FurtherInGroup);
    node.add_backlog_with(&key("a"), Instances(600));
    node.add_backlog_with(&further, Instances(600));
    node.finish(&key("a"), 100, &Outcome::Delivered);
    assert_eq!(node.running(&key("a")) + node.running(&further), 600);
}

#[test]
fn failing_or_rejecting_function_falls_back_to_its_share() {
    let failed = Outcome::Retry {
        after: Duration::ZERO,
        counts: true,
    };
    let busy = Outcome::Wait {
        at_least: Duration::ZERO,
        cause: WaitCause::Busy,
    };
    for (outcome, expected) in [(failed, 25), (busy, 1)] {
        let mut node = Node::new(100);
        node.add_backlog_with(&key("a"), Instances(600));
        node.finish(&key("a"), 700, &outcome);
        assert_eq!(node.running(&key("a")), expected, "{outcome:?}");
        assert_eq!(node.lanes.without_permit, 0, "{outcome:?}");
    }
}

/// A hand-over costs writes, and gains nothing while the function's slots are what limits it.
#[test]
fn node_asks_for_help_only_at_its_own_bound() {
    for (slots, expected) in [(600, true), (5_000, false)] {
        let mut node = Node::new(20);
        node.add_backlog_with(&key("a"), Instances(slots));
        assert_eq!(
            node.lanes.can_lease_more(node.permits()),
            expected,
            "{slots}"
        );
    }
}
