//! The alerts of one node: the operations of the API, and the rounds of checks and deliveries.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use peer_requests::{Handlers, Peers};
use protocol::alert::{AlertFormat, AlertTarget, AlertTargetStatus, NewAlertTarget};
use protocol::api::{Finding, Findings, Severity};
use protocol::silence::{AddedSilence, NewSilence, Silence};
use protocol::{AlertTargetName, NodeId, SilenceId};
use store::Store;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};
use vault::Vault;

use crate::dispatcher::Dispatcher;
use crate::election::{Election, Role};
use crate::replica::Replica;
use crate::requests::{RelayAlert, SyncAlerts, SyncResponse};
use crate::silences::{self, KnownNames, SilenceStore};
use crate::targets::TargetStore;
use crate::tracker::{Observation, id_of};
use crate::{CHECK, Error, SendError, Transport};

#[cfg(test)]
mod tests;

/// A check takes up to 60 s to notice a problem, and two rounds confirm it. That leaves 20 s of two minutes for delivery.
const ROUND_INTERVAL: Duration = Duration::from_secs(20);
const CHECKS_TIMEOUT: Duration = Duration::from_secs(30);
const STORE_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// For this long after a node's start, its checks may not yet have noticed a problem that outlasted the restart.
const WARM_UP: Duration = Duration::from_secs(70);

/// Runs the checks of `hearth doctor` on the whole cluster.
#[boxed_async]
pub trait Checks: Send + Sync {
    /// Returns all findings, including the ones that [`Alerts::add_findings`] adds.
    async fn run(&self) -> Findings;
}

/// The dependencies of [`Alerts`].
#[derive(Debug)]
pub struct Args {
    pub cluster_id: String,
    /// The cluster's name in the titles of messages, if it is not the ID.
    pub display_name: Option<String>,
    pub node_id: NodeId,
    pub node_name: String,
    pub data_dir: PathBuf,
    /// Whether the node was started for a restore drill, and so must send nothing.
    pub is_drill: bool,
    pub store: Arc<dyn Store>,
    pub vault: Vault,
    pub peers: Peers,
    pub transport: Arc<dyn Transport>,
    /// Returns the cluster time in milliseconds since 1970.
    pub clock: fn() -> u64,
}

/// The alerts of one node.
#[derive(Debug)]
pub struct Alerts {
    args: Arc<Args>,
    stored: TargetStore,
    replica: Arc<Replica>,
    silences: SilenceStore,
    dispatcher: Dispatcher,
    election: Mutex<Election>,
    started: Instant,
    round_finished: Notify,
}

impl Alerts {
    /// Creates the service from the copy in the data directory. Nothing is sent until [`Alerts::run`].
    pub fn new(args: Args) -> Self {
        let args = Arc::new(args);
        let replica = Arc::new(Replica::open(&args.data_dir));
        Self {
            stored: TargetStore {
                store: Arc::clone(&args.store),
                vault: args.vault.clone(),
            },
            silences: SilenceStore(Arc::clone(&args.store)),
            dispatcher: Dispatcher {
                args: Arc::clone(&args),
                replica: Arc::clone(&replica),
            },
            args,
            replica,
            election: Mutex::default(),
            started: Instant::now(),
            round_finished: Notify::new(),
        }
    }

    /// Adds a target.
    ///
    /// # Errors
    /// Fails if the URL or filter is invalid, the URL or name is taken, there are too many targets, or the store is unavailable.
    pub async fn add(&self, new: NewAlertTarget) -> Result<AlertTargetStatus, Error> {
        let target = self.stored.add(new, self.now_ms()).await?;
        Ok(self.status_of(&target))
    }

    /// Removes a target.
    ///
    /// # Errors
    /// Fails if it does not exist, or the store is unavailable.
    pub async fn remove(&self, name: &AlertTargetName) -> Result<(), Error> {
        self.stored.remove(name).await
    }

