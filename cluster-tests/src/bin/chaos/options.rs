//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use cluster_tests::history::{Scenario, scenario};
use cluster_tests::life::{Instances, Plan};
use cluster_tests::workflows;

pub(crate) const USAGE: &str = "chaos [--minutes N] [--scenarios all|NAME,...] [--events N] [--grouped-jobs N] [--parallel N]
      [--workflows N] [--life N] [--containers] [--seed N] [--report FILE]
chaos --actions FILE [--containers]
chaos --judge FILE

--minutes N    starts four nodes on one etcd, kills them for N minutes under load, and reports.
               Uses containers too if HEARTH_TEST_DOCKER names an engine.
--scenarios X  emits 10,000 events in each scenario while nodes, stores, links, disks or functions
               fail, and reports whether each was delivered or is a dead letter, and whether a job with
               one attempt ran twice or failed without having run. Clients call functions meanwhile.
               Needs root, and for etcd-full-disk an engine.
--events N     emits at least N events in all scenarios together, instead of 10,000 in each.
--grouped-jobs N
               also sends at least N jobs in groups, in all scenarios together, with an event after every
               nine, and reports how many ran out of order or were lost.
--parallel N   runs N scenarios at a time.
--report FILE  writes the report of the scenarios and of life to this Markdown file, and its plot beside it.
               The default is target/chaos/chaos.md.
--workflows N  runs N workflows while nodes and etcd's leader are killed,
               paused and cut off, and reports whether each has the right
               result and repeated no acknowledged step. Needs root.
--life N       runs an application on three machines for N minutes, while users deploy, pause
               functions and resume workflows, operators drain, remove and restore, and machines are
               killed, paused, cut off or get a wrong clock. Needs root.
--actions FILE runs that scenario with these actions, as a failed run prints them.
--containers   runs that scenario in containers: two machines have the native runtime, and n3 has
               a Docker engine, which the scenario starts. Adds PostgreSQL and SQLite under writes.
--seed N       repeats the decisions of an earlier run.
--judge FILE   evaluates the record of an earlier run, and starts nothing.

Without options it runs 5 minutes, all scenarios, 2,000 workflows and 3 minutes of life.
Exits with 1 if a guarantee was broken.
";

/// The most events of a run. The checker needs about 1 kB of memory for each event of a scenario.
const EVENTS_MAX: usize = 10_000_000;

/// The most jobs in groups of a run, whose records the store keeps.
const GROUPED_JOBS_MAX: usize = 200_000;

/// The most workflows of a run, all of which the store keeps.
const WORKFLOWS_MAX: usize = 10_000;

/// The work that must still wait at the end of the scenario `life` does so for an hour.
const LIFE_MINUTES_MAX: usize = 30;

/// The most scenarios at a time. Each has three nodes and a store.
const PARALLEL_MAX: usize = 16;

/// The command line options.
pub(crate) struct Options {
    pub(crate) minutes: Option<u64>,
    pub(crate) scenarios: Vec<Scenario>,
    pub(crate) events: Option<usize>,
    pub(crate) grouped_jobs: Option<usize>,
    pub(crate) parallel: usize,
    pub(crate) workflows: Option<usize>,
    pub(crate) life: Option<Plan>,
    pub(crate) life_minutes: Option<usize>,
    pub(crate) instances: Instances,
    pub(crate) report: PathBuf,
    pub(crate) record: Option<PathBuf>,
    pub(crate) seed: u64,
}

