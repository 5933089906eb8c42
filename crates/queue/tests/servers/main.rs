//! The queues that the nodes of a cluster share, on real servers.

#![allow(
    clippy::unwrap_used,
    reason = "test code, of which the lint exempts only the test functions themselves"
)]

use std::time::Duration;

use tokio::time::{Instant, sleep};

mod etcd;
mod jetstream;
mod system;
mod transfer;

/// The timeout for conditions that must eventually hold, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(start.elapsed() < PATIENCE, "{what} did not come true");
        sleep(Duration::from_millis(20)).await;
    }
}