    /// Lists the targets by name.
    ///
    /// # Errors
    /// Fails if the store is unavailable and this node knows no targets.
    pub async fn list(&self) -> Result<Vec<AlertTargetStatus>, Error> {
        let targets = self.latest_targets().await?;
        Ok(targets
            .iter()
            .map(|target| self.status_of(target))
            .collect())
    }

    /// Sends a sample alert or a heartbeat to a target. The returned status has the result.
    ///
    /// # Errors
    /// Fails if the target does not exist, or the node is part of a restore drill.
    pub async fn test(&self, name: &AlertTargetName) -> Result<AlertTargetStatus, Error> {
        if self.args.is_drill {
            return Err(Error::Drill);
        }
        let targets = self.latest_targets().await?;
        let target = targets.iter().find(|target| target.name == *name);
        let target = target.ok_or_else(|| Error::NotFound(name.clone()))?;
        let error = self.dispatcher.send_sample(target).await.err();
        Ok(AlertTargetStatus {
            last_attempt_at_ms: Some(self.now_ms()),
            error: error.map(|error| error.to_string()),
            ..self.status_of(target)
        })
    }

    /// Adds a silence. `report` has the current findings, and the names of all checks.
    ///
    /// # Errors
    /// Fails if a field is invalid or names something unknown, there are too many silences, or the store is unavailable.
    pub async fn add_silence(
        &self,
        new: NewSilence,
        created_by: String,
        report: &Findings,
    ) -> Result<AddedSilence, Error> {
        silences::validate(&new, &self.known_names(report))?;
        let silence = self.silences.add(new, created_by, self.now_ms()).await?;
        let findings = report.findings.iter();
        let findings = findings
            .filter(|finding| silence.selector.matches(&id_of(finding), finding))
            .count();
        Ok(AddedSilence { silence, findings })
    }

    /// Removes a silence.
    ///
    /// # Errors
    /// Fails if it does not exist, or the store is unavailable.
    pub async fn remove_silence(&self, id: &SilenceId) -> Result<(), Error> {
        self.silences.remove(id).await
    }

    /// Lists the active silences by their expiry.
    ///
    /// # Errors
    /// Fails if the store is unavailable and this node knows no silences.
    pub async fn list_silences(&self) -> Result<Vec<Silence>, Error> {
        let now_ms = self.now_ms();
        let mut silences = self.silences.list().await.or_else(|error| {
            let known = self.replica.active_silences(now_ms);
            if known.is_empty() {
                Err(error)
            } else {
                Ok(known)
            }
        })?;
        silences.retain(|silence| silence.is_active(now_ms));
        silences.sort_by_key(|silence| silence.expires_at_ms);
        Ok(silences)
    }

    /// Marks the findings whose alerts are silenced.
    pub fn mark_silenced(&self, report: &mut Findings) {
        let silences = self.replica.active_silences(self.now_ms());
        for finding in &mut report.findings {
            let id = id_of(finding);
            let matching = silences
                .iter()
                .filter(|silence| silence.selector.matches(&id, finding));
            finding.silenced_until_ms = matching.map(|silence| silence.expires_at_ms).max();
        }
    }

    /// Adds a finding for each target whose last request failed.
    pub fn add_findings(&self, report: &mut Findings) {
        let targets = self.replica.targets();
        if targets.is_empty() || self.args.is_drill {
            return;
        }
        report.checks.push(CHECK.to_owned());
        let has_heartbeat = targets
            .iter()
            .any(|target| target.format == AlertFormat::Heartbeat);
        let note = if has_heartbeat && self.dispatcher.withholds_heartbeats() {
            "; heartbeats are stopped until the waiting alerts are delivered"
        } else {
            ""
        };
        for target in &targets {
            let AlertTargetStatus { name, error, .. } = self.status_of(target);
            report.findings.extend(error.map(|error| own_finding(
                format!("target/{name}"),
                format!("the last request to alert target {name} failed: {error}{note}"),
                format!("check the receiving service and the outgoing proxy, then run `hearth alert test {name}`; if the URL has changed, run `hearth alert remove {name}` and add the new one"),
            )));
        }
        report.findings.sort();
    }

