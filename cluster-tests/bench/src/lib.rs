//! Benchmarks Hearth against other programs, which are measured in the same run.
//!
//! [`run`] is the entry point; `docs/internals/bench.md` explains the output.

mod alias;
mod aws;
mod backlogs;
mod caller;
mod capacity;
mod cell;
mod checks;
mod cluster_size;
mod cold;
mod cores;
mod costs;
mod crun;
mod dev;
mod domain;
mod durable_node;
mod emit;
mod footprint;
mod frozen;
mod function;
mod group_backlog;
mod growth;
mod headline;
mod html_page;
mod http;
mod idle_reads;
mod job_batch;
mod jobs;
mod jwt;
mod lambda;
mod load;
mod log_tail;
mod loss;
mod machine;
mod main_job;
mod native;
mod nginx;
mod nodes;
mod overload;
mod part;
mod payload;
mod port_proxy;
mod private_names;
mod processor_time;
mod proxies;
mod queues;
mod random;
mod records;
mod registry;
mod report;
mod scale;
mod selection;
mod site;
mod sleep;
mod statistics;
mod stdio;
mod stream;
mod template;
mod tls;
mod traces;
mod transfers;
mod turns;
mod users;
mod variants;
mod volume_backup;
mod warm;
mod webhook;
mod workflows;
mod zip;

pub use function::{burn, serve, serve_contained};
pub use lambda::probe_runtime_api;
pub use overload::serve_sleeping;
pub use report::{Report, Row, Target, Verdict, publish};
pub use selection::Selection;

use std::path::Path;

use cores::Cores;
use machine::Machine;
use part::Run;

/// The directory in which a run writes its results.
const RESULTS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/bench");

