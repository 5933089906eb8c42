//! The time of a checkpoint late in a long history, beside that of an early one.

use anyhow::{Context, ensure};
use cluster_tests::node::Node;
use serde_json::json;

use super::{execute, start_cluster};
use crate::report::{Report, Row};
use crate::selection::Selection;
use crate::{median, progress};

const CHECKPOINT: &str = "checkpoint_1000_us";

/// The rows of this part.
pub(crate) const NAMES: [&str; 1] = [CHECKPOINT];

/// The steps that are compared, from 1.
const EARLY: usize = 10;
const LATE: usize = 1_000;

/// The steps on each side that count with a step, since one sync to disk varies too much.
const NEIGHBOURS: usize = 5;

const STEPS: usize = LATE + NEIGHBOURS;

pub(crate) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    if !selection.wants(CHECKPOINT) {
        return Ok(());
    }
    progress("workflows of 1,000 steps");
    let sandbox = Box::pin(start_cluster()).await?;
    let nodes = sandbox.nodes();
    // The first checkpoints of a node open connections, which would make the early steps look slow.
    for node in &nodes {
        execute(node, json!({ "steps": 100 })).await?;
    }
    let mut early = Vec::new();
    let mut late = Vec::new();
    for node in nodes.iter().cycle().take(selection.rounds * nodes.len()) {
        let times = checkpoint_times_us(node).await?;
        early.push(median_around(&times, EARLY));
        late.push(median_around(&times, LATE));
    }
    report.row(Row::paired(CHECKPOINT, &late, &early, "us"));
    Ok(())
}

/// Runs an execution, and returns how long the function waited for the checkpoint of each step.
async fn checkpoint_times_us(node: &Node) -> anyhow::Result<Vec<f64>> {
    let mut result = execute(node, json!({ "steps": STEPS, "timings": true })).await?;
    let times = serde_json::from_value(result["checkpointUs"].take());
    let times: Vec<f64> = times.context("read checkpointUs of the result")?;
    let count = times.len();
    ensure!(
        count == STEPS,
        "{count} steps have a time, expected {STEPS}"
    );
    Ok(times)
}

fn median_around(times: &[f64], step: usize) -> f64 {
    let index = step - 1;
    median(
        times[index - NEIGHBOURS..=index + NEIGHBOURS]
            .iter()
            .copied(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_centred_on_its_step() {
        let times: Vec<_> = (1..=STEPS).map(|step| step as f64).collect();
        assert!((median_around(&times, EARLY) - 10.0).abs() < 1e-9);
        assert!((median_around(&times, LATE) - 1000.0).abs() < 1e-9);
    }
}
