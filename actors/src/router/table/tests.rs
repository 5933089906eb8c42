use cluster::membership::scripted::{member, members};

use super::*;
use crate::fixtures::node_id;
use crate::router::slots::{Counts, REPLY_OVERRIDES_GOSSIP_FOR};

fn key() -> InstanceKey {
    InstanceKey::hash([b"key".as_slice()])
}

fn table(peers: impl IntoIterator<Item = Member>) -> RouteTable {
    next(&RouteTable::default(), peers)
}

fn next(before: &RouteTable, peers: impl IntoIterator<Item = Member>) -> RouteTable {
    before.next(&members(peers), 2, Instant::now())
}

fn slots(table: &RouteTable) -> (u32, u32) {
    let slots = table.peers[&node_id("n2")].slots(key());
    let counts = slots.map(|slots| slots.counts()).unwrap_or_default();
    (counts.free, counts.instances)
}

fn note_reply(table: &RouteTable, free: u32, instances: u32) {
    let slots = table.peers[&node_id("n2")].slots_or_new(key());
    slots.note_reply(Counts {
        free,
        instances,
        busy: 0,
    });
}

#[tokio::test(start_paused = true)]
async fn peer_reply_overrides_gossip_temporarily() {
    let first = table([member("n2", &[(key(), 3, 3)])]);
    note_reply(&first, 1, 4);
    assert_eq!(slots(&first), (1, 4));
    // Gossip that was sent before the reply is out of date.
    let second = next(&first, [member("n2", &[(key(), 2, 3)])]);
    assert_eq!(slots(&second), (1, 4));
    tokio::time::advance(REPLY_OVERRIDES_GOSSIP_FOR * 2).await;
    assert_eq!(slots(&second), (2, 3));
}

#[tokio::test(start_paused = true)]
async fn slot_counts_as_taken_temporarily_after_call_is_sent() {
    let table = table([member("n2", &[(key(), 1, 1)])]);
    let peer = &table.peers[&node_id("n2")];
    peer.slots_or_new(key()).note_sent();
    peer.slots_or_new(key()).note_sent();
    assert_eq!(slots(&table), (0, 1));
    // No reply came, so the unchanged gossip counts again.
    tokio::time::advance(REPLY_OVERRIDES_GOSSIP_FOR * 2).await;
    assert_eq!(slots(&table), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn reply_adds_key_before_gossip_does() {
    let first = table([member("n2", &[])]);
    note_reply(&first, 1, 1);
    let second = next(&first, [member("n2", &[])]);
    assert_eq!((slots(&second), second.instances(key())), ((1, 1), 1));
    tokio::time::advance(REPLY_OVERRIDES_GOSSIP_FOR * 2).await;
    assert_eq!((slots(&second), second.instances(key())), ((0, 0), 0));
    assert!(
        next(&second, [member("n2", &[])]).peers[&node_id("n2")]
            .slots(key())
            .is_none()
    );
}

#[tokio::test(start_paused = true)]
async fn peer_that_refused_connection_is_avoided_then_retried() {
    let first = table([member("n2", &[])]);
    let health = Arc::clone(&first.peers[&node_id("n2")].health);
    health.note_refused();
    let second = next(&first, [member("n2", &[])]);
    assert!(
        !second.peers[&node_id("n2")].is_usable() && health.is_suspect(),
        "a new table changes nothing"
    );
    tokio::time::advance(REFUSED_PAUSE).await;
    assert!(second.peers[&node_id("n2")].is_usable());
    health.note_refused();
    health.note_answered();
    assert!(second.peers[&node_id("n2")].is_usable() && !health.is_suspect());
}

#[tokio::test(start_paused = true)]
async fn peer_missing_two_probes_is_silent_until_it_answers() {
    let table = table([member("n2", &[])]);
    let peer = &table.peers[&node_id("n2")];
    peer.health.note_missed();
    assert!(peer.is_usable() && peer.health.is_suspect());
    peer.health.note_missed();
    assert!(!peer.is_usable());
    peer.health.note_answered();
    assert!(peer.is_usable());
}

#[tokio::test(start_paused = true)]
async fn restarted_peer_resets_state_and_dead_peer_is_removed() {
    let first = table([member("n2", &[(key(), 1, 1)])]);
    first.peers[&node_id("n2")].health.note_refused();
    note_reply(&first, 0, 1);
    let restarted = Member {
        generation: Generation(2),
        ..member("n2", &[(key(), 1, 1)])
    };
    let second = next(&first, [restarted]);
    assert!(second.peers[&node_id("n2")].is_usable());
    assert_eq!(slots(&second), (1, 1));
    let dead = Member {
        is_alive: false,
        ..member("n2", &[])
    };
    assert!(next(&second, [dead]).peers.is_empty());
}

#[tokio::test(start_paused = true)]
async fn peer_is_unreachable_after_many_misses_and_some_time() {
    let health = Health::new(2, Instant::now());
    health.note_missed();
    tokio::time::advance(UNREACHABLE_AFTER.1).await;
    health.note_missed();
    assert!(!health.is_unreachable(), "this node may have been paused");
    health.note_answered();
    (0..UNREACHABLE_AFTER.0).for_each(|_| health.note_missed());
    assert!(!health.is_unreachable());
    tokio::time::advance(UNREACHABLE_AFTER.1).await;
    assert!(health.is_unreachable());
}

#[tokio::test(start_paused = true)]
async fn peer_change_is_reported_once() {
    let peer = |name: &str, generation, is_draining| {
        let member = member(name, &[]);
        Member {
            generation: Generation(generation),
            state: LocalState {
                is_draining,
                ..member.state.clone()
            },
            ..member
        }
    };
    let first = table([
        peer("n2", 1, false),
        peer("n3", 1, true),
        peer("n4", 1, false),
    ]);
    let second = next(&first, [peer("n4", 2, false), peer("n5", 1, false)]);
    let names = |table: &RouteTable, before: &RouteTable| -> Vec<(String, Change)> {
        let changes = table.changes(before).into_iter();
        changes
            .map(|(route, change)| (route.peer.name.clone(), change))
            .collect()
    };
    let changed = names(&second, &first);
    let expected = [
        ("n2", Change::Lost),
        ("n3", Change::Left),
        ("n4", Change::Restarted),
        ("n5", Change::Joined),
    ];
    assert_eq!(
        changed,
        expected.map(|(name, change)| (name.to_owned(), change))
    );
    let third = next(&second, [peer("n4", 2, true), peer("n5", 1, false)]);
    assert!(names(&third, &second).is_empty());
}

#[tokio::test(start_paused = true)]
async fn silent_peer_that_gossip_revives_is_avoided_until_it_answers() {
    let dead = || Member {
        is_alive: false,
        ..member("n2", &[])
    };
    let first = table([member("n2", &[])]);
    let health = &first.peers[&node_id("n2")].health;
    health.note_missed();
    health.note_missed();
    let lost = next(&next(&first, [dead()]), [dead()]);
    assert!(lost.peers.is_empty());
    assert!(next(&lost, []).silent.is_empty());

    let revived = next(&lost, [member("n2", &[])]);
    let route = &revived.peers[&node_id("n2")];
    assert!(!route.is_usable());
    assert!(route.health.is_suspect(), "it is probed");
    route.health.note_answered();
    assert!(route.is_usable());
}
