//! The task between chitchat and the rest of the node: gossips this node's state, and publishes the state of the others.

use std::net::SocketAddr;
use std::sync::Arc;

use chitchat::ChitchatHandle;
use config::Keyring;
use protocol::ClusterVersion;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use super::incarnations::{KnownIncarnations, ReadOptions};
use super::keys::{self, Bounds};
use super::outbox::Outbox;
use super::pace::Pace;
use super::{LocalState, Members};
use crate::peer::Fingerprint;

pub(super) struct Gossip {
    pub(super) handle: ChitchatHandle,
    /// Addresses to gossip with at once.
    pub(super) contacts: mpsc::Receiver<SocketAddr>,
    pub(super) fingerprint: Fingerprint,
    pub(super) bounds: Bounds,
    pub(super) pace: Pace,
    pub(super) phi_threshold: f64,
    pub(super) outbox: Outbox,
    /// The fraction of gossip exchanges that the throttle allows.
    pub(super) share: watch::Sender<f64>,
    /// The earliest time at which all changed peer states are parsed again.
    pub(super) read_from: Instant,
    pub(super) local: watch::Receiver<LocalState>,
    pub(super) keyring: watch::Receiver<Keyring>,
    pub(super) cluster_id: String,
    pub(super) version: watch::Receiver<Option<ClusterVersion>>,
    /// Receives all peers.
    pub(super) heard: watch::Sender<Arc<Members>>,
    /// Receives the peers that support the cluster version.
    pub(super) members: watch::Sender<Arc<Members>>,
    pub(super) stop: CancellationToken,
    pub(super) failed: CancellationToken,
}

impl Gossip {
    pub(super) async fn run(mut self) {
        let mut live = self.handle.chitchat().lock().await.live_nodes_watcher();
        let terminated = self.handle.termination_watcher();
        tokio::pin!(terminated);
        let mut ticks = interval(self.pace.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut incarnations = KnownIncarnations::default();
        let mut publish_from = Instant::now();
        loop {
            tokio::select! {
                () = self.stop.cancelled() => break,
                outcome = &mut terminated => {
                    tracing::error!(?outcome, "gossip stopped unexpectedly");
                    self.failed.cancel();
                    return;
                }
                // Fails only when gossip has stopped, which the arm above reports.
                Some(address) = self.contacts.recv() => drop(self.handle.gossip(address)),
                Ok(()) = live.changed() => self.publish_members(&mut incarnations).await,
                // chitchat reports that a node is alive or dead, but not that it was removed.
                _ = ticks.tick() => {
                    incarnations.tick();
                    self.publish_members(&mut incarnations).await;
                }
                Ok(()) = self.version.changed() => self.publish_supported_members(),
                Ok(()) = self.keyring.changed() => self.publish_local_state().await,
                () = next_change(&mut self.local, publish_from) => {
                    self.publish_local_state().await;
                    publish_from = Instant::now() + self.pace.interval;
                }
            }
        }
        if let Err(error) = self.handle.shutdown().await {
            tracing::debug!(%error, "gossip shutdown failed");
        }
    }

    /// Passes the changed entries to chitchat, as far as the pace allows.
    async fn publish_local_state(&mut self) {
        let local = LocalState {
            secrets: self.keyring.borrow_and_update().ids(&self.cluster_id),
            ..self.local.borrow_and_update().clone()
        };
        let entries = keys::write(&local, self.fingerprint, self.bounds);
        let changes = self.outbox.take(&entries, self.pace, Instant::now());
        if self.outbox.has_waiting() {
            self.local.mark_changed();
        }
        let chitchat = self.handle.chitchat();
        let mut chitchat = chitchat.lock().await;
        let node_state = chitchat.self_node_state();
        for (key, value) in changes {
            match value {
                Some(value) => node_state.set(key, value),
                None => node_state.delete(&key),
            }
        }
    }

    /// Publishes the members, and adapts the pace to their number.
    async fn publish_members(&mut self, incarnations: &mut KnownIncarnations) {
        let now = Instant::now();
        let reading = ReadOptions {
            silent_ticks_max: self.phi_threshold / 2.0 * self.pace.intervals_per_round(),
            parses_all: now >= self.read_from,
        };
        if reading.parses_all {
            self.read_from = now + self.pace.read_interval();
        }
        let chitchat = self.handle.chitchat();
        if !incarnations.update(&*chitchat.lock().await, reading) {
            return;
        }
        self.pace.nodes = incarnations.live_peers() + 1;
        // A joining node gossips at the full rate until it has caught up.
        let share = if incarnations.knows_all_live_peers() {
            self.pace.intervals_per_round().recip()
        } else {
            1.0
        };
        self.share.send_replace(share);
        publish(&self.heard, incarnations.members());
        self.publish_supported_members();
    }

    /// Shuts out the nodes that are older than the cluster version.
    fn publish_supported_members(&self) {
        let oldest = self.version.borrow().unwrap_or(ClusterVersion::PREVIOUS);
        let mut members = Members::clone(&self.heard.borrow());
        members.retain(|_, member| member.state.cluster_version >= oldest);
        publish(&self.members, members);
    }
}

fn publish(sender: &watch::Sender<Arc<Members>>, members: Members) {
    sender.send_if_modified(|published| {
        let is_changed = !is_same(published, &members);
        if is_changed {
            *published = Arc::new(members);
        }
        is_changed
    });
}

/// Waits for a changed state, and until `from`. Cancel safe: the change stays marked.
async fn next_change(local: &mut watch::Receiver<LocalState>, from: Instant) {
    while !local.has_changed().unwrap_or(false) {
        // Marked again at once, so that dropping this future during the sleep below loses no change.
        if local.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        local.mark_changed();
    }
    sleep_until(from).await;
}

fn is_same(left: &Members, right: &Members) -> bool {
    left.len() == right.len()
        && left
            .values()
            .zip(right.values())
            .all(|(left, right)| Arc::ptr_eq(left, right))
}
