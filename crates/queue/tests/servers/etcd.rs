//! The queue in etcd over real etcd servers, which are killed, stopped and restarted on the way.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use config::settings::EtcdSettings;
use parking_lot::Mutex;
use protocol::{Generation, NodeId};
use queue::backend::etcd::{FailureDetector, Meters, Options};
use queue::backend::{Limits, conformance};
use queue::{Delivery, DeliveryId, EtcdQueue, LeasedDelivery, Permits, Queue};
use store::etcd::testing::{plain_client, settings};
use test_servers::{Etcd, Link};
use tokio::time::Instant;

use crate::{PATIENCE, until};

mod books;
mod bounds;
mod dead;
mod full;
mod outage;
mod records;
mod takeover;

const MANY: Permits = Permits {
    free: 10_000,
    total: 10_000,
};

/// A failure detector that reports the nodes chosen by the test as dead.
#[derive(Debug, Default)]
struct DeadNodes(Mutex<BTreeSet<NodeId>>);

impl DeadNodes {
    fn dead(&self, node: &str) {
        self.0.lock().insert(node.parse().unwrap());
    }
}

impl FailureDetector for DeadNodes {
    fn is_dead(&self, node: &NodeId, _generation: Generation) -> bool {
        self.0.lock().contains(node)
    }
}

/// A cluster whose nodes are queues of this process.
pub(crate) struct Cluster {
    settings: EtcdSettings,
    deaths: Arc<DeadNodes>,
}

impl Cluster {
    pub(crate) fn on(etcd: &Etcd) -> Self {
        Self {
            settings: settings([etcd.url()]),
            deaths: Arc::default(),
        }
    }

    pub(crate) async fn node(&self, name: &str) -> EtcdQueue {
        self.node_with(options(name)).await
    }

    async fn node_with(&self, options: Options) -> EtcdQueue {
        let deaths = Arc::clone(&self.deaths) as Arc<dyn FailureDetector>;
        EtcdQueue::open(&self.settings, "test", options, deaths, Meters::none())
            .await
            .unwrap()
    }
}

fn options(node: &str) -> Options {
    Options {
        limits: Limits {
            len_max: 100_000,
            bytes_max: 1 << 30,
            function_share: 1.0,
            space_share: 1.0,
            lease_timeout: Duration::from_hours(1),
        },
        node: node.parse().unwrap(),
        generation: Generation(1),
        session_timeout: Duration::from_secs(10),
        operation_timeout: PATIENCE,
        cluster_bytes_max: 1 << 30,
        storage_max: 2 << 30,
        compact_after: Duration::from_mins(5),
        dead_len_max: 1_000,
        dead_bytes_max: 1 << 20,
        dead_age_max: Duration::from_hours(1),
    }
}

/// A node whose session a test waits out. It refuses events for a moment after it stalled for a fifth of the timeout.
fn with_short_session(options: Options) -> Options {
    Options {
        session_timeout: Duration::from_secs(4),
        ..options
    }
}

/// A node that does not wait for a session when it starts.
fn without_session(options: Options) -> Options {
    Options {
        operation_timeout: Duration::from_millis(100),
        ..options
    }
}

/// Enqueues this many events with one delivery each, and returns their ids.
async fn enqueue(queue: &EtcdQueue, count: u32) -> BTreeSet<DeliveryId> {
    let mut ids = BTreeSet::new();
    for ordinal in 0..count {
        let batch = conformance::deliveries("f", 1);
        ids.insert(batch[0].id);
        queue
            .enqueue(batch)
            .await
            .unwrap_or_else(|error| panic!("{ordinal}: {error}"));
    }
    ids
}

/// Leases deliveries until all of these are leased.
async fn lease_all(queue: &EtcdQueue, ids: &BTreeSet<DeliveryId>) -> Vec<LeasedDelivery> {
    let mut leased = Vec::new();
    until("all were leased", async || {
        leased.extend(queue.lease(MANY).await.unwrap());
        leased.len() >= ids.len()
    })
    .await;
    assert_eq!(ids_of(&leased), *ids);
    leased
}

fn ids_of(leased: &[LeasedDelivery]) -> BTreeSet<DeliveryId> {
    leased.iter().map(|leased| leased.lease.id).collect()
}

#[tokio::test]
async fn passes_queue_conformance_suite() {
    let etcd = Etcd::temporary().await;
    let settings = settings([etcd.url()]);
    let clusters = AtomicU32::new(0);
    conformance::all(|limits| {
        let cluster = format!("cluster-{}", clusters.fetch_add(1, Ordering::Relaxed));
        let settings = settings.clone();
        let options = Options {
            limits,
            ..options("n1")
        };
        async move {
            let deaths = Arc::new(DeadNodes::default());
            EtcdQueue::open(&settings, &cluster, options, deaths, Meters::none())
                .await
                .unwrap()
        }
    })
    .await;
}
