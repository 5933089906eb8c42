use std::ops::Range;
use std::time::Duration;

use protocol::InstanceKey;

use super::*;
use crate::membership::keys::{self, Bounds};
use crate::membership::scripted::local_state;
use crate::peer::Fingerprint;
use crate::{CapacityHint, LocalState};

const INTERVAL: Duration = Duration::from_millis(200);

/// An outbox whose clock advances by one gossip interval with each publication.
struct Node {
    outbox: Outbox,
    state: LocalState,
    pace: Pace,
    now: Instant,
}

impl Node {
    fn new(nodes: usize, hints: Vec<CapacityHint>) -> Self {
        let mut state = local_state("n1");
        let now = Instant::now();
        state.hints = hints;
        let interval = INTERVAL;
        Self {
            outbox: Outbox::new(entries(&state), now),
            state,
            pace: Pace { interval, nodes },
            now,
        }
    }

    fn publish(&mut self) -> Vec<Change> {
        self.now += INTERVAL;
        self.outbox.take(&entries(&self.state), self.pace, self.now)
    }
}

fn entries(state: &LocalState) -> BTreeMap<String, String> {
    let bounds = Bounds {
        hints_max: 300,
        images_max: 300,
    };
    keys::write(state, Fingerprint([0; 32]), bounds)
}

fn hints(numbers: Range<u32>, instances: u32) -> Vec<CapacityHint> {
    let key = |number: u32| InstanceKey::hash([number.to_be_bytes().as_slice()]);
    numbers
        .map(|number| CapacityHint::new(key(number), 1, instances))
        .collect()
}

fn has_key(changes: &[Change], key: &str) -> bool {
    changes.iter().any(|(changed, _)| changed == key)
}

#[test]
fn small_cluster_publishes_every_change_at_once() {
    let mut node = Node::new(3, Vec::new());
    node.state.hints = hints(0..300, 1);
    assert_eq!(node.publish().len(), 300);
    node.state.hints.clear();
    let deleted = node.publish();
    assert_eq!(deleted.len(), 300);
    assert!(deleted.iter().all(|(_, value)| value.is_none()));
    assert!(!node.outbox.has_waiting() && node.publish().is_empty());
}

#[test]
fn busy_node_of_large_cluster_keeps_to_its_share_and_starves_no_key() {
    let mut node = Node::new(500, hints(0..50, 1));
    let mut bytes = 0;
    let mut seen = BTreeMap::new();
    for tick in 0..100 {
        node.state.load.in_flight = tick + 1;
        node.state.hints = hints(0..50, tick + 2);
        let changes = node.publish();
        if !changes.is_empty() {
            assert!(has_key(&changes, "load"));
            bytes += HEAD_BYTES;
        }
        for (key, value) in changes {
            bytes += compressed_bytes(&key, value.as_deref());
            seen.insert(key, value);
        }
    }
    let of_all_per_second = bytes * 500 / 20;
    assert!(
        (70_000..=115_000).contains(&of_all_per_second),
        "{of_all_per_second} B/s"
    );
    let seen_hints = seen.keys().filter(|key| key.starts_with("hint:"));
    assert_eq!(seen_hints.count(), 50);
}

#[test]
fn drain_ends_a_pause() {
    let mut node = Node::new(500, Vec::new());
    node.state.hints = hints(0..50, 1);
    assert!(!node.publish().is_empty());
    assert!(node.publish().is_empty() && node.outbox.has_waiting());
    node.state.is_draining = true;
    assert!(has_key(&node.publish(), URGENT_KEY));
}

#[test]
fn new_instance_does_not_wait_behind_images_and_busy_functions() {
    let mut node = Node::new(500, hints(0..200, 1));
    node.state.hints = hints(0..200, 2);
    node.state.images = (0..300).map(|n| format!("sha256:{n:064x}")).collect();
    assert!(!node.publish().is_empty());
    let new = hints(200..201, 1)[0];
    node.state.hints.push(new);
    let next = (0..20)
        .map(|_| node.publish())
        .find(|changes| !changes.is_empty());
    assert!(has_key(&next.unwrap(), &format!("hint:{}", new.key)));
}
