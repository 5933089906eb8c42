//! The step before a drain, in which the node keeps serving while its peers start replacement instances.

use std::sync::Arc;
use std::time::Duration;

use catalog::Reader;
use catalog::registry::RegisteredFunction;
use protocol::Workload;
use protocol::api::DrainProgress;
use tokio::time::{Instant, sleep_until};

use crate::instances::stop_reason::StopReason;
use crate::instances::{Pool, Pools};
use crate::router::RouteTable;
use crate::router::plan::{Takeover, handoff_target, missing_on_peers, takeover};
use crate::router::site_reader::SiteReader;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long peers have to begin a start.
const REACTION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a shutdown waits for a peer that has just been declared dead. This outlasts the pause of 4 s that a cluster must tolerate.
const PAUSED_PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Hands this node's functions over to its peers; cheap to clone.
#[derive(Debug, Clone)]
pub struct Handoff {
    pub(super) site_reader: SiteReader,
    pub(super) pools: Reader<Pools>,
    pub(super) routes: Reader<RouteTable>,
    /// `node.start_timeout`.
    pub(super) start_timeout: Duration,
}

/// A pool with open instances, and how far the peers have taken over its calls.
struct OpenPool {
    pool: Arc<Pool>,
    registered: Arc<RegisteredFunction>,
    takeover: Takeover,
    /// The replacements that are not ready yet.
    missing: u32,
}

impl Handoff {
    /// Waits while the only peers are those that may be paused. A node without peers hands nothing over, and interrupts long calls.
    pub async fn wait_for_paused_peers(&self, until: Instant) {
        let until = until.min(Instant::now() + PAUSED_PEER_TIMEOUT);
        let may_return = || {
            let routes = self.routes.load();
            routes.peers.is_empty() && routes.possibly_paused(Instant::now()).next().is_some()
        };
        while Instant::now() < until && may_return() {
            sleep_until(until.min(Instant::now() + CHECK_INTERVAL)).await;
        }
    }

    /// Asks the peers for replacements, and waits until they are ready, they stop making progress, or the deadline passes.
    pub async fn run(&self, until: Instant) {
        self.set_targets();
        self.site_reader.condition.begin_leaving();
        self.wait_for_replacements(until).await;
    }

    /// Like [`Handoff::run`], for a node that keeps running. [`Handoff::set_drain`] must follow.
    pub async fn run_reversibly(&self, until: Instant) {
        self.set_targets();
        self.site_reader.condition.mark_for_drain();
        self.wait_for_replacements(until).await;
    }

    /// Sets the drain progress that peers see. While it is set, the node stops instances as their calls finish,
    /// forwards new calls and reports that it is not ready. `None` returns the node to service.
    pub fn set_drain(&self, progress: Option<DrainProgress>) {
        self.site_reader.condition.set_drain(progress);
    }

    /// The instances of this node that are up, starting or stopping.
    pub fn instances(&self) -> u32 {
        self.site_reader.budget.used().instances
    }

    /// Whether peers still depend on an instance of this node, such as one with volumes.
    pub fn is_needed_by_peers(&self) -> bool {
        self.open_pools().iter().any(|open| {
            let function = &open.registered.function;
            let is_reachable = Workload::of(function).takes_calls() || function.has_private_name();
            is_reachable && open.takeover != Takeover::Complete
        })
    }

    /// Sets whether peers may keep forwarding calls after the node has begun to drain.
    pub fn set_serves_peers(&self, serves_peers: bool) {
        self.site_reader.condition.set_serves_peers(serves_peers);
    }

    /// Decides how many instances of each function to wait for. The router announces the numbers to the peers.
    fn set_targets(&self) {
        let condition = &self.site_reader.condition;
        if condition.is_leaving() {
            // The peers may have started replacements already, which must not count twice.
            return;
        }
        let pools = self.pools.load();
        let routes = self.routes.load();
        let targets = pools.active().filter_map(|(key, kind, registered)| {
            let is_resident = Workload::of(&registered.function).is_resident();
            let in_use = kind.pool().filter(|_| !is_resident)?.recently_needed();
            let sites = self.site_reader.sites(registered, kind, &routes);
            Some((key, handoff_target(&sites, in_use)))
        });
        condition.set_handoff_targets(targets.collect());
    }

    async fn wait_for_replacements(&self, until: Instant) {
        let mut fewest = u64::MAX;
        let mut progress_at = Instant::now();
        let mut starting_at = progress_at;
        loop {
            let awaited = self.drain_replaced();
            let start_timeouts = awaited
                .iter()
                .map(|open| open.registered.start_timeout(self.start_timeout));
            let Some(start_timeout) = start_timeouts.max() else {
                return;
            };
            let now = Instant::now();
            // Peers run only a few starts at once, so each replacement that becomes ready restarts the timeout.
            let missing: u64 = awaited.iter().map(|open| u64::from(open.missing)).sum();
            if missing < fewest {
                fewest = missing;
                progress_at = now;
            }
            if awaited
                .iter()
                .any(|open| open.takeover == Takeover::Starting)
            {
                starting_at = now;
            }
            let gives_up_at = (progress_at + start_timeout).min(starting_at.max(progress_at));
            if now >= until.min(gives_up_at + REACTION_TIMEOUT) {
                tracing::warn!(
                    functions = awaited.len(),
                    instances = missing,
                    "some replacements are not ready on another node yet, draining all the same"
                );
                return;
            }
            sleep_until(until.min(now + CHECK_INTERVAL)).await;
        }
    }

    /// Drains the pools that peers have taken over, so that new calls go there. Returns those that still await a replacement.
    fn drain_replaced(&self) -> Vec<OpenPool> {
        let mut awaited = Vec::new();
        for open in self.open_pools() {
            let function = &open.registered.function;
            // Workers and private names stop in the order of their dependencies.
            let may_stop = Workload::of(function).takes_calls() && !function.has_private_name();
            match open.takeover {
                Takeover::Complete if may_stop => open.pool.hand_over(StopReason::HandedOver),
                Takeover::Complete | Takeover::Impossible => {}
                Takeover::Starting | Takeover::Expected => awaited.push(open),
            }
        }
        awaited
    }

    fn open_pools(&self) -> Vec<OpenPool> {
        let pools = self.pools.load();
        let routes = self.routes.load();
        let open = pools.active().filter_map(|(_, kind, registered)| {
            let pool = kind.pool().filter(|pool| pool.status().awake() > 0)?;
            let sites = self.site_reader.sites(registered, kind, &routes);
            let needs = self.site_reader.needs(&registered.function);
            let takeover = if Workload::of(&registered.function).is_pinned() {
                Takeover::Impossible
            } else {
                takeover(&sites, &needs)
            };
            Some(OpenPool {
                pool: Arc::clone(pool),
                registered: Arc::clone(registered),
                takeover,
                missing: missing_on_peers(&sites, &needs),
            })
        });
        open.collect()
    }
}
