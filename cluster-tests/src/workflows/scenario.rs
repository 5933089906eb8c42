//! Runs workflows on three nodes and three etcd members, while nodes and the etcd leader are killed, paused and
//! partitioned.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::{Clients, Findings};
use crate::chaos::Rng;
use crate::namespace::Network;
use crate::ports::Ports;
use crate::{Builder, Etcd, NodeOptions, Sandbox, eventually, outage};

/// The workflows of a full run.
pub const WORKFLOWS: usize = 2_000;

/// The nodes take the first places of the network, and the members of etcd the next ones.
const NODES: u8 = 3;

/// The pause between two starts. A full run then lasts for about three rounds of all faults.
const PACE: Duration = Duration::from_millis(100);

/// How long a workflow may take while faults go on.
const ENDED: Duration = Duration::from_mins(10);

/// How long a node or etcd may take to recover on a busy machine.
const RECOVERED: Duration = Duration::from_mins(1);

/// The timeout of sessions and leases. Each fault lasts longer, so that other nodes take over.
const SESSION: Duration = Duration::from_secs(3);

/// The faults, which are injected in turn.
const FAULTS: [(Fault, &str); 6] = [
    (Fault::KillNode, "a node is killed"),
    (Fault::PauseLeader, "etcd's leader is paused"),
    (Fault::CutNode, "a node is cut off"),
    (Fault::KillLeader, "etcd's leader is killed"),
    (Fault::PauseNode, "a node is paused"),
    (Fault::CutLeader, "etcd's leader is cut off"),
];

#[derive(Debug, Clone, Copy)]
enum Fault {
    KillNode,
    PauseNode,
    CutNode,
    KillLeader,
    PauseLeader,
    CutLeader,
}

/// The outcome of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The number of faults by kind.
    pub faults: BTreeMap<&'static str, usize>,
    /// The results of checking the record.
    pub findings: Findings,
    /// The duration of the run.
    pub took: Duration,
    /// The directory with the record and the nodes' logs, if a guarantee was violated.
    pub kept: Option<PathBuf>,
}

/// The fields are dropped in this order.
struct Cluster {
    sandbox: Sandbox,
    etcd: [Etcd; 3],
    network: Network,
    /// Reserves the number of the network.
    _ports: Ports,
}

/// Runs `count` workflows of the function `program`. The seed determines the targets and durations of faults. Requires
/// root.
///
/// # Panics
/// If the cluster does not start or recover, or permanently rejects a client's request.
pub async fn run(program: &str, count: usize, seed: u64) -> Outcome {
    let begun = Instant::now();
    let mut cluster = Box::pin(Cluster::start()).await;
    let clients = Clients::register(&cluster.sandbox, program).await;
    let mut rng = Rng::new(seed);
    let mut faults = BTreeMap::new();
    let is_done = AtomicBool::new(false);
    let work = async {
        clients.run(count, PACE, ENDED).await;
        is_done.store(true, Ordering::Relaxed);
    };
    let inject = async {
        for (fault, description) in FAULTS.into_iter().cycle() {
            outage(rng.between(SESSION, SESSION * 2)).await;
            if is_done.load(Ordering::Relaxed) {
                break;
            }
            let isolates = matches!(fault, Fault::PauseNode | Fault::CutNode);
            if isolates {
                clients.note("isolated - - -");
            }
            Box::pin(cluster.inject(fault, &mut rng)).await;
            if isolates {
                clients.note("returned - - -");
            }
            *faults.entry(description).or_default() += 1;
        }
    };
    tokio::join!(work, inject);
    let findings = clients.evaluate();
    let kept = (!findings.broken.is_empty()).then(|| {
        cluster.sandbox.preserve_logs();
        cluster.sandbox.dir().to_owned()
    });
    Outcome {
        faults,
        findings,
        took: begun.elapsed(),
        kept,
    }
}

/// Configures a sandbox whose nodes take over the work of a silent one after a few seconds.
pub fn with_quick_takeover() -> Builder {
    let session = format!("{}s", SESSION.as_secs());
    Sandbox::builder()
        .env("HEARTH_QUEUE__SESSION_TIMEOUT", &session)
        .env("HEARTH_QUEUE__LEASE_TIMEOUT", &session)
        .env("HEARTH_QUEUE__RETRY_BACKOFF_MAX", "2s")
}

impl Cluster {
    async fn start() -> Self {
        let ports = Ports::reserve();
        let network = Network::create(ports.number(), NODES + 3);
        let places = [0, 1, 2].map(|member| network.place(NODES + member));
        let etcd = Etcd::trio_in(places.map(|place| (place.namespace, place.peer_address))).await;
        // `embedded` only keeps the sandbox from starting an etcd of its own.
        let mut builder = with_quick_takeover().embedded().auth_required();
        for place in 0..NODES {
            builder = builder.node(NodeOptions {
                place: Some(network.place(place)),
                store_url: Some(etcd.each_ref().map(Etcd::url).join(",")),
                ..NodeOptions::default()
            });
        }
        Self {
            sandbox: builder.start().await,
            etcd,
            network,
            _ports: ports,
        }
    }

    /// Injects a fault, repairs it, and waits until the nodes are ready.
    async fn inject(&mut self, fault: Fault, rng: &mut Rng) {
        let length = rng.between(SESSION + Duration::from_secs(1), SESSION * 3);
        let place = u8::try_from(rng.below(NODES.into())).expect("there are few nodes");
        let node = self.sandbox.node(place.into());
        let leader = self.leader().await;
        let member = &mut self.etcd[usize::from(leader)];
        match fault {
            Fault::KillNode => {
                node.kill9();
                outage(length).await;
                node.restart();
            }
            // Its instances go on, and their checkpoints arrive when it continues.
            Fault::PauseNode => {
                node.stop();
                outage(length).await;
                node.cont();
            }
            Fault::CutNode => self.cut(place, length).await,
            Fault::KillLeader => {
                member.kill9();
                outage(length).await;
                member.restart().await;
            }
            Fault::PauseLeader => {
                member.stop();
                outage(length).await;
                member.cont();
            }
            Fault::CutLeader => self.cut(NODES + leader, length).await,
        }
        for node in self.sandbox.nodes() {
            node.wait_ready(RECOVERED).await;
        }
    }

    async fn cut(&self, place: u8, length: Duration) {
        self.network.cut(place);
        outage(length).await;
        self.network.heal(place);
    }

    /// Waits until exactly one member takes itself for the leader.
    async fn leader(&self) -> u8 {
        eventually("etcd has one leader", RECOVERED, || async {
            let mut leaders = Vec::new();
            for (place, member) in (0_u8..3).zip(&self.etcd) {
                if member.is_leader().await {
                    leaders.push(place);
                }
            }
            match leaders[..] {
                [leader] => Ok(leader),
                _ => Err(format!("{leaders:?}")),
            }
        })
        .await
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<35} {}", "seconds", self.took.as_secs())?;
        for (fault, count) in &self.faults {
            writeln!(f, "{fault:<35} {count}")?;
        }
        write!(f, "{}", self.findings)?;
        match &self.kept {
            Some(dir) => writeln!(f, "the record and all logs are kept in {}", dir.display()),
            None => Ok(()),
        }
    }
}
