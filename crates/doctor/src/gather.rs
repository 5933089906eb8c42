//! Gathers the facts of a node. Its traffic does not grow with the cluster: it probes a few peers, and a few nodes ask etcd.
//! Only the first node may ask all others, whether they listen for domains.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use actors::Control;
use actors::view::Readiness;
use background::Emitter;
use background::executions::Capacity;
use catalog::Registry;
use cluster::{Member, Members};
use futures_util::future::{join, join_all};
use peer_requests::Peers;
use protocol::{FunctionId, NodeId, Space};
use queue::backend::Backlog;
use serde::{Deserialize, Serialize};
use store::etcd::MemberHealth;
use support::clock::{self, local_ms, now_ms};
use support::maintenance::{self, FailingTask};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use crate::doctor::{Doctor, INTERVAL, PROBE_TIMEOUT};
use crate::facts::{
    Backup, DeadPeer, Etcd, Facts, LivePeer, Reachability, WorkflowQuota, manages_etcd,
};
use crate::machine;
use crate::requests::Probe;

/// The limit on each kind of probe: live peers, dead peers and seeds. In a cluster of up to nine nodes, each node
/// probes all others.
const PROBED_MAX: usize = 8;
/// The maximum number of nodes that check etcd's members and the backup status.
const STORE_CHECKERS_MAX: usize = PROBED_MAX + 1;
/// The remaining nodes consider etcd unreachable once their watch has been silent for this long.
const STALENESS_MAX: Duration = Duration::from_secs(15);
const BACKUP_STATUS_KEY: &str = "backups/status";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeResponse {
    now_ms: Option<u64>,
    join_port: Option<u16>,
    etcd_ports: Vec<u16>,
    lacks_domain_listener: bool,
    settings: BTreeMap<String, String>,
}

/// A node that belongs to the cluster, whether gossip knows it or not.
struct ListedNode {
    name: String,
    /// `HOST:PORT`
    address: String,
    has_drained: bool,
}

impl Doctor {
    pub(crate) fn answer_probe(&self) -> ProbeResponse {
        let settings = &self.args.settings;
        let machine = &settings.machine;
        ProbeResponse {
            now_ms: Some(local_ms()),
            join_port: machine.managed.then_some(machine.port),
            etcd_ports: if manages_etcd(settings) {
                vec![machine.etcd_client_port, machine.etcd_peer_port]
            } else {
                Vec::new()
            },
            lacks_domain_listener: self.lacks_domain_listener(),
            settings: settings.agreed_values(),
        }
    }

    fn lacks_domain_listener(&self) -> bool {
        let listen = &self.args.settings.listen;
        listen.http.is_none() && listen.https.is_none()
    }

