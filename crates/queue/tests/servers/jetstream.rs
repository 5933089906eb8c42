//! The queue in NATS, with real servers that are killed and cut off, and with other processes that are killed and stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use config::settings::JetStreamSettings;
use protocol::{Generation, NodeId};
use queue::backend::jetstream::{Meters, OpenError, Options};
use queue::backend::{FailureDetector, conformance};
use queue::{JetStreamQueue, LeasedDelivery, Permits, Queue, Stats};
use test_servers::Nats;
use tokio::time::{Instant, timeout};

use crate::{PATIENCE, until};

mod access;
mod books;
mod dead;
pub(crate) mod nodes;
mod outage;
mod process;
mod retraction;

/// As many permits as a test needs.
const MANY: Permits = Permits {
    free: 1_000,
    total: 1_000,
};

/// A queue of the node `n1`.
pub(crate) fn options(url: &str, cluster: &str) -> Options {
    options_of("n1", url, cluster)
}

fn options_of(node: &str, url: &str, cluster: &str) -> Options {
    Options {
        limits: conformance::limits(),
        settings: JetStreamSettings {
            servers: vec![url.to_owned()],
            operation_timeout: Duration::from_secs(10),
            session_timeout: Duration::from_secs(10),
            // Servers reserve this much disk space, for each test.
            bytes_max: "64MiB".parse().unwrap(),
            ..JetStreamSettings::default()
        },
        cluster: cluster.to_owned(),
        node: node.parse().unwrap(),
        generation: Generation(GENERATIONS.fetch_add(1, Ordering::Relaxed)),
        dead_len_max: 1_000,
        dead_bytes_max: 1 << 20,
        dead_age_max: Duration::from_hours(1),
    }
}

/// The session timeout of a test that waits for it. A node that stalls for a fifth of it leases nothing until its next heartbeat.
const SHORT_SESSION: Duration = Duration::from_secs(2);

fn with_short_session(mut options: Options) -> Options {
    options.settings.session_timeout = SHORT_SESSION;
    options
}

/// Each start of a node gets a later generation.
static GENERATIONS: AtomicU64 = AtomicU64::new(1);

/// Reports no node as dead, so that only the session timeout applies.
#[derive(Debug)]
struct Unknown;

impl FailureDetector for Unknown {
    fn is_dead(&self, _node: &NodeId, _generation: Generation) -> bool {
        false
    }
}

pub(crate) async fn open(options: Options) -> JetStreamQueue {
    let opened = JetStreamQueue::open(options, Arc::new(Unknown), Meters::none()).await;
    opened.unwrap()
}

async fn refused(options: Options) -> OpenError {
    let opened = JetStreamQueue::open(options, Arc::new(Unknown), Meters::none()).await;
    opened.expect_err("the queue cannot be opened")
}

/// Waits for deliveries and leases them, as the loop does.
async fn next(queue: &dyn Queue) -> Vec<LeasedDelivery> {
    let leased = async {
        loop {
            let leased = queue.lease(MANY).await.unwrap();
            if !leased.is_empty() {
                return leased;
            }
            queue.ready().await;
        }
    };
    timeout(PATIENCE, leased)
        .await
        .expect("a delivery is due in time")
}

/// Leases deliveries until there are this many.
async fn lease_at_least(queue: &dyn Queue, count: usize) -> Vec<LeasedDelivery> {
    let mut leased = Vec::new();
    while leased.len() < count {
        leased.extend(next(queue).await);
    }
    leased
}

/// Waits until NATS has no deliveries of the cluster `c`, and checks that the queue leases none meanwhile.
async fn wait_until_empty(nats: &Nats, queue: &dyn Queue) {
    let client = async_nats::connect(nats.url()).await.unwrap();
    until("nothing is left in NATS", async || {
        assert!(queue.lease(MANY).await.unwrap().is_empty());
        let info = client.request("$JS.API.STREAM.INFO.hearth-c-held", "".into());
        let info: serde_json::Value = serde_json::from_slice(&info.await.unwrap().payload).unwrap();
        info["state"]["messages"] == 0
    })
    .await;
    assert_eq!(queue.stats(), Stats::default());
}

#[tokio::test]
async fn passes_queue_conformance_suite() {
    let nats = Nats::temporary().await;
    let clusters = AtomicU32::new(0);
    conformance::all(|limits| {
        let cluster = format!("c{}", clusters.fetch_add(1, Ordering::Relaxed));
        let mut options = options(&nats.url(), &cluster);
        options.limits = limits;
        // Dead letters are dropped after each sweep.
        options.settings.sweep_interval = Duration::from_millis(500);
        open(options)
    })
    .await;
}