/// Measures the selected rows, and prints its progress. Each part writes its results to `target/bench`. A failed
/// part is reported, and the next one runs.
///
/// # Errors
/// When nothing can be measured on this machine, or the results cannot be written.
pub async fn run(selection: &Selection) -> anyhow::Result<Report> {
    let cores = &Cores::of_this_process()?;
    let mut report = Report::new(Machine::read(cores), RESULTS_DIR.into());
    let binary = std::env::var_os("HEARTH_BIN");
    report.is_pgo = binary.is_some_and(|binary| Path::new(&binary).ends_with("pgo/hearth"));
    report.against.clone_from(&selection.against);
    let mut run = Run {
        selection,
        cores,
        report,
    };
    // Memory and start-up first, before other parts load the machine.
    run.part(&footprint::NAMES, async |report| {
        footprint::measure(selection, report).await
    })
    .await?;
    run.part(&[footprint::INSTANCE], footprint::measure_instances)
        .await?;
    run.part(&main_job::names(), async |report| {
        main_job::measure(selection, cores, report).await
    })
    .await?;
    run.part(&main_job::burst::NAMES, async |report| {
        main_job::burst::measure(selection, cores, report).await
    })
    .await?;
    run.part(&main_job::proxied::NAMES, async |report| {
        main_job::proxied::measure(selection, cores, report).await
    })
    .await?;
    for comparison in cell::Comparison::all() {
        run.part(&comparison.names(), async |report| {
            warm::measure(comparison, selection, cores, report).await
        })
        .await?;
    }
    run.part(&domain::NAMES, async |report| {
        domain::measure(cores, report).await
    })
    .await?;
    run.part(&transfers::NAMES, async |report| {
        transfers::measure(selection, cores, report).await
    })
    .await?;
    run.part(&[port_proxy::NAME], async |report| {
        port_proxy::measure(selection, cores, report).await
    })
    .await?;
    run.part(&[log_tail::NAME], log_tail::measure).await?;
    run.part(&variants::names(), async |report| {
        variants::measure(selection, cores, report).await
    })
    .await?;
    run.part(&scale::NAMES, async |report| {
        scale::measure(selection, cores, report).await
    })
    .await?;
    run.part(&costs::names(), async |report| {
        costs::measure(selection, cores, report).await
    })
    .await?;
    run.part(&checks::NAMES, async |report| {
        checks::measure(selection, cores, report).await
    })
    .await?;
    run.part(&lambda::NAMES, async |report| {
        lambda::measure(selection, cores, report).await
    })
    .await?;
    run.part(&tls::NAMES, async |report| {
        tls::measure(selection, cores, report).await
    })
    .await?;
    run.part(&aws::NAMES, async |report| {
        aws::measure(selection, report).await
    })
    .await?;
    run.part(&emit::NAMES, async |report| {
        emit::measure(selection, cores, report).await
    })
    .await?;
    run.part(&queues::NAMES, async |report| {
        queues::measure(selection, report).await
    })
    .await?;
    run.part(&jobs::names(), async |report| {
        jobs::measure(selection, report).await
    })
    .await?;
    run.part(&[job_batch::NAME], async |report| {
        job_batch::measure(selection, report).await
    })
    .await?;
    run.part(&[group_backlog::NAME], async |report| {
        group_backlog::measure(selection, report).await
    })
    .await?;
    run.part(&workflows::steps::NAMES, async |report| {
        workflows::steps::measure(selection, report).await
    })
    .await?;
    run.part(&workflows::checkpoints::NAMES, async |report| {
        workflows::checkpoints::measure(selection, report).await
    })
    .await?;
    run.part(&workflows::waiting::NAMES, async |report| {
        workflows::waiting::measure(selection, report).await
    })
    .await?;
    for store in workflows::retention::STORES {
        run.part(&store.names(), async |report| {
            Box::pin(workflows::retention::measure(store, selection, report)).await
        })
        .await?;
    }
    run.part(&backlogs::NAMES, async |report| {
        backlogs::measure(selection, report).await
    })
    .await?;
    run.part(&registry::NAMES, async |report| {
        registry::measure(selection, report).await
    })
    .await?;
    run.part(&jwt::NAMES, async |report| {
        jwt::measure(selection, cores, report).await
    })
    .await?;
    run.part(&private_names::NAMES, async |report| {
        private_names::measure(selection, report).await
    })
    .await?;
    run.part(&alias::NAMES, async |report| {
        alias::measure(selection, report).await
    })
    .await?;
    run.part(&growth::NAMES, async |report| {
        growth::measure(selection, report).await
    })
    .await?;
    run.part(&capacity::NAMES, async |report| {
        capacity::measure(selection, cores, report).await
    })
    .await?;
    run.part(&overload::NAMES, async |report| {
        overload::measure(selection, report).await
    })
    .await?;
    run.part(&cold::NAMES, async |report| {
        cold::measure(selection, report).await
    })
    .await?;
    run.part(&native::NAMES, async |report| {
        native::measure(selection, report).await
    })
    .await?;
    run.part(&zip::NAMES, async |report| {
        zip::measure(selection, report).await
    })
    .await?;
    run.part(&[template::BYTECODE], template::measure).await?;
    let second_node = [template::second_node::NAME];
    run.part(&second_node, template::second_node::measure)
        .await?;
    run.part(&cluster_size::names(), async |report| {
        cluster_size::measure(selection, report).await
    })
    .await?;
    run.part(&traces::NAMES, async |report| {
        traces::measure(selection, report).await
    })
    .await?;
    run.part(&[idle_reads::NAME], idle_reads::measure).await?;
    run.part(&[volume_backup::NAME], async |report| {
        volume_backup::measure(selection, report).await
    })
    .await?;
    run.part(&stdio::NAMES, async |report| {
        stdio::measure(selection, report).await
    })
    .await?;
    run.part(&[dev::NAME], dev::measure).await?;
    run.part(&frozen::NAMES, async |report| {
        frozen::measure(selection, report).await
    })
    .await?;
    run.part(&sleep::NAMES, async |report| {
        sleep::measure(selection, report).await
    })
    .await?;
    run.part(&loss::NAMES, async |report| {
        loss::measure(selection, report).await
    })
    .await?;
    run.part(&loss::silent::NAMES, async |report| {
        loss::silent::measure(selection, report).await
    })
    .await?;
    Ok(run.report)
}

/// Writes progress to stderr, so that stdout has only the report.
fn progress(line: &str) {
    use std::io::Write;
    let _ = writeln!(std::io::stderr(), "bench: {line}");
}

/// The median; for an even number of figures, the mean of the middle two.
fn median(figures: impl IntoIterator<Item = f64>) -> f64 {
    let mut figures: Vec<_> = figures.into_iter().collect();
    figures.sort_by(f64::total_cmp);
    let middle = figures.len() / 2;
    match figures.len() {
        0 => f64::NAN,
        len if len % 2 == 1 => figures[middle],
        _ => f64::midpoint(figures[middle - 1], figures[middle]),
    }
}

#[cfg(test)]
mod tests {
    use super::median;

    #[test]
    fn median_is_middle_value() {
        assert!(median([]).is_nan());
        assert!((median([3.0, 1.0, 2.0]) - 2.0).abs() < 1e-9);
        assert!((median([4.0, 1.0, 2.0, 3.0]) - 2.5).abs() < 1e-9);
    }
}
