//! The first start of a live release on a node that has never run it, compared with a cold start on the node that has.
//!
//! In each round, a new node joins the only node of the cluster and replaces it, so one deploy serves all rounds.

use std::fs;
use std::time::Duration;

use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::{outage, until};
use tokio::time::Instant;

use super::{COMMAND, FUNCTION, IMAGE, build_template, run_hearth};
use crate::cold::{QUIET_TIME, invoke};
use crate::native::NO_CONTAINERS;
use crate::progress;
use crate::report::{Report, Row};

/// The row of this part.
pub(crate) const NAME: &str = "cold_start_second_node";

const ROUNDS: usize = 5;

/// How long the new node gets to unpack the image in advance. After that, its start is measured without the image.
const UNPACKED_WITHIN: Duration = Duration::from_secs(40);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

const STOPS_WITHIN: Duration = Duration::from_mins(1);

pub(crate) async fn measure(report: &mut Report) -> anyhow::Result<()> {
    progress("first starts of the Python template on a second node");
    // The nodes have no engine, so a new one must get the image from its peer.
    let builder = Sandbox::builder()
        .env("HEARTH_CONTAINERS__RUNTIME", "native")
        .env(NO_CONTAINERS.0, NO_CONTAINERS.1);
    let sandbox = builder.nodes(1).start().await;
    let mut first = sandbox.node(0);
    deploy(&first).await?;
    let mut on_first = Vec::new();
    let mut on_second = Vec::new();
    for _ in 0..ROUNDS {
        on_first.push(measure_start(&first).await?);
        let second = sandbox.add_node(NodeOptions::default());
        sandbox.wait_settled().await;
        if !wait_for_layers(&second, &first).await {
            let name = second.name();
            report.note(format!(
                "{NAME}: {name} did not unpack the image within {UNPACKED_WITHIN:?}"
            ));
        }
        stop(&first).await;
        on_second.push(measure_start(&second).await?);
        first = second;
    }
    stop(&first).await;
    report.row(Row::paired(NAME, &on_second, &on_first, "ms"));
    Ok(())
}

/// Deploys the template as an application whose instance stops one second after a call.
async fn deploy(node: &Node) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    build_template().await?;
    let manifest = format!(
        "app = \"bench\"\n[functions.{FUNCTION}]\nimage.from = \"{IMAGE}\"\ncommand = {COMMAND:?}\nscaling.idleSeconds = 1\n"
    );
    fs::write(dir.path().join("hearth.toml"), manifest)?;
    run_hearth(dir.path(), &["--api", &node.config_url(""), "up"]).await?;
    Ok(())
}

/// The milliseconds of a cold call on the only running node. No instance is left afterwards.
async fn measure_start(node: &Node) -> anyhow::Result<f64> {
    wait_until_idle(node).await;
    outage(QUIET_TIME).await;
    let took = invoke(node, &format!("{FUNCTION}:live"), "cold").await?;
    // The node reports its instances with a delay.
    outage(Duration::from_secs(1)).await;
    wait_until_idle(node).await;
    Ok(took)
}

async fn wait_until_idle(node: &Node) {
    until("the idle instance stops", STOPS_WITHIN, || async {
        node.instance_ids().await.is_ok_and(|ids| ids.is_empty())
    })
    .await;
}

/// Waits until `second` has unpacked all layers of `first`, and returns whether it did so in time.
async fn wait_for_layers(second: &Node, first: &Node) -> bool {
    let layers = |node: &Node| node.data_dir().join("images/layers");
    let entries = layers(first).read_dir().into_iter().flatten().flatten();
    let expected: Vec<_> = entries
        .map(|entry| layers(second).join(entry.file_name()))
        .collect();
    let deadline = Instant::now() + UNPACKED_WITHIN;
    while !expected.iter().all(|layer| layer.exists()) {
        if Instant::now() >= deadline {
            return false;
        }
        outage(CHECK_INTERVAL).await;
    }
    true
}

async fn stop(node: &Node) {
    node.term();
    node.exited(STOPS_WITHIN).await;
}
