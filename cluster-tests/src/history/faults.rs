//! Injects the faults of a scenario, round after round, while events are emitted.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::callers::Callers;
use super::jobs::SLOTS;
use super::scenario::{Backend, Fault};
use super::writers::Writers;
use super::{Cause, Injection, Ledger, Line, millis, now_ms};
use crate::chaos::Rng;
use crate::disk::Disk;
use crate::heavy_load::{self, HeavyLoad, STOP_TIMEOUT};
use crate::namespace::Network;
use crate::nats::Nats;
use crate::node::Node;
use crate::record::Record;
use crate::sandbox::Sandbox;
use crate::wait::{outage, until};

/// The session timeout of the queues in a scenario.
pub(super) const SESSION: Duration = Duration::from_secs(2);

/// How long a started node may take to be ready on a busy machine.
const READY: Duration = Duration::from_mins(1);

/// How long a call that a node sent before its kill may take to reach the function.
const ON_ITS_WAY: Duration = Duration::from_secs(1);

/// The number of streams of a queue in NATS.
const STREAMS: usize = 3;

/// How long NATS may take to elect another leader; longer than the timeout of queue operations.
const LED_AGAIN: Duration = Duration::from_secs(8);

/// How long after the repair of a fault calls may still fail.
const REPAIRED: Duration = Duration::from_secs(5);

/// How long calls may fail after a node fell silent: until probes or gossip have noticed that on both sides.
const NOTICED: Duration = Duration::from_secs(8);

/// The length of a lasting fault. It exceeds the time limit of the callers, so that it cannot release a call that hangs.
const LASTING: Duration = Duration::from_secs(12);

/// The pauses of a slow node, each shorter than the time limit of a probe, and its runs between them.
const SLOW_PAUSE: Duration = Duration::from_millis(150);
const SLOW_RUN: Duration = Duration::from_millis(50);

/// The functions that get their first call while a disk is full. Nearly always, its node is the home of some.
const COLD_FUNCTIONS: usize = 9;

/// The system into which faults are injected.
#[derive(Debug)]
pub(super) struct FaultInjector {
    pub(super) sandbox: Sandbox,
    /// The backend of the queue.
    pub(super) backend: Backend,
    /// The network, if the scenario cuts links.
    pub(super) network: Option<Network>,
    /// The disks of the nodes, if the scenario fills them.
    pub(super) disks: Vec<Disk>,
    pub(super) ledger: Arc<Ledger>,
    /// The clients that call functions, if the scenario has them.
    pub(super) callers: Option<Callers>,
    /// The long calls and bursts, if the scenario has callers or drains.
    pub(super) heavy_load: Option<HeavyLoad>,
}

impl FaultInjector {
    /// Injects a fault in several rounds, each in the middle of its share of the events, so that there is traffic.
    /// Returns the rounds that can explain a failure or a wait of the heavy load.
    ///
    /// # Panics
    /// When a node or a store does not recover.
    pub(super) async fn hurt(
        &mut self,
        fault: Fault,
        rounds: usize,
        writers: &Writers,
        rng: &mut Rng,
    ) -> Vec<heavy_load::Fault> {
        if fault == Fault::Drain {
            // There are fewer rounds, because each lasts for a slow start and a long call.
            Box::pin(self.drain(rounds.div_ceil(2), writers)).await;
            return Vec::new();
        }
        let mut faults = Vec::new();
        let rounds = match fault {
            Fault::LostMachine => 1,
            _ if fault.is_lasting() => rounds.min(2),
            _ => rounds,
        };
        for round in 0..rounds {
            writers.begin(round, rounds).await;
            let nodes = self.sandbox.nodes();
            let place = match &self.callers {
                Some(callers) if fault.is_lasting() => callers.busiest(),
                _ => rng.below(nodes.len()),
            };
            let from_ms = now_ms();
            Box::pin(self.round(fault, round, place, rng)).await;
            if fault != Fault::Nothing {
                let injection = injection(fault, from_ms, &nodes[place]);
                if injection.excused_until_ms > 0 {
                    faults.push(heavy_load::Fault {
                        span: from_ms..injection.excused_until_ms,
                        nodes: affected_nodes(fault, round, place, &nodes),
                        may_fail_calls: true,
                    });
                }
                self.ledger.note(&Line::Fault(injection));
            }
            if matches!(fault, Fault::OneWay | Fault::LostMachine) {
                Box::pin(self.sandbox.wait_settled()).await;
            }
            if let Some(callers) = &self.callers {
                callers.wait_recovered().await;
            }
            if let Some(load) = &self.heavy_load {
                // Otherwise the next round would find no running long calls.
                load.wait_warm().await;
            }
        }
        faults
    }