    /// Lets the service respond to peers.
    pub fn add_handlers(self: &Arc<Self>, handlers: &Handlers) {
        handlers
            .of(self)
            .on(|this, SyncAlerts(other)| async move {
                this.replica.update(|tracker| tracker.merge(other));
                let role = this.election.lock().role();
                SyncResponse {
                    role,
                    is_starting: this.is_starting(),
                    tracker: this.replica.tracker(),
                }
            })
            .try_on(Self::relay);
    }

    async fn relay(self: Arc<Self>, request: RelayAlert) -> Result<Result<(), SendError>, String> {
        let targets = self.replica.targets();
        let target = targets
            .iter()
            .find(|target| target.version == request.version);
        let target = target.ok_or_else(|| "it does not know the target yet".to_owned())?;
        let sent = self
            .dispatcher
            .send_directly(target, request.body, &request.query);
        Ok(sent.await)
    }

    /// Sends alerts and heartbeats until the future is dropped. In a drill, it returns at once.
    pub async fn run(&self, checks: &dyn Checks) {
        if self.args.is_drill {
            return;
        }
        // The loops are separate, so that a slow store, disk or target delays none of the others.
        tokio::join!(
            Box::pin(self.replica.follow_store(&self.args.store)),
            Box::pin(self.run_rounds(checks)),
            Box::pin(self.run_deliveries()),
            Box::pin(self.replica.save_changes()),
        );
    }

    async fn run_rounds(&self, checks: &dyn Checks) {
        // The first round waits until the node has heard from its peers.
        let mut next = self.started + ROUND_INTERVAL;
        loop {
            sleep_until(next).await;
            if self.replica.targets().is_empty() {
                *self.election.lock() = Election::default();
                self.replica.wait_for_targets().await;
            }
            next = Instant::now() + ROUND_INTERVAL;
            if let Some(starting) = self.elect().await {
                let observation = self.evaluate(checks, starting).await;
                let targets = self.replica.targets();
                let silences = self.replica.active_silences(observation.now_ms);
                self.replica.update(|tracker| {
                    tracker.observe(&observation);
                    tracker.drop_unwanted_resolutions(&targets, &silences);
                });
                self.round_finished.notify_one();
            }
        }
    }

    /// If this node is or becomes the sender, returns the names of the nodes that are starting. A follower asks only its
    /// sender, so that the traffic grows linearly with the cluster.
    async fn elect(&self) -> Option<BTreeSet<String>> {
        let sender = self.election.lock().sender().cloned();
        let mut peers = self.args.peers.live();
        peers.retain(|peer| Some(peer) == sender.as_ref());
        let responses = self.sync(peers).await;
        if responses
            .iter()
            .any(|(_, response)| response.role == Role::Sender)
        {
            return None;
        }
        self.election.lock().stand();
        let responses = self.sync(self.args.peers.live()).await;
        let roles = responses
            .iter()
            .map(|(peer, response)| (peer, response.role));
        let mut election = self.election.lock();
        election.decide(&self.args.node_id, roles);
        let starting = responses
            .into_iter()
            .filter(|(_, response)| response.is_starting);
        let own = self.is_starting().then(|| self.args.node_name.clone());
        let starting = starting
            .map(|(peer, _)| self.args.peers.name_of(&peer))
            .chain(own);
        (election.role() == Role::Sender).then(|| starting.collect())
    }

    /// Exchanges trackers with these peers, and returns those that responded. An unheard peer may be a second sender,
    /// because a repeated alert is better than none.
    async fn sync(&self, peers: Vec<NodeId>) -> Vec<(NodeId, SyncResponse)> {
        let request = SyncAlerts(self.replica.tracker());
        let mut exchanges = self.args.peers.ask_each(peers, &request);
        let mut responses = Vec::new();
        while let Some((peer, response)) = exchanges.next().await {
            if let Ok(mut response) = response {
                let other = std::mem::take(&mut response.tracker);
                self.replica.update(|tracker| tracker.merge(other));
                responses.push((peer, response));
            }
        }
        responses.sort_by(|(left, _), (right, _)| left.cmp(right));
        responses
    }

