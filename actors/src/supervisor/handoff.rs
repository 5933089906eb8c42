//! The step before a drain, in which the node keeps serving while its peers start replacement instances.

use std::time::Duration;

use catalog::Reader;
use protocol::Workload;
use protocol::api::DrainProgress;
use tokio::time::{Instant, sleep_until};

use crate::instances::Pools;
use crate::router::RouteTable;
use crate::router::plan::is_replaced;
use crate::router::site_reader::SiteReader;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Hands this node's functions over to its peers; cheap to clone.
#[derive(Debug, Clone)]
pub struct Handoff {
    pub(super) site_reader: SiteReader,
    pub(super) pools: Reader<Pools>,
    pub(super) routes: Reader<RouteTable>,
}

impl Handoff {
    /// Asks the peers for replacements, and waits until they are ready or the deadline passes.
    pub async fn run(&self, until: Instant) {
        self.site_reader.condition.begin_leaving();
        self.wait_for_replacements(until).await;
    }

    /// Like [`Handoff::run`], for a node that keeps running. [`Handoff::set_drain`] must follow.
    pub async fn run_reversibly(&self, until: Instant) {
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

    async fn wait_for_replacements(&self, until: Instant) {
        while let functions @ 1.. = self.unreplaced() {
            if Instant::now() >= until {
                tracing::warn!(
                    functions,
                    "some functions have no instance on another node yet, draining all the same"
                );
                return;
            }
            sleep_until(until.min(Instant::now() + CHECK_INTERVAL)).await;
        }
    }

    fn unreplaced(&self) -> usize {
        let pools = self.pools.load();
        let routes = self.routes.load();
        let waiting = pools.active().filter(|(_, pool, registered)| {
            pool.pool().is_some_and(|pool| pool.status().open > 0)
                && !Workload::of(&registered.function).is_pinned()
                && !is_replaced(
                    &self.site_reader.sites(registered, pool, &routes),
                    &self.site_reader.needs(&registered.function),
                )
        });
        waiting.count()
    }
}