    /// Restarts the node that runs the long calls. Notes no trouble in the record, since a drain explains no repeated delivery.
    async fn drain(&self, rounds: usize, writers: &Writers) {
        let load = self.heavy_load.as_ref().expect("a drain has long calls");
        for round in 0..rounds {
            let name = load.wait_warm().await;
            let node = self
                .sandbox
                .named(&name.expect("the slow function is warm"));
            writers.begin(2 * round, 2 * rounds).await;
            let from_ms = now_ms();
            node.term();
            // The handover outlasts a share of the events, so half of the share waits until the listeners are about to close.
            until("the node is no longer ready", STOP_TIMEOUT, || async {
                !node.is_ready().await
            })
            .await;
            writers.begin(2 * round + 1, 2 * rounds).await;
            let status = node.exited(STOP_TIMEOUT).await;
            assert!(status.success(), "{} did not drain: {status}", node.name());
            node.restart();
            node.wait_ready(READY).await;
            let injection = injection(Fault::Drain, from_ms, &node);
            self.ledger.note(&Line::Fault(injection));
            self.sandbox.wait_settled().await;
        }
    }

    /// Injects a fault once, alternating between its variants. `place` is the node that it strikes, if it strikes one.
    async fn round(&mut self, fault: Fault, round: usize, place: usize, rng: &mut Rng) {
        let is_even = round.is_multiple_of(2);
        let nodes = self.sandbox.nodes();
        let affected = match fault {
            // A drain lets running jobs finish.
            Fault::Nothing | Fault::Drain | Fault::Slow | Fault::OneFullDisk => 0,
            Fault::KillOne | Fault::Stop | Fault::LostMachine => 1,
            // A cut between two nodes has two ends.
            Fault::Cut => 1 + usize::from(is_even),
            Fault::KillAll
            | Fault::KillStore
            | Fault::Replicas
            | Fault::FullDisk
            | Fault::OneWay => nodes.len(),
        };
        self.ledger
            .note(&Line::Slots(affected * usize::from(SLOTS)));
        match fault {
            Fault::Nothing | Fault::Drain => {}
            Fault::KillOne => self.kill(std::slice::from_ref(&nodes[place]), rng).await,
            Fault::KillAll => self.kill(&nodes, rng).await,
            Fault::Stop => self.stop(&nodes[place], rng).await,
            Fault::KillStore => self.kill_store(rng).await,
            Fault::Replicas => self.hurt_replicas(round, rng).await,
            Fault::Cut => self.cut(place, is_even, rng).await,
            Fault::FullDisk => self.fill(&nodes[place], is_even, rng).await,
            Fault::OneFullDisk => self.fill_one(place, round).await,
            Fault::OneWay => self.cut_one_way(place).await,
            Fault::Slow => slow_down(&nodes[place]).await,
            Fault::LostMachine => self.lose(place).await,
        }
    }

    async fn kill(&self, nodes: &[Node], rng: &mut Rng) {
        let from_ms = now_ms();
        nodes.iter().for_each(Node::kill9);
        self.note(from_ms, now_ms(), ON_ITS_WAY, Cause::Killed);
        let least = Duration::from_millis(100);
        outage(rng.between(least, Duration::from_secs(2))).await;
        nodes.iter().for_each(Node::restart);
        join_all(nodes.iter().map(|node| node.wait_ready(READY))).await;
    }

    async fn stop(&self, node: &Node, rng: &mut Rng) {
        let from_ms = now_ms();
        node.stop();
        outage(rng.between(SESSION + Duration::from_secs(1), SESSION * 2)).await;
        node.cont();
        // Deliveries that it had begun may end after other nodes have taken them over.
        self.note(from_ms, now_ms(), SESSION, Cause::Stopped);
        node.wait_ready(READY).await;
    }

    /// The outage may be shorter or longer than a session.
    async fn kill_store(&mut self, rng: &mut Rng) {
        let from_ms = now_ms();
        let length = rng.between(Duration::from_millis(100), SESSION * 2);
        match self.backend {
            Backend::JetStream => {
                self.sandbox.nats_mut().kill9();
                outage(length).await;
                self.sandbox.nats_mut().restart().await;
            }
            Backend::Embedded | Backend::Etcd => {
                self.sandbox.etcd().kill9();
                outage(length).await;
                self.sandbox.etcd_mut().restart().await;
            }
        }
        self.note(from_ms, now_ms(), SESSION * 2, Cause::Store);
    }

    /// In turn: kills the leader of the queue's stream, stops it, kills a follower, or kills all three NATS servers.
    async fn hurt_replicas(&mut self, round: usize, rng: &mut Rng) {
        let trio = self.sandbox.trio_mut();
        trio.wait_current(STREAMS).await;
        let leader = trio.leader("-held").await;
        let follower = (leader + 1 + rng.below(2)) % trio.servers().len();
        let length = rng.between(LED_AGAIN / 2, LED_AGAIN);
        let from_ms = now_ms();
        let servers = trio.servers_mut();
        let killed = match round % 4 {
            0 => &mut servers[leader..=leader],
            1 => {
                servers[leader].stop();
                outage(length).await;
                servers[leader].cont();
                &mut []
            }
            2 => &mut servers[follower..=follower],
            _ => servers,
        };
        killed.iter().for_each(Nats::kill9);
        outage(if killed.is_empty() {
            Duration::ZERO
        } else {
            length
        })
        .await;
        join_all(killed.iter_mut().map(Nats::restart)).await;
        trio.wait_current(STREAMS).await;
        self.note(from_ms, now_ms(), SESSION * 2, Cause::Store);
    }

