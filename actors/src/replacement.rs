//! Starts the instances of a planned change before the change is stored, so that no call waits for them. The old instances serve
//! until then, and keep serving if the new ones fail. See docs/adr/0042.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use catalog::Reader;
use catalog::registry::Registry;
use cluster::PeerClient;
use futures_util::future::join_all;
use protocol::time::duration_ms;
use protocol::{
    Component, Deadline, Effect, ErrorCode, Failure, Function, FunctionId, InstanceKey, NodeId,
    SecretRecord, Workload,
};
use support::Backoff;
use tokio::time::Instant;

mod progress;

use self::progress::{Progress, Verdict};
use crate::actor_table::ActorTable;
use crate::executor;
use crate::instances::Pools;
use crate::instances::standby::{StandbyReport, StandbyRequest};
use crate::router::{PeerRoute, RouteTable};

/// The prefix of a query whose rest is a JSON list of [`StandbyRequest`]s.
const QUERY: &str = "standby ";

/// Keeps a query small, even if a secret is used by hundreds of functions.
const REQUESTS_PER_QUERY: usize = 8;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(20), Duration::from_millis(250));

/// How long a change may wait for capacity and for other starts, in addition to its own start timeout.
const WAIT_MAX: Duration = Duration::from_mins(10);

/// A record that is about to take over the calls of others.
#[derive(Debug, Clone)]
pub struct Replacement {
    /// The new record or version.
    pub function: Arc<Function>,
    /// The new values of its secrets.
    pub secrets: Vec<SecretRecord>,
    /// The instance keys of the records whose calls it takes over.
    pub replaces: Vec<InstanceKey>,
    /// The part of those calls that it takes over, from 0 to 1.
    pub share: f64,
    /// Whether an instance must start even if there is none to replace.
    pub is_required: bool,
    /// Whether an old instance may stop first if no node has capacity for both. The change must have passed its checks.
    pub may_stop_first: bool,
}

/// A replacement has no ready instance.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the new version of function {function_id} is not ready: {}", failure.message)]
pub struct ReplacementError {
    pub function_id: FunctionId,
    pub failure: Failure,
}

/// Starts replacements on all nodes, and handles the requests of peers that do; cheap to clone.
#[derive(Debug, Clone)]
pub struct Replacements {
    pub(crate) node_id: NodeId,
    pub(crate) registry: Reader<Registry>,
    pub(crate) pools: Reader<Pools>,
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) client: Arc<dyn PeerClient>,
    pub(crate) actor_table: ActorTable,
    /// `node.start_timeout`.
    pub(crate) start_timeout: Duration,
}

impl Replacement {
    /// A record that takes over all calls of another.
    pub fn new(function: Arc<Function>, replaces: InstanceKey) -> Self {
        Self {
            function,
            secrets: Vec::new(),
            replaces: vec![replaces],
            share: 1.0,
            is_required: false,
            may_stop_first: true,
        }
    }

    /// Whether a function has instances that can wait for calls beside the old ones. A worker would take real work, and volumes
    /// cannot be mounted twice.
    pub fn is_possible_for(function: &Function) -> bool {
        function.is_pooled() && !Workload::of(function).is_resident()
    }
}

impl Replacements {
    /// Whether some node has an instance of a record, as far as gossip says.
    pub fn is_running(&self, key: InstanceKey) -> bool {
        let is_here = (self.pools.load().get(key)).is_some_and(|pool| pool.instances() > 0);
        is_here || self.routes.load().instances(key) > 0
    }

    /// Starts the replacements, and waits until they are ready. Returns notes for the user. The caller must store its change at
    /// once, because the new instances stop after a few seconds otherwise.
    ///
    /// # Errors
    /// Fails if a replacement has no ready instance.
    ///
    /// # Cancel safety
    /// Safe: the new instances stop by themselves.
    pub async fn start(
        &self,
        mut replacements: Vec<Replacement>,
    ) -> Result<Vec<String>, ReplacementError> {
        let registry = self.registry.get();
        replacements.retain(|replacement| {
            let key = registry
                .preview(&replacement.function, &replacement.secrets)
                .key;
            Replacement::is_possible_for(&replacement.function) && replacement.replaces != [key]
        });
        let start_timeouts = replacements
            .iter()
            .map(|replacement| replacement.function.start_timeout(self.start_timeout));
        let until = Instant::now() + start_timeouts.max().unwrap_or_default() + WAIT_MAX;
        let mut all: Vec<_> = replacements.into_iter().map(Progress::new).collect();
        let change = rand::random();
        let mut pauses = PAUSES;
        loop {
            // Replacements that are ready are asked for too, so that their instances stay.
            let chunks = all.chunks_mut(REQUESTS_PER_QUERY);
            join_all(chunks.map(|chunk| self.ask_all_nodes(change, chunk))).await;
            if !advance_all(&mut all, until)? {
                return Ok(all.iter().filter_map(note).collect());
            }
            pauses.sleep().await;
        }
    }