    async fn evaluate(&self, checks: &dyn Checks, starting: BTreeSet<String>) -> Observation {
        let mut dead = BTreeSet::new();
        for node in self.args.peers.nodes() {
            if !node.is_alive && node.name != self.args.node_name {
                dead.insert(node.name);
            }
        }
        let (report, probe) = tokio::join!(
            timeout(CHECKS_TIMEOUT, checks.run()),
            timeout(
                STORE_PROBE_TIMEOUT,
                self.args.store.count(AlertTarget::PREFIX)
            ),
        );
        Observation {
            is_incomplete: report.is_err() || !matches!(probe, Ok(Ok(_))),
            report: report.unwrap_or_else(|_| timeout_report()),
            dead,
            starting,
            now_ms: self.now_ms(),
        }
    }

    async fn run_deliveries(&self) {
        loop {
            self.round_finished.notified().await;
            let targets = self.replica.targets();
            let mut deliveries = Vec::new();
            for target in &targets {
                deliveries.push(async move {
                    // The peers must know of a delivery at once, or the next sender would repeat it.
                    if self.dispatcher.deliver_due(target).await {
                        self.sync(self.args.peers.live()).await;
                    }
                });
            }
            join_all(deliveries).await;
        }
    }

    /// Reads the targets from the store, or uses this node's copy during an outage.
    async fn latest_targets(&self) -> Result<Vec<AlertTarget>, Error> {
        self.stored.list().await.or_else(|error| {
            let known = self.replica.targets();
            if known.is_empty() {
                Err(error)
            } else {
                Ok(known)
            }
        })
    }

    fn known_names(&self, report: &Findings) -> KnownNames {
        let findings = report.findings.iter();
        let mut alerts: BTreeSet<_> = self
            .replica
            .read(|tracker| tracker.alert_ids().cloned().collect());
        alerts.extend(findings.clone().map(id_of));
        let mut nodes = BTreeSet::from([self.args.node_name.clone()]);
        nodes.extend(self.args.peers.nodes().into_iter().map(|peer| peer.name));
        // Gossip forgets a dead node, but its findings remain.
        nodes.extend(
            findings
                .flat_map(|finding| finding.node.iter().chain(&finding.caused_by))
                .cloned(),
        );
        let checks = report
            .checks
            .iter()
            .cloned()
            .chain([CHECK.to_owned()])
            .collect();
        KnownNames {
            alerts,
            checks,
            nodes,
        }
    }

    fn status_of(&self, target: &AlertTarget) -> AlertTargetStatus {
        let attempt = self.replica.last_attempt(target);
        AlertTargetStatus {
            name: target.name.clone(),
            format: target.format,
            filter: target.filter.clone(),
            created_at_ms: target.created_at_ms,
            last_attempt_at_ms: attempt.as_ref().map(|attempt| attempt.at_ms),
            error: attempt.and_then(|attempt| attempt.error),
        }
    }

    fn is_starting(&self) -> bool {
        self.started.elapsed() < WARM_UP
    }

    fn now_ms(&self) -> u64 {
        (self.args.clock)()
    }
}

fn timeout_report() -> Findings {
    let seconds = CHECKS_TIMEOUT.as_secs();
    Findings {
        checks: Vec::new(),
        findings: vec![own_finding(
            "checks".to_owned(),
            format!("the checks did not finish within {seconds} s, so other alerts may be missing"),
            "run `hearth doctor` and `hearth cluster`, and check the load on the store".to_owned(),
        )],
    }
}

fn own_finding(subject: String, problem: String, remedy: String) -> Finding {
    Finding {
        severity: Severity::Error,
        check: CHECK.to_owned(),
        node: None,
        space: None,
        subject: Some(subject),
        problem,
        remedy,
        caused_by: None,
        silenced_until_ms: None,
    }
}