    /// Cuts the link to one other node, or those to all other nodes and the store.
    async fn cut(&self, place: usize, is_between: bool, rng: &mut Rng) {
        let network = self.network();
        let count = self.sandbox.nodes().len();
        let one = place_of(place);
        let other = place_of((place + 1) % count);
        let from_ms = now_ms();
        if is_between {
            network.cut_between(one, other);
        } else {
            network.cut(one);
        }
        outage(rng.between(Duration::from_millis(500), SESSION * 2)).await;
        if is_between {
            network.heal_between(one, other);
        } else {
            network.heal(one);
        }
        self.note(from_ms, now_ms(), SESSION * 2, Cause::Cut);
    }

    async fn cut_one_way(&self, place: usize) {
        let address = self.sandbox.node(place).peer_address();
        let address: SocketAddr = address.parse().expect("a node has an IP address");
        let from_ms = now_ms();
        self.network().cut_inbound(place_of(place), address.port());
        outage(LASTING).await;
        self.network().heal_inbound(place_of(place), address.port());
        self.note(from_ms, now_ms(), SESSION * 2, Cause::Cut);
    }

    /// Cuts the link before the kill, since a lost machine does not close its connections.
    async fn lose(&self, place: usize) {
        let from_ms = now_ms();
        self.network().cut(place_of(place));
        self.sandbox.node(place).kill9();
        self.note(from_ms, now_ms(), ON_ITS_WAY, Cause::Killed);
        outage(LASTING).await;
    }

    /// Fills one disk, and makes the first calls of new functions through each node in turn.
    async fn fill_one(&self, place: usize, round: usize) {
        let callers = self.callers.as_ref().expect("this scene has callers");
        let id = |number: usize| format!("cold-{round}-{number}");
        for number in 0..COLD_FUNCTIONS {
            let record = Record::container(&id(number), "sleep");
            self.sandbox.register(&record).await;
        }
        self.disks[place].fill();
        let end = Instant::now() + LASTING;
        for number in 0..COLD_FUNCTIONS {
            callers.call(number, &id(number)).await;
        }
        outage(end.saturating_duration_since(Instant::now())).await;
        self.disks[place].free();
    }

    /// Fills all disks, and may kill this node before they have free space again.
    async fn fill(&self, node: &Node, is_killed: bool, rng: &mut Rng) {
        let from_ms = now_ms();
        self.disks.iter().for_each(Disk::fill);
        let least = Duration::from_millis(500);
        outage(rng.between(least, Duration::from_secs(3))).await;
        if is_killed {
            node.kill9();
        }
        self.disks.iter().for_each(Disk::free);
        if is_killed {
            node.restart();
        }
        self.note(from_ms, now_ms(), ON_ITS_WAY, Cause::Disk);
        node.wait_ready(READY).await;
    }

    fn network(&self) -> &Network {
        self.network.as_ref().expect("this scene has a network")
    }

    fn note(&self, from_ms: u64, until_ms: u64, after: Duration, cause: Cause) {
        self.ledger.note(&Line::Trouble {
            from_ms,
            until_ms: until_ms + millis(after),
            cause,
        });
    }
}

/// Describes a round that has just ended, with the period in which calls may fail.
fn injection(fault: Fault, from_ms: u64, node: &Node) -> Injection {
    let ended_ms = now_ms();
    let excused_until_ms = match fault {
        // Calls need no store, a drain lets them finish, and a start that a node cannot make is tried on another.
        Fault::Nothing | Fault::KillStore | Fault::Replicas | Fault::Drain | Fault::OneFullDisk => {
            0
        }
        Fault::OneWay | Fault::LostMachine => from_ms + millis(NOTICED),
        Fault::KillOne
        | Fault::KillAll
        | Fault::Stop
        | Fault::Cut
        | Fault::FullDisk
        | Fault::Slow => ended_ms + millis(REPAIRED),
    };
    Injection {
        from_ms,
        until_ms: if fault == Fault::LostMachine {
            u64::MAX
        } else {
            ended_ms
        },
        excused_until_ms,
        slow_node: (fault == Fault::Slow).then(|| node.name().to_owned()),
    }
}

/// The names of the nodes whose calls a round may fail.
fn affected_nodes(fault: Fault, round: usize, place: usize, nodes: &[Node]) -> Vec<String> {
    let count = match fault {
        Fault::KillAll | Fault::FullDisk => nodes.len(),
        Fault::Cut if round.is_multiple_of(2) => 2,
        _ => 1,
    };
    let affected = nodes.iter().cycle().skip(place).take(count);
    affected.map(|node| node.name().to_owned()).collect()
}

fn place_of(node: usize) -> u8 {
    u8::try_from(node).expect("there are few nodes")
}

/// Pauses a node again and again, as a quota of processor time does. That explains no repeated delivery, unless it loses its session.
async fn slow_down(node: &Node) {
    let end = Instant::now() + LASTING;
    while Instant::now() < end {
        node.stop();
        outage(SLOW_PAUSE).await;
        node.cont();
        outage(SLOW_RUN).await;
    }
}
