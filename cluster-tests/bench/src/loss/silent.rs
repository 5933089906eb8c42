//! A silent loss of the node that runs a function. The node gets SIGSTOP, so its connections stay open and nothing responds, while
//! a client sends calls at a steady rate through another node.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::Node;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::outage;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde_json::json;
use tokio::time::{Instant, interval, timeout};

use super::{CALLS_BEFORE, NOTICED_WITHIN, start_function};
use crate::report::{Report, Row};
use crate::selection::Selection;
use crate::{median, progress};

const SUCCESS: &str = "peer_stop_first_success_ms";
const LONGEST: &str = "peer_stop_longest_call_ms";

/// The rows of this part.
pub(crate) const NAMES: [&str; 2] = [SUCCESS, LONGEST];

const RUNS: usize = 3;

/// The client sends a call at this interval, without waiting for earlier ones.
const CALL_INTERVAL: Duration = Duration::from_millis(20);

/// One run.
#[derive(Debug)]
struct Loss {
    /// The time until the client got a result from another node.
    success: Duration,
    /// The longest time that a call waited for its result or its error.
    longest: Duration,
}

pub(crate) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("SIGSTOP of a node under load");
    let sandbox = Sandbox::processes(3).await;
    let mut losses = Vec::new();
    for run in 0..RUNS {
        let id = format!("silent-{run}");
        let victim = start_function(&sandbox, &id).await?;
        let entry = &sandbox.others(victim.name())[0];
        let loss = timeout(NOTICED_WITHIN, lose(entry, &id, &victim)).await;
        victim.kill9();
        losses.push(loss.context("wait for the calls after the node was stopped")??);
        victim.restart();
        sandbox.wait_settled().await;
    }
    let in_ms = |time: Duration| time.as_secs_f64() * 1e3;
    let success = median(losses.iter().map(|loss| in_ms(loss.success)));
    let longest = losses.iter().map(|loss| loss.longest).max();
    for (name, ms) in [
        (SUCCESS, success),
        (LONGEST, in_ms(longest.unwrap_or_default())),
    ] {
        if selection.wants(name) {
            report.row(Row::alone(name, ms, "ms", RUNS));
        }
    }
    Ok(())
}

/// Stops the victim, sends calls until one succeeds, and waits for the others.
async fn lose(entry: &Node, id: &str, victim: &Node) -> anyhow::Result<Loss> {
    let first = entry.invoke(id, json!({})).await;
    ensure!(
        first.is_ok() && first.node.as_deref() == Some(victim.name()),
        "expected a result from {} before it is stopped: {first:?}",
        victim.name()
    );
    outage(CALLS_BEFORE).await;
    victim.stop();
    let stopped = Instant::now();
    let call = async || {
        let sent = Instant::now();
        let answer = entry.try_invoke(id, json!({})).await;
        let is_success = answer
            .is_ok_and(|answer| answer.is_ok() && answer.node.as_deref() != Some(victim.name()));
        (is_success, sent.elapsed())
    };
    let mut ticks = interval(CALL_INTERVAL);
    let mut calls = FuturesUnordered::new();
    let mut longest = Duration::ZERO;
    let success = loop {
        tokio::select! {
            _ = ticks.tick() => calls.push(call()),
            Some((is_success, waited)) = calls.next() => {
                longest = longest.max(waited);
                if is_success {
                    break stopped.elapsed();
                }
            }
        }
    };
    while let Some((_, waited)) = calls.next().await {
        longest = longest.max(waited);
    }
    Ok(Loss { success, longest })
}
