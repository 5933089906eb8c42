//! Clusters that are large enough for the limits of `pace`, on the paused clock.

use std::assert_matches;
use std::time::Duration;

use chitchat::{ChitchatHandle, spawn_chitchat};
use protocol::{InstanceKey, NodeId};
use tokio::time::{sleep, timeout};

use super::*;
use crate::membership::chitchat_config;
use crate::membership::keys::{self, Bounds};
use crate::membership::scripted::local_state;
use crate::peer::Fingerprint;
use crate::{CapacityHint, Members};

const BOUND: Duration = Duration::from_secs(10);

struct Cluster {
    network: InMemoryGossip,
    settings: ClusterSettings,
    nodes: Vec<Membership>,
}

impl Cluster {
    async fn start(len: u8) -> Self {
        let network = InMemoryGossip::new(Keyring::with(&["a secret of these tests"]));
        let settings = ClusterSettings {
            seeds: vec![peer(1).address.to_string()],
            ..ClusterSettings::default()
        };
        let mut nodes = Vec::new();
        for number in 1..=len {
            let node = peer(number);
            let joined = network.join(&settings, &node, Generation(1), local_state(&node.name));
            nodes.push(joined.await.unwrap());
            // The rounds of real nodes do not begin together either.
            sleep(Duration::from_millis(13)).await;
        }
        let cluster = Self {
            network,
            settings,
            nodes,
        };
        cluster.all_see_alive(usize::from(len) - 1).await;
        cluster
    }

    /// Starts a node whose raw gossip state can be read.
    async fn add_observer(&self) -> ChitchatHandle {
        let node = peer(200);
        let id = ChitchatId::new(node.id.as_str(), 1, node.address);
        let bounds = Bounds {
            hints_max: 0,
            images_max: 0,
        };
        let entries = keys::write(&local_state(&node.name), node.fingerprint, bounds);
        let config = chitchat_config(&self.settings, id);
        let entries = entries.into_iter().collect();
        let started = spawn_chitchat(config, entries, &self.network.transport).await;
        started.unwrap()
    }

    async fn all_see_alive(&self, peers: usize) {
        for node in &self.nodes {
            wait_until(node, |members| live_peers(members) == peers).await;
        }
    }

    async fn bytes_per_node_and_second(&self) -> f64 {
        let before = self.network.sent_bytes();
        let window = Duration::from_secs(2);
        sleep(window).await;
        let bytes = self.network.sent_bytes() - before;
        bytes as f64 / self.nodes.len() as f64 / window.as_secs_f64()
    }
}

fn peer(number: u8) -> Peer {
    Peer {
        id: NodeId::random(),
        name: format!("n{number}"),
        address: ([192, 0, 2, number], 7400).into(),
        fingerprint: Fingerprint([number; 32]),
    }
}

fn live_peers(members: &Members) -> usize {
    members.values().filter(|member| member.is_alive).count()
}

async fn wait_until(node: &Membership, test: impl Fn(&Members) -> bool) {
    let mut members = node.members();
    let seen = timeout(BOUND, members.wait_for(|members| test(members))).await;
    assert_matches!(seen, Ok(Ok(_)), "not seen within {BOUND:?}");
}

#[tokio::test(start_paused = true)]
async fn twice_the_nodes_send_no_more_each() {
    let small = Cluster::start(8).await.bytes_per_node_and_second().await;
    let large = Cluster::start(16).await.bytes_per_node_and_second().await;
    assert!(large < 1.1 * small, "{small} B/s, then {large} B/s");
}

#[tokio::test(start_paused = true)]
async fn node_gossips_the_throttle_key_for_version_0_2() {
    let cluster = Cluster::start(2).await;
    let observer = cluster.add_observer().await;
    cluster.all_see_alive(2).await;
    let with_key = observer.with_chitchat(|chitchat| {
        let states = chitchat.node_states().values();
        states
            .filter(|state| state.contains_key("throttle"))
            .count()
    });
    assert_eq!(with_key.await, 2);
}

#[tokio::test(start_paused = true)]
async fn longer_rounds_detect_only_the_real_death() {
    let mut cluster = Cluster::start(24).await;
    let victim = cluster.nodes.pop().unwrap();
    victim.shutdown().await;
    let dead = |node: &Membership| -> Vec<String> {
        let members = Arc::clone(&node.members().borrow());
        let dead = members.values().filter(|member| !member.is_alive);
        dead.map(|member| member.peer.name.clone()).collect()
    };
    // A round takes 600 ms: up to three for the last heartbeat to spread, four of silence, and a tick.
    for _ in 0..45 {
        sleep(Duration::from_millis(100)).await;
        let mut names = cluster.nodes.iter().flat_map(dead);
        assert_eq!(names.find(|name| name != "n24"), None);
    }
    for node in &cluster.nodes {
        assert_eq!(dead(node), ["n24"]);
    }
}

#[tokio::test(start_paused = true)]
async fn changes_that_had_to_wait_arrive_without_a_further_change() {
    let cluster = Cluster::start(16).await;
    let mut state = local_state("n1");
    state.hints = (0_u32..300)
        .map(|n| CapacityHint::new(InstanceKey::hash([n.to_be_bytes().as_slice()]), 1, 1))
        .collect();
    cluster.nodes[0].publish(state);
    wait_until(&cluster.nodes[1], |members| {
        let mut members = members.values();
        members.any(|member| member.state.hints.len() == 300)
    })
    .await;
}