    pub(crate) async fn gather(
        &self,
        control: &Control,
        emitter: &Emitter,
        backlogs: Vec<Backlog>,
    ) -> Facts<'_> {
        let readiness = control.view.readiness();
        let args = &self.args;
        let members: Arc<Members> = Arc::clone(&args.members.borrow());
        let (later, earlier) = split_live(&members, &args.node_id);
        let checks_store = earlier.len() < STORE_CHECKERS_MAX;
        let is_first = earlier.is_empty();
        let live = [later, earlier].concat();
        let unprobed = unprobed_to_ask(&live, is_first && self.lacks_domain_listener());
        let mut peers = Vec::new();
        let mut dead = Vec::new();
        for &member in live.iter().take(PROBED_MAX) {
            // A draining node closes its ports before it leaves gossip.
            if !member.state.is_draining {
                peers.push(probe_live(member, &control.peers));
            }
        }
        let listed = self.listed_nodes();
        let is_listed = |name: &str| {
            let listed = listed.as_ref();
            listed.is_none_or(|nodes| nodes.iter().any(|node| node.name == name))
        };
        for member in members.values() {
            if !member.is_alive && !self.is_replaced(member, &live) && is_listed(&member.state.name)
            {
                let is_probed = dead.len() < PROBED_MAX;
                dead.push(probe_dead(member, is_probed));
            }
        }
        let listed_count = listed.as_ref().map(Vec::len);
        let has_dead = !dead.is_empty() || listed_count.is_some_and(|count| count > live.len() + 1);
        let version = args.member_list.status();
        let mut listed = listed.unwrap_or_default();
        if let Some(version) = &version {
            listed.retain(|node| !version.shut_out.contains(&node.name));
        }
        let unheard = self.nodes_unknown_to_gossip(&members, listed);
        let (
            (peers, further),
            mut dead,
            (unheard, mut drained_dead),
            seeds,
            (disk, certificates),
            etcd,
            backup,
            executions,
        ) = tokio::join!(
            join(join_all(peers), ask_each(unprobed, &control.peers)),
            join_all(dead),
            join(unheard, Box::pin(self.drained_nodes(has_dead))),
            self.probe_seeds(members.is_empty()),
            machine::read(Arc::clone(&args.settings)),
            Box::pin(self.query_etcd(checks_store)),
            self.read_backup(checks_store && !args.is_drill),
            Box::pin(read_capacity(emitter, checks_store)),
        );
        dead.extend(unheard);
        drained_dead.retain(|name| dead.iter().any(|peer| peer.name == *name));
        let mut hosts: BTreeSet<IpAddr> = BTreeSet::from([args.address.ip()]);
        hosts.extend(members.values().map(|member| member.peer.address.ip()));
        let failing_tasks = self.failing_tasks(&etcd);
        let mut entries = control.view.cluster().nodes.into_iter();
        let own_entry = entries.find(|node| node.id == args.node_id.to_string());
        let firewall_failure = args.firewall_failures.borrow().values().next().cloned();
        let drained = live.iter().filter(|member| member.state.drain.is_some());
        let mut drained: Vec<String> = drained.map(|member| member.state.name.clone()).collect();
        if matches!(readiness, Readiness::Drained) {
            drained.push(args.settings.node.name.clone());
        }
        let has_working_node = matches!(readiness, Readiness::Ready | Readiness::Loading)
            || live
                .iter()
                .any(|member| member.state.drain.is_none() && !member.state.is_draining);
        let probed = peers.iter().map(|peer| peer.lacks_domain_listener);
        let lacks_domain_listener =
            self.lacks_domain_listener() && all_lack_listener(live.len(), probed.chain(further));
        Facts {
            settings: &args.settings,
            now_ms: now_ms(),
            clock_jump_ms: clock::is_known()
                .then(clock::retention_lag_ms)
                .unwrap_or_default(),
            version,
            machines: match listed_count {
                Some(count) if args.machines.is_some() => count,
                _ => hosts.len(),
            },
            peers,
            dead,
            drained,
            drained_dead,
            has_working_node,
            is_drill: args.is_drill,
            seeds,
            containers: None,
            firewall_failure,
            user_namespaces: args.user_namespaces.clone(),
            ineffective_capabilities: ineffective_capabilities(&control.registry.get()),
            disk,
            cpu_pressure: self.load.lock().cpu_pressure(),
            machine_memory: machine::memory(),
            permanent_memory_mb: control.availability.permanent_memory_mb(),
            certificates,
            domain_certificates: args.certificates.statuses(None),
            closed_records: control.registry.get().closed_records(),
            lacks_domain_listener,
            etcd,
            lacks_secret: args.vault.lacks_secret(),
            backup,
            executions,
            workflow_quota: workflow_quota(emitter),
            lacking_archives: emitter
                .workflows()
                .map(|workflows| workflows.lacking_archives())
                .unwrap_or_default(),
            queue_overflow: emitter.queue().recent_overflow(),
            queue_stats: emitter.queue().stats(),
            largest_backlog: backlogs.into_iter().max_by_key(|backlog| backlog.waiting),
            fullest_dead_letter_share: emitter.queue().fullest_dead_letter_share(),
            groups: Vec::new(),
            paused_functions: emitter.paused_functions(),
            failing_tasks,
            damaged_keys: store::damaged_keys(),
            delivery_problem: own_entry.and_then(|node| node.delivery_problem),
        }
    }

    /// The names of the drained nodes. Gossip forgets a node that stays down, so ask the store if one may be missing.
    pub(crate) async fn drained_nodes(&self, asks_store: bool) -> BTreeSet<String> {
        let control = &self.args.control;
        if asks_store
            && let Ok(Ok(marks)) = timeout(PROBE_TIMEOUT, control.catalog.drains().marks()).await
        {
            return marks.names;
        }
        let members = self.args.members.borrow();
        let drained = members
            .values()
            .filter(|member| member.state.drain.is_some());
        let names = drained.map(|member| member.state.name.clone());
        let is_drained = matches!(control.view.readiness(), Readiness::Drained);
        names
            .chain(is_drained.then(|| self.args.settings.node.name.clone()))
            .collect()
    }

    /// The machines of a managed cluster, or else the stored members; `None` if there is no list.
    fn listed_nodes(&self) -> Option<Vec<ListedNode>> {
        if let Some(machines) = &self.args.machines {
            let listed = machines
                .peers()
                .into_iter()
                .map(|(name, address)| ListedNode {
                    name,
                    address,
                    has_drained: false,
                });
            return Some(listed.collect());
        }
        let members = self.args.member_list.members()?.into_iter();
        let listed = members.map(|member| ListedNode {
            name: member.name,
            address: member.address.to_string(),
            has_drained: member.stopped_at_ms.is_some(),
        });
        Some(listed.collect())
    }

    /// The listed nodes that gossip has forgotten, or has never heard of.
    async fn nodes_unknown_to_gossip(
        &self,
        members: &Members,
        mut listed: Vec<ListedNode>,
    ) -> Vec<DeadPeer> {
        listed.retain(|node| {
            node.name != self.args.settings.node.name
                && !members
                    .values()
                    .any(|member| member.state.name == node.name)
        });
        // Nodes that were stopped must not crowd out those that died.
        listed.sort_by_key(|node| node.has_drained);
        let mut probes = Vec::new();
        for node in listed.into_iter().take(PROBED_MAX) {
            probes.push(async move {
                let (address, reach) = self.probe_seed(&node.address).await?;
                Some(DeadPeer {
                    name: node.name,
                    address,
                    has_drained: node.has_drained,
                    accepts_tcp: reach == Reachability::Open,
                })
            });
        }
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Whether a live node has taken the name or the address of a dead one.
    fn is_replaced(&self, dead: &Member, live: &[&Member]) -> bool {
        let takes_place = |name: &str, address: SocketAddr| {
            dead.state.name == name || dead.peer.address == address
        };
        let mut live = live.iter();
        takes_place(&self.args.settings.node.name, self.args.address)
            || live.any(|member| takes_place(&member.state.name, member.peer.address))
    }

    async fn probe_seeds(&self, is_alone: bool) -> Vec<(SocketAddr, Reachability)> {
        if !is_alone {
            return Vec::new();
        }
        let seeds = self.args.settings.cluster.seeds.iter().take(PROBED_MAX);
        let mut probes = Vec::new();
        for seed in seeds {
            probes.push(self.probe_seed(seed));
        }
        let probed = join_all(probes).await;
        probed.into_iter().flatten().collect()
    }

    /// `None` if the seed is this node, or has no address.
    async fn probe_seed(&self, seed: &str) -> Option<(SocketAddr, Reachability)> {
        let lookup = timeout(PROBE_TIMEOUT, lookup_host(seed));
        let addresses: Vec<SocketAddr> = lookup.await.ok()?.ok()?.collect();
        let own = self.args.address;
        let listen = self.args.settings.listen.peer;
        let is_own = addresses.iter().any(|address| {
            let is_local = address.ip().is_loopback() && address.port() == own.port();
            *address == own || *address == listen || (is_local && listen.ip().is_unspecified())
        });
        if is_own {
            return None;
        }
        let address = addresses.into_iter().min_by_key(SocketAddr::is_ipv6)?;
        Some((address, connect(address).await))
    }

    async fn query_etcd(&self, checks_store: bool) -> Etcd {
        let store = &self.args.store;
        let Some(etcd) = store.etcd() else {
            return Etcd::Unused;
        };
        if !checks_store {
            return if store.staleness() > STALENESS_MAX {
                Etcd::Unreachable
            } else {
                Etcd::Reachable
            };
        }
        match etcd.health(PROBE_TIMEOUT).await {
            Ok(members) => Etcd::Members(self.time_learners(members)),
            Err(_) => Etcd::Unreachable,
        }
    }

    fn time_learners(&self, members: Vec<MemberHealth>) -> Vec<(MemberHealth, Duration)> {
        let now = Instant::now();
        let mut learners = self.learners.lock();
        let known: BTreeMap<u64, Instant> = std::mem::take(&mut *learners);
        let timed = members.into_iter().map(|member| {
            let since = known.get(&member.id).copied().unwrap_or(now);
            if member.is_learner {
                learners.insert(member.id, since);
            }
            (member, now.duration_since(since))
        });
        timed.collect()
    }

    /// Leaves out the failures during an outage of the store, which other checks report.
    fn failing_tasks(&self, etcd: &Etcd) -> Option<Vec<FailingTask>> {
        let mut outage_seen_at = self.store_outage_seen_at.lock();
        if matches!(etcd, Etcd::Unreachable) || self.args.store.staleness() > STALENESS_MAX {
            *outage_seen_at = Some(Instant::now());
            return None;
        }
        let mut tasks = maintenance::failing_tasks();
        // The outage may have lasted until the next run of the checks.
        tasks.retain(|failing| {
            outage_seen_at.is_none_or(|at| failing.last_failed_at > at + INTERVAL)
        });
        (!self.args.is_drill).then_some(tasks)
    }

    async fn read_backup(&self, checks_store: bool) -> Backup {
        if !checks_store {
            return Backup::Unknown;
        }
        match timeout(PROBE_TIMEOUT, self.args.store.get(BACKUP_STATUS_KEY)).await {
            Ok(Ok(Some(entry))) => match serde_json::from_slice(&entry.value) {
                Ok(status) => Backup::Scheduled(status),
                Err(error) => {
                    store::report_damage(&entry.key, &error);
                    Backup::Unreadable(error.to_string())
                }
            },
            Ok(Ok(None)) => Backup::Unscheduled,
            Ok(Err(_)) | Err(_) => Backup::Unknown,
        }
    }
}

