//! Nodes in cgroups, with the function that needs the processor.

use anyhow::{bail, ensure};
use cluster_tests::api::function_path;
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use protocol::api::FunctionScaling;
use reqwest::Method;
use serde_json::json;

use super::cgroup::Cgroup;
use crate::function;
use crate::nodes::FUNCTION;

/// The instances of the function on all nodes.
pub(super) struct Instances {
    /// Those that are not stopping.
    pub(super) running: usize,
    /// The effective `scaling.max`.
    pub(super) max: usize,
}

/// Starts a node in each cgroup, and registers the function. Both have their default settings.
pub(super) async fn start(machines: &[Cgroup]) -> anyhow::Result<Sandbox> {
    let mut builder = Sandbox::builder().detect_processors();
    for machine in machines {
        builder = builder.node(options(machine));
    }
    let sandbox = Box::pin(builder.start()).await;
    let record = Record::command(FUNCTION, [function::program()?.as_str(), "burn"]);
    sandbox.register(&record).await;
    Ok(sandbox)
}

pub(super) fn options(machine: &Cgroup) -> NodeOptions {
    NodeOptions {
        wrapper: machine.wrapper(),
        ..NodeOptions::default()
    }
}

/// Makes one call, and returns the name of the node that ran it.
pub(super) async fn call(entry: &Node) -> anyhow::Result<String> {
    let answer = entry.invoke(FUNCTION, json!({})).await;
    match &answer.node {
        Some(node) if answer.is_ok() => Ok(node.clone()),
        _ => bail!("a call through {} failed: {answer:?}", entry.name()),
    }
}

pub(super) async fn instances(entry: &Node) -> anyhow::Result<Instances> {
    let path = format!("{}/scaling", function_path(FUNCTION));
    let answer = entry.config(Method::GET, &path, None).await;
    ensure!(answer.is_ok(), "{path}: {answer:?}");
    let scaling: FunctionScaling = serde_json::from_str(&answer.body)?;
    let mut running = 0;
    for node in &scaling.nodes {
        if let Some(error) = &node.error {
            bail!("{} did not report its instances: {error}", node.node);
        }
        let instances = node.instances.iter();
        running += instances.filter(|each| each.state != "stopping").count();
    }
    let max = usize::try_from(scaling.max)?;
    Ok(Instances { running, max })
}
