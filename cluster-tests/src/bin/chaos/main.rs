//! Runs the scenarios that its command line chooses: `kills`, and those of `cluster_tests::history`, `cluster_tests::workflows`
//! and `cluster_tests::life`.
//!
//! The seed determines the faults, their nodes and their times, but not how the machine schedules processes.

mod kills;
mod options;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cluster_tests::history::{self, Ledger, Size, scenario};
use cluster_tests::{life, workflows};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::options::{Options, USAGE};

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Some(options) = options::parse()? else {
        print(USAGE);
        return Ok(ExitCode::SUCCESS);
    };
    let seed = options.seed;
    if !options.scenarios.is_empty()
        && let Some(dir) = options.report.parent()
    {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("--report: make {}", dir.display()))?;
    }
    let mut all_promises_held = true;
    if let Some(record) = &options.record {
        let report = evaluate(record)?;
        print(&report.to_string());
        all_promises_held &= report.all_promises_held();
    }
    if let Some(minutes) = options.minutes {
        print(&format!(
            "chaos for {minutes} minutes, seed {seed} (repeat with --seed {seed})\n"
        ));
        let report = kills::run(seed, Duration::from_secs(minutes * 60)).await;
        print(&report.to_string());
        all_promises_held &= report.all_promises_held();
    }
    if !options.scenarios.is_empty() {
        let begun = Instant::now();
        let report = run_scenarios(&options).await;
        print(&report.to_string());
        report.save(&options.report, &origin(&options, begun.elapsed()))?;
        print(&format!("the report is in {}\n", options.report.display()));
        all_promises_held &= report.all_promises_held();
    }
    if let Some(count) = options.workflows {
        print(&format!("{count} workflows, seed {seed}\n"));
        let program = std::env::current_exe()?.with_file_name("workflow");
        let program = program.to_str().context("the path is not UTF-8")?;
        let outcome = Box::pin(workflows::scenario::run(program, count, seed)).await;
        print(&outcome.to_string());
        all_promises_held &= outcome.findings.broken.is_empty();
    }
    if let Some(plan) = options.life {
        print(&format!("life, seed {seed}\n"));
        let programs = std::env::current_exe()?.with_file_name("");
        let outcome = Box::pin(life::run(plan, options.instances, &programs)).await;
        print(&outcome.to_string());
        if !options.scenarios.is_empty() {
            append_life(&options.report, &outcome)?;
        }
        all_promises_held &= outcome.is_ok();
    }
    Ok(if all_promises_held {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Adds the outcome of `life` to the report of the other scenarios.
fn append_life(report: &Path, outcome: &life::Outcome) -> anyhow::Result<()> {
    let section = format!(
        "\n## An application's life\n\n\
        An application runs on three machines, while users deploy, operators repair, and machines fail. {}",
        outcome.markdown()
    );
    let file = std::fs::File::options().append(true).open(report);
    file.and_then(|mut file| file.write_all(section.as_bytes()))
        .with_context(|| format!("write {}", report.display()))
}

/// Evaluates the record of an earlier run.
fn evaluate(record: &Path) -> anyhow::Result<history::Report> {
    let exists = record.is_file();
    anyhow::ensure!(exists, "--judge {}: no such file", record.display());
    let findings = Ledger::open(record).read().evaluate();
    let record_path = (!findings.broken.is_empty()).then(|| record.to_owned());
    let outcome = history::Outcome {
        name: "record",
        seed: 0,
        findings,
        took: Duration::ZERO,
        kept: record_path,
    };
    let mut report = history::Report::default();
    report.add("record", 0, Ok(outcome));
    Ok(report)
}

/// Runs the scenarios in their order, some at a time. One that panics is reported, and the next one runs.
async fn run_scenarios(options: &Options) -> history::Report {
    let tasks = TaskTracker::new();
    let seed = options.seed;
    let permits = Arc::new(Semaphore::new(options.parallel));
    let sizes = Size::full(
        &options.scenarios,
        options.events,
        options.grouped_jobs.unwrap_or(0),
    );
    let mut runs = Vec::new();
    for (scenario, size) in options.scenarios.iter().copied().zip(sizes) {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let name = scenario.name;
        print(&format!("{name}: {} events, seed {seed}\n", size.events));
        let run = tasks.spawn(async move {
            let outcome = history::run(&scenario, size, seed).await;
            print(&outcome.summary().to_string());
            drop(permit);
            outcome
        });
        runs.push((name, run));
    }
    let mut report = history::Report::default();
    for (name, run) in runs {
        report.add(name, seed, run.await.map_err(|error| error.to_string()));
    }
    report
}

/// Describes in Markdown where the scenarios ran, and the command that repeats them.
fn origin(options: &Options, took: Duration) -> String {
    let processors = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = processors
        .lines()
        .find(|line| line.starts_with("model name"));
    let model = model.and_then(|line| line.split_once(": "));
    let model = model.map_or("an unknown processor", |(_, model)| model);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let names: Vec<_> = options
        .scenarios
        .iter()
        .map(|scenario| scenario.name)
        .collect();
    let names = if scenario::ALL
        .iter()
        .map(|scenario| scenario.name)
        .eq(names.iter().copied())
    {
        "all".to_owned()
    } else {
        names.join(",")
    };
    let release = if cfg!(debug_assertions) {
        ""
    } else {
        "--release "
    };
    let events = options.events.map(|events| format!(" --events {events}"));
    let grouped_jobs = options
        .grouped_jobs
        .map(|jobs| format!(" --grouped-jobs {jobs}"));
    let containers = match options.instances {
        life::Instances::Processes => "",
        life::Instances::Containers => " --containers",
    };
    let life = options
        .life_minutes
        .map(|minutes| format!(" --life {minutes}{containers}"));
    format!(
        "Nodes, stores and clients shared {cores} cores of {model}. The scenarios ran {parallel} at a time, and took {} s:\n\n\
        ```sh\nmake chaos ARGS=\"{release}--scenarios {names}{}{} --parallel {parallel}{} --seed {}\"\n```",
        took.as_secs(),
        events.unwrap_or_default(),
        grouped_jobs.unwrap_or_default(),
        life.unwrap_or_default(),
        options.seed,
        parallel = options.parallel,
    )
}

fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}