fn ineffective_capabilities(registry: &Registry) -> BTreeMap<(Space, FunctionId), String> {
    let found = registry.iter().filter_map(|registered| {
        let function = &registered.function;
        let name = function.ineffective_capability()?.to_owned();
        Some(((function.space.clone(), function.function_id.clone()), name))
    });
    found.collect()
}

async fn read_capacity(emitter: &Emitter, checks_store: bool) -> Option<Capacity> {
    if !checks_store {
        return None;
    }
    let read = timeout(PROBE_TIMEOUT, emitter.executions().capacity()).await;
    read.ok()?.ok()
}

fn workflow_quota(emitter: &Emitter) -> WorkflowQuota {
    let Ok(workflows) = emitter.workflows() else {
        return WorkflowQuota::default();
    };
    let above = |percent| workflows.spaces_above(percent).into_iter().collect();
    WorkflowQuota {
        full: above(100),
        nearly_full: above(WorkflowQuota::WARNING_PERCENT),
    }
}

/// Returns the live peers after and before this node in ID order. Each node probes its successors in this ring, which
/// spreads the probes evenly.
fn split_live<'a>(members: &'a Members, own: &NodeId) -> (Vec<&'a Member>, Vec<&'a Member>) {
    let live = members.values().map(|member| &**member);
    live.filter(|member| member.is_alive)
        .partition(|member| member.id > *own)
}

