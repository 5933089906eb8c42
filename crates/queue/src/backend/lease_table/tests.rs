use super::*;
use crate::backend::NoSlots;
use crate::backend::conformance::{deliveries, limits};

const PERMITS: Permits = Permits {
    free: 100,
    total: 100,
};

fn inherit(table: &mut LeaseTable<()>, delivery: &Delivery, due: u64, now: u64) {
    let entry = Entry {
        lane: LaneKey::of(delivery),
        kept: (),
        room: 1,
        attempts: 0,
        status: Status::Waiting,
        since: 0,
        due,
        cached: None,
    };
    table.insert_over_limit(delivery.id, entry, now);
}

#[test]
fn paused_delivery_that_leaves_and_returns_is_leased_once() {
    for returns_at in [5, 10] {
        let mut table = LeaseTable::new(limits(), 0, 0);
        let delivery = deliveries("f", 1).remove(0);
        inherit(&mut table, &delivery, 10, 0);
        assert!(table.withdraw(delivery.id) && table.remove(delivery.id).is_some());
        inherit(&mut table, &delivery, 10, returns_at);
        assert_eq!(table.take(PERMITS, &NoSlots, 10).len(), 1, "{returns_at}");
    }
}

#[test]
fn inherited_backlog_leaves_room_for_other_functions() {
    let mut table = LeaseTable::new(limits(), 0, 0);
    for delivery in deliveries("down", 1_000) {
        inherit(&mut table, &delivery, 0, 0);
    }
    assert!(table.admit(&deliveries("down", 1), None).is_err());
    table.admit(&deliveries("up", 500), None).unwrap();
    let refused = table.admit(&deliveries("third", 1), None);
    assert_eq!(refused, Err(Error::Full(Bound::Len(1_000))));
}

#[test]
fn function_whose_only_attempts_fail_is_failing() {
    let mut table = LeaseTable::new(limits(), 0, 0);
    for delivery in deliveries("f", 3) {
        inherit(&mut table, &delivery, 0, 0);
    }
    for leased in table.take(PERMITS, &NoSlots, 0) {
        assert!(!table.backlogs()[0].is_failing);
        table.start(&leased.lease).unwrap();
        table.record(&leased.lease, &Outcome::Failed, 0);
    }
    assert!(table.backlogs()[0].is_failing);
}
