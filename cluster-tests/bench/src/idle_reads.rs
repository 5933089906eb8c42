//! How often an idle node reads etcd.

use std::time::Duration;

use cluster_tests::sandbox::Sandbox;
use tokio::time::sleep;

use super::progress;
use super::report::{Report, Row};

pub(super) const NAME: &str = "idle_etcd_reads";

const NODES: u8 = 3;

/// A node polls its queue for the first seconds.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Long enough to include work that is due once a minute.
const IDLE_TIME: Duration = Duration::from_mins(1);

pub(super) async fn measure(report: &mut Report) -> anyhow::Result<()> {
    progress(NAME);
    let sandbox = Box::pin(Sandbox::processes(NODES.into())).await;
    sleep(SETTLE_TIME).await;
    let before = sandbox.etcd().reads().await;
    sleep(IDLE_TIME).await;
    let reads = sandbox.etcd().reads().await - before;
    let rate = reads / f64::from(NODES) / IDLE_TIME.as_secs_f64();
    report.row(Row::alone(NAME, rate, "reads", 1));
    Ok(())
}