/// Parses the command line; `None` for `--help`.
pub(crate) fn parse() -> anyhow::Result<Option<Options>> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let mut minutes = None;
    let mut scenarios = None;
    let mut seed = now.as_secs();
    let mut record = None;
    let mut events = None;
    let mut parallel = 1;
    let mut workflows = None;
    let mut life_minutes = None;
    let mut life = None;
    let mut grouped_jobs = None;
    let mut instances = Instances::Processes;
    let mut report = PathBuf::from("target/chaos/chaos.md");
    let mut arguments = std::env::args().skip(1);
    while let Some(flag) = arguments.next() {
        if flag == "--help" {
            return Ok(None);
        }
        if flag == "--containers" {
            instances = Instances::Containers;
            continue;
        }
        let value = arguments
            .next()
            .with_context(|| format!("{flag} needs a value\n{USAGE}"))?;
        let number = || {
            let number = value.parse();
            number.with_context(|| format!("{flag} {value} is not a number"))
        };
        match flag.as_str() {
            "--minutes" => minutes = Some(number()?),
            "--seed" => seed = number()?,
            "--events" => events = Some(count(&flag, &value, EVENTS_MAX)?),
            "--grouped-jobs" => grouped_jobs = Some(count(&flag, &value, GROUPED_JOBS_MAX)?),
            "--parallel" => parallel = count(&flag, &value, PARALLEL_MAX)?,
            "--workflows" => workflows = Some(count(&flag, &value, WORKFLOWS_MAX)?),
            "--life" => life_minutes = Some(count(&flag, &value, LIFE_MINUTES_MAX)?),
            "--actions" => {
                let text = std::fs::read_to_string(&value)
                    .with_context(|| format!("--actions {value}"))?;
                life = Some(
                    text.parse()
                        .map_err(|why| anyhow::anyhow!("--actions {value}: {why}"))?,
                );
            }
            "--report" => {
                report = PathBuf::from(&value);
                let is_markdown = report
                    .extension()
                    .is_some_and(|extension| extension == "md");
                anyhow::ensure!(
                    is_markdown,
                    "--report {value}: expected a file that ends with .md"
                );
            }
            "--judge" => record = Some(PathBuf::from(&value)),
            "--scenarios" => scenarios = Some(find_scenarios(&value)?),
            _ => bail!("unknown flag {flag}\n{USAGE}"),
        }
    }
    let has_life = life.is_some() || life_minutes.is_some();
    let needs_life = instances == Instances::Containers && !has_life;
    anyhow::ensure!(!needs_life, "--containers needs --life or --actions");
    if minutes.is_none()
        && scenarios.is_none()
        && record.is_none()
        && workflows.is_none()
        && !has_life
    {
        life_minutes = Some(3);
        workflows = Some(workflows::scenario::WORKFLOWS);
        (minutes, scenarios) = (Some(5), Some(scenario::ALL.to_vec()));
    }
    let needs_scenarios = events.is_some() && scenarios.is_none();
    anyhow::ensure!(!needs_scenarios, "--events needs --scenarios");
    let needs_scenarios = grouped_jobs.is_some() && scenarios.is_none();
    anyhow::ensure!(!needs_scenarios, "--grouped-jobs needs --scenarios");
    let draw = match instances {
        Instances::Processes => Plan::draw,
        Instances::Containers => Plan::draw_with_databases,
    };
    Ok(Some(Options {
        minutes,
        scenarios: scenarios.unwrap_or_default(),
        events,
        grouped_jobs,
        parallel,
        workflows,
        life: life.or_else(|| Some(draw(seed, Duration::from_secs(life_minutes? as u64 * 60)))),
        life_minutes,
        instances,
        report,
        record,
        seed,
    }))
}

/// Parses the value of a flag as a number from 1 to `max`.
fn count(flag: &str, value: &str, max: usize) -> anyhow::Result<usize> {
    let count = value.parse::<usize>().ok();
    let count = count.filter(|count| (1..=max).contains(count));
    count.with_context(|| format!("{flag} {value}: expected a number from 1 to {max}"))
}

/// Finds the scenarios with these names.
fn find_scenarios(names: &str) -> anyhow::Result<Vec<Scenario>> {
    if names == "all" {
        return Ok(scenario::ALL.to_vec());
    }
    let known = || -> Vec<_> { scenario::ALL.iter().map(|scenario| scenario.name).collect() };
    let find = |name: &str| {
        let scenario = scenario::named(name);
        scenario.with_context(|| format!("no scenario {name}; there are {}", known().join(", ")))
    };
    names.split(',').map(find).collect()
}