    /// Handles a peer's requests; `None` for any other query.
    pub(crate) async fn answer(&self, query: &[u8]) -> Option<Bytes> {
        let requests = serde_json::from_slice(query.strip_prefix(QUERY.as_bytes())?).ok()?;
        let reports = self.ask_executor(requests).await?;
        serde_json::to_vec(&reports).ok().map(Bytes::from)
    }

    /// Updates the reports. A node that misses one query keeps its last report.
    async fn ask_all_nodes(&self, change: u64, chunk: &mut [Progress]) {
        let routes = self.routes.get();
        let peers = routes.peers.values().filter(|route| route.is_usable());
        let nodes = peers
            .map(|route| (&route.peer.id, Some(&**route)))
            .chain([(&self.node_id, None)]);
        let calls = nodes.map(|(node, route)| {
            let requests = chunk
                .iter()
                .map(|progress| request(change, progress, node))
                .collect();
            async move { (node, self.ask(route, requests).await) }
        });
        let responses = join_all(Vec::from_iter(calls)).await;
        for (index, progress) in chunk.iter_mut().enumerate() {
            let mut earlier = std::mem::take(&mut progress.reports);
            for (node, reports) in &responses {
                let report = reports
                    .as_ref()
                    .and_then(|reports| reports.get(index).cloned());
                let report = report.or_else(|| earlier.remove(*node));
                progress
                    .reports
                    .extend(report.map(|report| ((*node).clone(), report)));
            }
        }
    }

    /// Asks a peer, or this node if there is no route.
    async fn ask(
        &self,
        route: Option<&PeerRoute>,
        requests: Vec<StandbyRequest>,
    ) -> Option<Vec<StandbyReport>> {
        let Some(route) = route else {
            return self.ask_executor(requests).await;
        };
        let mut query = Vec::from(QUERY);
        serde_json::to_writer(&mut query, &requests).ok()?;
        let deadline = Deadline::at((Instant::now() + QUERY_TIMEOUT).into_std());
        let response = self.client.query(&route.peer, query.into(), deadline).await;
        serde_json::from_slice(&response.ok()?).ok()
    }

    async fn ask_executor(&self, requests: Vec<StandbyRequest>) -> Option<Vec<StandbyReport>> {
        let executor = self.actor_table.executor()?;
        ractor::call_t!(
            executor,
            executor::Message::Standby,
            duration_ms(QUERY_TIMEOUT),
            requests
        )
        .ok()
    }
}

/// Drops the replacements that are not needed, and returns whether any is still pending.
fn advance_all(all: &mut Vec<Progress>, until: Instant) -> Result<bool, ReplacementError> {
    let now = Instant::now();
    let mut is_pending = false;
    for mut progress in std::mem::take(all) {
        let failure = match progress.advance(now) {
            Verdict::Unneeded => continue,
            Verdict::Failed(failure) => failure,
            Verdict::Pending if now >= until => {
                let message = "it waited too long for memory, or for other starts to finish (executor.starts_max)";
                Failure::new(
                    ErrorCode::Overloaded,
                    Component::Provider,
                    Effect::Refused,
                    message,
                )
            }
            verdict => {
                is_pending |= verdict == Verdict::Pending;
                all.push(progress);
                continue;
            }
        };
        let function_id = progress.replacement.function.function_id.clone();
        return Err(ReplacementError {
            function_id,
            failure,
        });
    }
    Ok(is_pending)
}

fn request(change: u64, progress: &Progress, node: &NodeId) -> StandbyRequest {
    let replacement = &progress.replacement;
    StandbyRequest {
        change,
        function: Function::clone(&replacement.function),
        secrets: replacement.secrets.clone(),
        replaces: replacement.replaces.clone(),
        share: replacement.share,
        urgency: progress.urgency(node),
    }
}

fn note(progress: &Progress) -> Option<String> {
    let id = &progress.replacement.function.function_id;
    progress.has_stopped_first().then(|| {
        format!("an old instance of function {id} was stopped before its replacement started, because no node has memory for both; calls may have waited or failed")
    })
}
