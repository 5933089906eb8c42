//! The scenarios: the backend of the queue, the injected fault, and the behaviour of the functions.

use super::subscriber::Behaviour;

/// One scenario.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// The name used in reports and on the command line.
    pub name: &'static str,
    /// The backend of the queue.
    pub backend: Backend,
    /// The fault, which is injected repeatedly.
    pub fault: Fault,
    /// The behaviour of the second subscriber; the first one accepts all events.
    pub behaviour: Behaviour,
}

/// The backends of the event queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// On the disk of each node.
    Embedded,
    /// In etcd.
    Etcd,
    /// In NATS.
    JetStream,
}

/// A fault that is injected into a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// None: only the functions fail.
    Nothing,
    /// One node after the other is killed with SIGKILL and restarted.
    KillOne,
    /// All nodes are killed at once and restarted.
    KillAll,
    /// A node is stopped for longer than the timeout of its session and leases, and resumed.
    Stop,
    /// The node that runs the long calls receives SIGTERM, and is restarted once it has exited.
    Drain,
    /// The store, which may contain the queue, is killed and restarted.
    KillStore,
    /// The NATS server that leads the queue's stream is killed or stopped, or another one is killed, or all three are.
    Replicas,
    /// Two nodes are partitioned from each other, or one node is partitioned from all peers and the store.
    Cut,
    /// The disks of the nodes are full; sometimes a node is killed meanwhile.
    FullDisk,
    /// The disk of one node is full, while functions have their first calls.
    OneFullDisk,
    /// A node's inbound packets from peers are dropped, while its outbound packets still arrive.
    OneWay,
    /// A node runs for a quarter of the time only.
    Slow,
    /// A node is disconnected and killed, and never comes back.
    LostMachine,
}

/// All scenarios, in the order of the report.
pub const ALL: &[Scenario] = &[
    scenario(
        "embedded-functions",
        Backend::Embedded,
        Fault::Nothing,
        Behaviour::Moody,
    ),
    scenario(
        "embedded-kill-one",
        Backend::Embedded,
        Fault::KillOne,
        Behaviour::Moody,
    ),
    scenario(
        "embedded-kill-all",
        Backend::Embedded,
        Fault::KillAll,
        Behaviour::Picky,
    ),
    scenario(
        "embedded-stop",
        Backend::Embedded,
        Fault::Stop,
        Behaviour::Picky,
    ),
    scenario(
        "embedded-drain",
        Backend::Embedded,
        Fault::Drain,
        Behaviour::Picky,
    ),
    scenario(
        "embedded-cut",
        Backend::Embedded,
        Fault::Cut,
        Behaviour::Picky,
    ),
    scenario(
        "embedded-kill-store",
        Backend::Embedded,
        Fault::KillStore,
        Behaviour::Picky,
    ),
    scenario(
        "embedded-full-disk",
        Backend::Embedded,
        Fault::FullDisk,
        Behaviour::Picky,
    ),
    scenario(
        "embedded-one-way",
        Backend::Embedded,
        Fault::OneWay,
        Behaviour::Picky,
    ),
    scenario(
        "embedded-slow",
        Backend::Embedded,
        Fault::Slow,
        Behaviour::Picky,
    ),
    scenario(
        "etcd-functions",
        Backend::Etcd,
        Fault::Nothing,
        Behaviour::Moody,
    ),
    scenario(
        "etcd-kill-one",
        Backend::Etcd,
        Fault::KillOne,
        Behaviour::Moody,
    ),
    scenario(
        "etcd-kill-all",
        Backend::Etcd,
        Fault::KillAll,
        Behaviour::Picky,
    ),
    scenario("etcd-stop", Backend::Etcd, Fault::Stop, Behaviour::Picky),
    scenario("etcd-drain", Backend::Etcd, Fault::Drain, Behaviour::Picky),
    scenario("etcd-cut", Backend::Etcd, Fault::Cut, Behaviour::Picky),
    scenario(
        "etcd-kill-store",
        Backend::Etcd,
        Fault::KillStore,
        Behaviour::Picky,
    ),
    scenario(
        "etcd-full-disk",
        Backend::Etcd,
        Fault::OneFullDisk,
        Behaviour::Picky,
    ),
    scenario(
        "etcd-one-way",
        Backend::Etcd,
        Fault::OneWay,
        Behaviour::Picky,
    ),
    scenario("etcd-slow", Backend::Etcd, Fault::Slow, Behaviour::Picky),
    scenario(
        "etcd-lost-machine",
        Backend::Etcd,
        Fault::LostMachine,
        Behaviour::Picky,
    ),
    scenario(
        "jetstream-functions",
        Backend::JetStream,
        Fault::Nothing,
        Behaviour::Moody,
    ),
    scenario(
        "jetstream-kill-one",
        Backend::JetStream,
        Fault::KillOne,
        Behaviour::Moody,
    ),
    scenario(
        "jetstream-kill-all",
        Backend::JetStream,
        Fault::KillAll,
        Behaviour::Picky,
    ),
    scenario(
        "jetstream-stop",
        Backend::JetStream,
        Fault::Stop,
        Behaviour::Picky,
    ),
    scenario(
        "jetstream-drain",
        Backend::JetStream,
        Fault::Drain,
        Behaviour::Picky,
    ),
    scenario(
        "jetstream-cut",
        Backend::JetStream,
        Fault::Cut,
        Behaviour::Picky,
    ),
    scenario(
        "jetstream-kill-store",
        Backend::JetStream,
        Fault::KillStore,
        Behaviour::Picky,
    ),
    scenario(
        "jetstream-replicas",
        Backend::JetStream,
        Fault::Replicas,
        Behaviour::Picky,
    ),
    scenario(
        "jetstream-lost-machine",
        Backend::JetStream,
        Fault::LostMachine,
        Behaviour::Picky,
    ),
];

/// Finds a scenario by its name.
pub fn named(name: &str) -> Option<Scenario> {
    ALL.iter().find(|scenario| scenario.name == name).copied()
}

const fn scenario(
    name: &'static str,
    backend: Backend,
    fault: Fault,
    behaviour: Behaviour,
) -> Scenario {
    Scenario {
        name,
        backend,
        fault,
        behaviour,
    }
}

impl Fault {
    /// Whether it strikes one node for so long that the others must route around it.
    pub(super) fn is_lasting(self) -> bool {
        matches!(
            self,
            Self::OneFullDisk | Self::OneWay | Self::Slow | Self::LostMachine
        )
    }

    /// A few words for the report.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Nothing => "a function fails and hangs",
            Self::KillOne => "a node is killed",
            Self::KillAll => "all nodes are killed",
            Self::Stop => "a node is paused",
            Self::Drain => "a node drains",
            Self::KillStore => "the store is killed",
            Self::Replicas => "NATS servers fail",
            Self::Cut => "links are cut",
            Self::FullDisk => "all disks are full",
            Self::OneFullDisk => "one disk is full",
            Self::OneWay => "one-way partition",
            Self::Slow => "a node is slow",
            Self::LostMachine => "a machine is lost permanently",
        }
    }
}

impl Backend {
    /// The value of the setting.
    pub(super) fn setting(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::Etcd => "etcd",
            Self::JetStream => "jetstream",
        }
    }
}
