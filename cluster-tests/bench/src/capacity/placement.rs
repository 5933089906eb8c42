//! Where the function runs: under light load, and after a node has joined under full load.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use anyhow::ensure;
use cluster_tests::node::Node;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::{eventually, outage};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, MissedTickBehavior};

use super::cgroup::Cgroup;
use super::{JOIN, LIGHT, WARM_UP, cluster, machines};
use crate::report::Row;
use crate::{median, progress};

/// The nodes of both loads, including the one that joins.
const NODES: usize = 3;

/// An eighth of what one machine can answer.
const LIGHT_CALLS_PER_SECOND: u32 = 5;
const LIGHT_SECONDS: usize = 15;

/// More than the default `scaling.max` has slots for.
const JOIN_CALLERS: usize = 16;
const JOIN_RUNS: usize = 3;

/// The time after a node is ready in which its calls are counted.
const JOIN_WINDOW: Range<Duration> = Duration::from_secs(8)..Duration::from_secs(10);

/// The time limit for reaching `scaling.max`, and for the start of a node.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A successful call.
struct Call {
    ended: Instant,
    /// The node that ran it.
    node: String,
}

/// Calls the nodes in turn, and counts the instances after each second.
pub(super) async fn light_load() -> anyhow::Result<Row> {
    progress("light load on 3 machines");
    let machines = machines(NODES)?;
    let sandbox = cluster::start(&machines).await?;
    let nodes = sandbox.nodes();
    let mut pace = tokio::time::interval(Duration::from_secs(1) / LIGHT_CALLS_PER_SECOND);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut calls = 0;
    let mut most = 0;
    for _ in 0..LIGHT_SECONDS {
        for _ in 0..LIGHT_CALLS_PER_SECOND {
            pace.tick().await;
            cluster::call(&nodes[calls % NODES]).await?;
            calls += 1;
        }
        most = cluster::instances(&nodes[0]).await?.running.max(most);
    }
    ensure!(most > 0, "no node reports an instance after {calls} calls");
    Ok(Row::alone(LIGHT, most as f64, "instances", 1))
}

pub(super) async fn join() -> anyhow::Result<Row> {
    let mut shares = Vec::new();
    for run in 1..=JOIN_RUNS {
        progress(&format!("a node joins, run {run} of {JOIN_RUNS}"));
        shares.push(join_once().await? * NODES as f64);
    }
    let unit = "of its fair share";
    Ok(Row::alone(JOIN, median(shares), unit, JOIN_RUNS))
}

/// The share of all calls that the new node runs.
async fn join_once() -> anyhow::Result<f64> {
    let machines = machines(NODES)?;
    let sandbox = cluster::start(&machines[..NODES - 1]).await?;
    let entry = sandbox.node(0);
    let calls = RefCell::new(Vec::new());
    // Not tasks, which would go on calling after a failure of this part.
    let mut callers: FuturesUnordered<_> = (0..JOIN_CALLERS)
        .map(|_| call_until_failure(&entry, &calls))
        .collect();
    let (joined, ready) = tokio::select! {
        Some(error) = callers.next() => return Err(error),
        added = add_node_at_max(&sandbox, &machines[NODES - 1]) => added,
    };
    let window = ready + JOIN_WINDOW.start..ready + JOIN_WINDOW.end;
    share(&calls.take(), joined.name(), &window)
}

async fn call_until_failure(entry: &Node, calls: &RefCell<Vec<Call>>) -> anyhow::Error {
    loop {
        let node = match cluster::call(entry).await {
            Ok(node) => node,
            Err(error) => return error,
        };
        let ended = Instant::now();
        calls.borrow_mut().push(Call { ended, node });
    }
}

/// Starts a node once the function is at `scaling.max`. Returns it after [`JOIN_WINDOW`], with the time at which it was ready.
async fn add_node_at_max(sandbox: &Sandbox, machine: &Cgroup) -> (Node, Instant) {
    outage(WARM_UP).await;
    let entry = sandbox.node(0);
    eventually("the function is at scaling.max", WAIT_MAX, || async {
        let cluster::Instances { running, max } = cluster::instances(&entry).await?;
        ensure!(running >= max, "{running} of {max} instances");
        anyhow::Ok(())
    })
    .await;
    let node = sandbox.add_node(cluster::options(machine));
    node.wait_ready(WAIT_MAX).await;
    let ready = Instant::now();
    outage(JOIN_WINDOW.end).await;
    (node, ready)
}

/// The share that `node` ran of the calls that ended within `window`.
fn share(calls: &[Call], node: &str, window: &Range<Instant>) -> anyhow::Result<f64> {
    let counted = || calls.iter().filter(|call| window.contains(&call.ended));
    let all = counted().count();
    let own = counted().filter(|call| call.node == node);
    ensure!(all > 0, "no call completed in the measured time");
    Ok(own.count() as f64 / all as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_counts_only_calls_within_window() {
        let begun = Instant::now();
        let at = |seconds: u64| begun + Duration::from_secs(seconds);
        let calls = [
            (7, "n3"),
            (8, "n3"),
            (8, "n1"),
            (9, "n1"),
            (9, "n2"),
            (10, "n3"),
        ];
        let calls = calls.map(|(seconds, node)| Call {
            ended: at(seconds),
            node: node.to_owned(),
        });
        let joined = share(&calls, "n3", &(at(8)..at(10))).unwrap();
        assert!((joined - 0.25).abs() < 1e-9, "{joined}");
        assert!(share(&calls, "n3", &(at(0)..at(7))).is_err());
    }
}
