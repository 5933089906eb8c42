//! Webhooks and cloud functions that borrow idle permits beyond their share.

use std::time::Duration;

use super::*;
use crate::backend::WaitCause;

#[test]
fn function_borrows_up_to_its_slots_and_leaves_a_quarter_free() {
    for case @ (total, slots, expected) in [
        (100, 0, 25),
        (100, 1, 2),
        (100, 10, 10),
        (100, 40, 40),
        (100, 75, 75),
        (100, 160, 75),
        (400, 160, 160),
        (4, 160, 3),
        (2, 160, 1),
        (1, 160, 1),
    ] {
        let running = Node::new(total).add_backlog(&key("a"), slots);
        assert_eq!(running, expected, "{case:?}");
    }
}

#[test]
fn borrower_does_not_reduce_the_share_of_another_function() {
    let mut alone = Node::new(100);
    alone.add_backlog(&key("busy"), 0);
    let share = alone.add_backlog(&key("webhook"), 0);

    let mut node = Node::new(100);
    node.add_backlog(&key("busy"), 160);
    assert_eq!(node.add_backlog(&key("webhook"), 0), share);
    node.finish(&key("busy"), 100, &Outcome::Delivered);
    assert_eq!(node.running(&key("webhook")), share);
    assert_eq!(node.permits().free, 25);
}

#[test]
fn second_borrower_gets_an_equal_part_before_a_delivery_finishes() {
    let mut node = Node::new(100);
    node.add_backlog(&key("long"), 160);
    assert_eq!(node.add_backlog(&key("second"), 160), 37);
    node.finish(&key("long"), 37, &Outcome::Delivered);
    assert_eq!((node.running(&key("long")), node.lanes.leased), (38, 75));
}

#[test]
fn paused_node_takes_no_borrowed_permit() {
    let mut node = Node::new(100);
    node.add_backlog(&key("long"), 160);
    node.total = 0;
    assert_eq!(node.add_backlog(&key("second"), 160), 0);
}

#[test]
fn only_short_deliveries_are_leased_far_beyond_the_slots() {
    for (took_us, expected) in [(999_999, 25), (1_000_000, 4 + 2)] {
        let mut node = Node::new(100);
        node.add_backlog(&key("a"), 4);
        let lane = node.lanes.lane(&key("a"));
        lane.started = 4;
        let lease = LeaseState {
            leased_at: 0,
            may_wait: false,
            is_started: true,
        };
        lane.record(lease, &Outcome::Delivered, took_us);
        node.lease();
        assert_eq!(node.running(&key("a")), expected);
    }
}

#[test]
fn slow_function_does_not_collect_the_permits_of_a_fast_one() {
    let mut node = Node::new(100);
    node.add_backlog(&key("slow"), 160);
    node.add_backlog(&key("fast"), 160);
    for _ in 0..75 {
        node.finish(&key("slow"), 1, &Outcome::Delivered);
        node.finish(&key("fast"), 10, &Outcome::Delivered);
    }
    let mut running = ["slow", "fast"].map(|function| node.running(&key(function)));
    running.sort_unstable();
    assert_eq!(running, [37, 38]);
}

#[test]
fn hanging_borrowers_leave_permits_for_other_functions_and_spaces() {
    let mut node = Node::new(100);
    let running: Vec<_> = (0..13)
        .map(|function| node.add_backlog(&key(&function.to_string()), 160))
        .collect();
    assert_eq!(running, [75, 37, 7, 3, 2, 1, 1, 1, 1, 1, 1, 1, 1]);
    let other_space = LaneKey {
        space: "other".parse().unwrap(),
        ..key("quiet")
    };
    assert_eq!(node.add_backlog(&other_space, 160), 1);
}

#[test]
fn lanes_of_a_function_share_its_slots() {
    let mut node = Node::new(100);
    let further = key("a").with_kind(LaneKind::FurtherInGroup);
    node.add_backlog(&key("a"), 60);
    node.add_backlog(&further, 60);
    node.finish(&key("a"), 100, &Outcome::Delivered);
    assert_eq!(node.running(&key("a")) + node.running(&further), 60);
}

#[test]
fn only_lanes_that_use_slots_borrow() {
    for (kind, expected) in [
        (LaneKind::Workflows, 75),
        (LaneKind::NewWorkflows, 75),
        (LaneKind::FurtherInGroup, 75),
        (LaneKind::Notices, 25),
        (LaneKind::Overflow, 25),
    ] {
        let running = Node::new(100).add_backlog(&key("a").with_kind(kind), 160);
        assert_eq!(running, expected, "{kind:?}");
    }
}

#[test]
fn failing_function_borrows_nothing_until_a_delivery_succeeds() {
    let mut node = Node::new(100);
    node.add_backlog(&key("a"), 160);
    let timed_out = Outcome::Retry {
        after: Duration::ZERO,
        counts: true,
    };
    node.finish(&key("a"), 100, &timed_out);
    assert_eq!((node.running(&key("a")), node.lanes.borrowed), (25, 0));
    node.finish(&key("a"), 1, &Outcome::Delivered);
    assert_eq!(node.running(&key("a")), 75);
}

/// The slots may exist only on paper, for example because no node has memory for more instances.
#[test]
fn function_that_rejects_deliveries_borrows_nothing() {
    let mut node = Node::new(100);
    node.add_backlog(&key("a"), 160);
    let busy = Outcome::Wait {
        at_least: Duration::ZERO,
        cause: WaitCause::Busy,
    };
    node.finish(&key("a"), 75, &busy);
    assert_eq!((node.running(&key("a")), node.lanes.borrowed), (1, 0));
}