/// The live peers that a node asks for their listeners without probing them. One node does so for the whole cluster.
fn unprobed_to_ask<T>(live: &[T], asks_all: bool) -> &[T] {
    let unprobed = live.get(PROBED_MAX..).filter(|_| asks_all);
    unprobed.unwrap_or_default()
}

/// Whether every live peer has confirmed that it lacks a domain listener. A peer that was not asked may have one.
fn all_lack_listener(live_len: usize, replies: impl Iterator<Item = bool>) -> bool {
    replies.filter(|&lacks| lacks).count() == live_len
}

/// Returns for each peer whether it reports that it lacks a domain listener.
async fn ask_each(members: &[&Member], peers: &Peers) -> Vec<bool> {
    let mut asking = Vec::new();
    for member in members {
        asking.push(ask_peer(member, peers));
    }
    let answers = join_all(asking).await;
    let lacking = answers.iter().map(|answer| answer.lacks_domain_listener);
    lacking.collect()
}

/// Returns the default response, which confirms nothing, if the peer does not respond.
async fn ask_peer(member: &Member, peers: &Peers) -> ProbeResponse {
    peers.ask(&member.id, &Probe).await.unwrap_or_default()
}

async fn probe_live(member: &Member, peers: &Peers) -> LivePeer {
    let address = member.peer.address;
    let ask = async {
        let sent_ms = local_ms();
        let answer = ask_peer(member, peers).await;
        (sent_ms, answer, local_ms())
    };
    // Open a new connection, because a firewall may still allow established ones.
    let (reach, (sent_ms, answer, received_ms)) = tokio::join!(connect(address), ask);
    let (mut join_port, etcd_ports) = tokio::join!(
        connect_each(address.ip(), answer.join_port.as_slice()),
        connect_each(address.ip(), &answer.etcd_ports),
    );
    LivePeer {
        name: member.state.name.clone(),
        address,
        reach,
        clock_lead_ms: (answer.now_ms).map(|peer_ms| clock_lead_ms(sent_ms, peer_ms, received_ms)),
        join_port: join_port.pop(),
        etcd_ports,
        lacks_domain_listener: answer.lacks_domain_listener,
        settings: answer.settings,
    }
}

