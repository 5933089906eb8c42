//! The queue in NATS, with real servers that are killed and cut off, and with other processes that are killed and stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use config::settings::JetStreamSettings;
use protocol::{Generation, NodeId};
use queue::backend::jetstream::{Meters, OpenError, Options};
use queue::backend::{FailureDetector, conformance};
use queue::{JetStreamQueue, Leased, Permits, Queue};
use test_servers::Nats;
use tokio::time::{Instant, sleep, timeout};

use crate::{PATIENCE, until};

mod access;
mod books;
mod dead;
mod nodes;
mod outage;
mod process;

/// As many permits as a test needs.
const MANY: Permits = Permits {
    free: 1_000,
    total: 1_000,
};

/// A queue of the node `n1` with short times.
fn options(url: &str, cluster: &str) -> Options {
    options_of("n1", url, cluster)
}

fn options_of(node: &str, url: &str, cluster: &str) -> Options {
    Options {
        limits: conformance::limits(),
        settings: JetStreamSettings {
            servers: vec![url.to_owned()],
            operation_timeout: Duration::from_secs(2),
            session_timeout: Duration::from_secs(1),
            // Servers reserve this much disk space, for each test.
            bytes_max: "64MiB".parse().unwrap(),
            ..JetStreamSettings::default()
        },
        cluster: cluster.to_owned(),
        node: node.parse().unwrap(),
        generation: Generation(GENERATIONS.fetch_add(1, Ordering::Relaxed)),
        dead_len_max: 1_000,
        dead_bytes_max: 1 << 20,
        dead_age_max: Duration::from_secs(3_600),
    }
}

/// Leases that outlast a test.
fn patient(options: Options) -> Options {
    let mut options = options;
    options.limits.lease_timeout = Duration::from_secs(600);
    options
}

/// Each start of a node gets a later generation.
static GENERATIONS: AtomicU64 = AtomicU64::new(1);

/// Takes no node for dead, so that only the session timeout counts.
#[derive(Debug)]
struct Unknown;

impl FailureDetector for Unknown {
    fn is_dead(&self, _node: &NodeId, _generation: Generation) -> bool {
        false
    }
}

async fn open(options: Options) -> JetStreamQueue {
    let opened = JetStreamQueue::open(options, Arc::new(Unknown), Meters::none()).await;
    opened.unwrap()
}

async fn refused(options: Options) -> OpenError {
    let opened = JetStreamQueue::open(options, Arc::new(Unknown), Meters::none()).await;
    opened.expect_err("the queue cannot be opened")
}

/// Waits for deliveries and leases them, as the loop does.
async fn next(queue: &dyn Queue) -> Vec<Leased> {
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

#[tokio::test]
async fn passes_queue_conformance_suite() {
    let nats = Nats::temporary().await;
    let clusters = AtomicU32::new(0);
    conformance::all(|limits| {
        let cluster = format!("c{}", clusters.fetch_add(1, Ordering::Relaxed));
        let options = Options {
            limits,
            ..options(&nats.url(), &cluster)
        };
        open(options)
    })
    .await;
}
