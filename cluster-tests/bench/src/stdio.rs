//! The CPU time of a `stdio` call beyond its program's own, in a process and in a native container.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use cluster_tests::node::NodeOptions;
use cluster_tests::record::{Record, example};
use cluster_tests::sandbox::Sandbox;
use serde_json::json;

use super::cold::QUIET_TIME;
use super::processor_time::with_ended_children;
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, progress};

const PROCESS: &str = "stdio_process_cpu_ms";
const NATIVE: &str = "stdio_native_cpu_ms";

/// The rows of this part.
pub(super) const NAMES: [&str; 2] = [PROCESS, NATIVE];

const PROGRAM: &str = "wordcount";
const CALLS: u32 = 100;
const STOPS_WITHIN: Duration = Duration::from_mins(1);

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    for name in NAMES.into_iter().filter(|name| selection.wants(name)) {
        progress(name);
        let rounds = selection.rounds;
        let ours = Box::pin(added_ms(name == NATIVE, rounds, None)).await?;
        report.row(match &selection.against {
            Some(binary) => {
                let other = Box::pin(added_ms(name == NATIVE, rounds, Some(binary))).await?;
                Row::paired(name, &ours, &other, "ms")
            }
            None => Row::alone(name, median(ours), "ms", rounds),
        });
    }
    Ok(())
}

/// The CPU milliseconds that a node and its children add to a call, in each round.
async fn added_ms(
    is_native: bool,
    rounds: usize,
    binary: Option<&Path>,
) -> anyhow::Result<Vec<f64>> {
    let options = NodeOptions {
        binary: binary.map(Path::to_owned),
        ..NodeOptions::default()
    };
    let mut builder = Sandbox::builder().node(options).embedded();
    let mut record = Record::process(PROGRAM, PROGRAM);
    if is_native {
        builder = builder
            .containers()
            .env("HEARTH_CONTAINERS__RUNTIME", "native");
        record = Record::container(PROGRAM, PROGRAM);
    }
    let sandbox = Box::pin(builder.start()).await;
    sandbox.register(&record.stdio()).await;
    let node = sandbox.node(0);
    let call = async |count: u32| {
        for _ in 0..count {
            let answer = node.invoke(PROGRAM, json!("one two")).await;
            ensure!(answer.is_ok(), "{answer:?}");
        }
        // The node removes the last container, and prepares the next.
        tokio::time::sleep(QUIET_TIME).await;
        with_ended_children(node.process_id())
    };
    let measuring = async {
        let mut added = Vec::new();
        for _ in 0..rounds {
            let own = time_of_program()?;
            let before = call(1).await?;
            let used = (call(CALLS).await? - before) / CALLS;
            added.push(used.saturating_sub(own).as_secs_f64() * 1e3);
        }
        anyhow::Ok(added)
    };
    let outcome = measuring.await;
    node.term();
    node.exited(STOPS_WITHIN).await;
    outcome
}

/// The CPU time of one run of the program, including its start.
fn time_of_program() -> anyhow::Result<Duration> {
    let own_id = std::process::id().cast_signed();
    let mut command = Command::new(example(PROGRAM));
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let before = with_ended_children(own_id)?;
    for _ in 0..CALLS {
        ensure!(command.status()?.success(), "{PROGRAM} failed");
    }
    Ok((with_ended_children(own_id)? - before) / CALLS)
}
