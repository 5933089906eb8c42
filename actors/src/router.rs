//! The router owns what this node knows of its peers and publishes [`RouteTable`].
//!
//! It reacts to gossip and timers: it probes peers that have calls in flight, missed a probe or are slow, and publishes this node's state
//! to gossip. At the same interval, it sends waiting calls to peers with free slots. Outcomes of calls correct the table directly, without the router.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use catalog::snapshot::Publisher;
use cluster::{Members, PeerClient};
use protocol::NodeId;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

pub mod announce;
mod latency;
pub mod pick;
pub mod plan;
pub mod site;
pub(crate) mod site_reader;
pub mod slots;
pub mod table;
mod waiting_calls;

pub use announce::Announcer;
pub use table::{PeerRoute, RouteTable};

use crate::tasks::{AckGuard, Mailbox, MailboxDepth};
use table::Change;

/// How many other peers are probed as a baseline while one may be slow.
const COMPARED_PEERS: usize = 2;

/// The router's dependencies; each incarnation gets a copy.
#[derive(Debug, Clone)]
pub(crate) struct Args {
    pub(crate) probe_interval: Duration,
    pub(crate) gossip_interval: Duration,
    pub(crate) misses_max: u32,
    pub(crate) members: watch::Receiver<Arc<Members>>,
    pub(crate) client: Arc<dyn PeerClient>,
    pub(crate) announcer: Announcer,
    pub(crate) publisher: Publisher<RouteTable>,
    pub(crate) tracker: TaskTracker,
    pub(crate) depth: MailboxDepth,
}

#[derive(Debug)]
#[expect(
    dead_code,
    reason = "an AckGuard is dropped when the message was handled, never read"
)]
pub(crate) enum Message {
    MembersChanged(AckGuard),
    ProbeDue(AckGuard),
    PeerProbed(NodeId),
    AnnounceDue(AckGuard),
}

pub(crate) struct Router;

pub(crate) struct Incarnation {
    args: Args,
    mailbox: Mailbox<Message>,
    probing: HashSet<NodeId>,
    token: CancellationToken,
    _stops_tasks: DropGuard,
}

impl Actor for Router {
    type Msg = Message;
    type State = Incarnation;
    type Arguments = Args;

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        args: Args,
    ) -> Result<Incarnation, ActorProcessingErr> {
        let token = CancellationToken::new();
        let mailbox = Mailbox::new(myself, args.depth.clone());
        mailbox.every(
            &args.tracker,
            &token,
            args.probe_interval,
            Message::ProbeDue,
        );
        mailbox.every(
            &args.tracker,
            &token,
            args.gossip_interval,
            Message::AnnounceDue,
        );
        let router = mailbox.clone();
        let mut members = args.members.clone();
        members.mark_changed();
        args.tracker
            .spawn(token.clone().run_until_cancelled_owned(async move {
                while members.changed().await.is_ok() && router.send(Message::MembersChanged).await
                {
                }
            }));
        let guard = token.clone().drop_guard();
        Ok(Incarnation {
            args,
            mailbox,
            probing: HashSet::new(),
            token,
            _stops_tasks: guard,
        })
    }

    async fn handle(
        &self,
        _myself: ActorRef<Message>,
        message: Message,
        incarnation: &mut Incarnation,
    ) -> Result<(), ActorProcessingErr> {
        incarnation.args.depth.taken();
        match message {
            Message::MembersChanged(_) => incarnation.on_members(),
            Message::ProbeDue(_) => incarnation.probe(),
            Message::PeerProbed(id) => {
                incarnation.probing.remove(&id);
            }
            Message::AnnounceDue(_) => incarnation.announce(),
        }
        Ok(())
    }
}

fn log_peer_change(route: &PeerRoute, change: Change) {
    let peer = &route.peer;
    let name = &peer.name;
    let id = &peer.id;
    let address = &peer.address;
    match change {
        Change::Joined => tracing::info!(peer = %name, %id, %address, "peer joined"),
        Change::Restarted => tracing::info!(peer = %name, %id, %address, "peer restarted"),
        Change::Left => tracing::info!(peer = %name, "peer left"),
        Change::Lost => tracing::info!(peer = %name, "peer declared dead"),
    }
}

impl Incarnation {
    fn on_members(&self) {
        let members = Arc::clone(&self.args.members.borrow());
        let before = self.args.publisher.reader().get();
        let next = before.next(&members, self.args.misses_max, Instant::now());
        // A node that leaves stops hearing its peers, although they are still there.
        if !self.args.announcer.is_draining.load(Ordering::Acquire) {
            for (route, change) in next.changes(&before) {
                log_peer_change(&route, change);
            }
        }
        self.args.publisher.store(Arc::new(next));
    }

    fn announce(&self) {
        let announcer = &self.args.announcer;
        let routes = self.args.publisher.reader().get();
        waiting_calls::move_to_free_slots(&announcer.pools.load(), &routes);
        announcer.announce();
    }

    fn probe(&mut self) {
        let routes = self.args.publisher.reader().get();
        let needs_probe = |route: &&Arc<PeerRoute>| {
            let health = &route.health;
            health.in_flight() > 0
                || health.is_suspect()
                || health.latency.is_doubtful()
                || health.latency.is_slow()
        };
        let (mut probed, others): (Vec<_>, Vec<_>) = routes.peers.values().partition(needs_probe);
        if probed
            .iter()
            .any(|route| route.health.latency.is_doubtful())
        {
            probed.extend(others.into_iter().take(COMPARED_PEERS));
        }
        latency::compare(probed.iter().map(|route| &route.health.latency));
        for route in probed {
            if !self.probing.insert(route.peer.id.clone()) {
                continue;
            }
            let router = self.mailbox.clone();
            let client = Arc::clone(&self.args.client);
            let route = Arc::clone(route);
            let timeout = self.args.probe_interval;
            let task = async move {
                let begun = Instant::now();
                match client.probe(&route.peer, timeout).await {
                    Ok(()) => {
                        let took = begun.elapsed();
                        tracing::trace!(peer = %route.peer.name, ?took, "probe answered");
                        route.health.latency.add(took);
                        if route.health.is_silent() {
                            tracing::info!(peer = %route.peer.name, "peer reachable again");
                        }
                        route.health.note_answered();
                    }
                    Err(error) => {
                        let was_silent = route.health.is_silent();
                        route.health.note_missed();
                        if route.health.is_silent() && !was_silent {
                            tracing::warn!(peer = %route.peer.name, %error, "peer unreachable, sending it no calls");
                        }
                        // In a one-way partition, the peer's gossip still arrives, so it is never declared dead.
                        if route.health.is_unreachable() && route.health.in_flight() > 0 {
                            tracing::warn!(peer = %route.peer.name, "peer stays unreachable, calls in flight interrupted");
                            client.disconnect(&route.peer);
                        }
                    }
                }
                router.cast(Message::PeerProbed(route.peer.id.clone()));
            };
            self.args
                .tracker
                .spawn(self.token.clone().run_until_cancelled_owned(task));
        }
    }
}