async fn probe_dead(member: &Member, is_probed: bool) -> DeadPeer {
    let address = member.peer.address;
    DeadPeer {
        name: member.state.name.clone(),
        address,
        has_drained: member.state.is_draining,
        accepts_tcp: is_probed && connect(address).await == Reachability::Open,
    }
}

async fn connect_each(host: IpAddr, ports: &[u16]) -> Vec<(u16, Reachability)> {
    let mut probes = Vec::new();
    for &port in ports.iter().take(PROBED_MAX) {
        probes.push(async move { (port, connect(SocketAddr::new(host, port)).await) });
    }
    join_all(probes).await
}

async fn connect(address: SocketAddr) -> Reachability {
    match timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Reachability::Open,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Reachability::Refused,
        Ok(Err(_)) | Err(_) => Reachability::Silent,
    }
}

/// The peer read its clock at some time during the call, so a slow call cannot make a correct clock look wrong.
fn clock_lead_ms(sent_ms: u64, peer_ms: u64, received_ms: u64) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(sent_ms.saturating_sub(peer_ms)) - signed(peer_ms.saturating_sub(received_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the nodes that report a missing listener. `lacking` has an entry for each node, in ID order.
    fn count_reporters(lacking: &[bool]) -> usize {
        let reports = |&own: &usize| {
            let live = [&lacking[own + 1..], &lacking[..own]].concat();
            let further = unprobed_to_ask(&live, own == 0 && lacking[own]);
            let replies = live.iter().take(PROBED_MAX).chain(further);
            lacking[own] && all_lack_listener(live.len(), replies.copied())
        };
        (0..lacking.len()).filter(reports).count()
    }

    #[test]
    fn missing_domain_listener_is_reported_in_a_cluster_of_any_size() {
        for len in 1..=30 {
            assert!(count_reporters(&vec![true; len]) > 0, "{len}");
            for listening in 0..len {
                let lacking: Vec<_> = (0..len).map(|node| node != listening).collect();
                assert_eq!(count_reporters(&lacking), 0, "{listening} of {len}");
            }
        }
    }

    #[test]
    fn clock_lead_leaves_out_the_duration_of_the_call() {
        assert_eq!(clock_lead_ms(5_000, 6_900, 7_000), 0);
        assert_eq!(clock_lead_ms(5_000, 1_000, 7_000), 4_000);
        assert_eq!(clock_lead_ms(5_000, 8_000, 7_000), -1_000);
    }
}
