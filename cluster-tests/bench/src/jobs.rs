//! Asynchronous invocations beside BullMQ on a Redis that syncs each write: from the first submission to the last stored result.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::Node;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::record::Record;
use cluster_tests::wait::until;
use http::Method;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::timeout;

use super::durable_node::{DurableNode, data_directory};
use super::function::{SLOW_PATH, Upstream};
use super::report::{Report, Row};
use super::selection::Selection;
use super::{median, processor_time, progress};

/// Where Hearth keeps its records and its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Store {
    Embedded,
    Etcd,
}

/// What runs the jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum System {
    Hearth(Store),
    /// The binary of `--against`.
    OtherBuild(Store),
    BullMq,
}

/// How jobs are submitted, and how long they take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Single,
    /// In batches of 1,000.
    Batches,
    /// The same, with an idempotency key for each job.
    KeyedBatches,
    /// Singly, in 1,000 groups, each of which runs one job at a time.
    Groups,
    /// Singly, and the webhook takes 200 ms for each.
    Slow,
    /// One producer waits for each job's result before it submits the next.
    Awaited,
}

/// What a row shows.
#[derive(Debug, Clone, Copy)]
enum Figure {
    Rate,
    ProcessorTime,
    Commits,
    Latency,
}

/// What a row compares Hearth with, unless that is another build.
#[derive(Debug, Clone, Copy)]
enum Reference {
    None,
    BullMq,
    /// Hearth in another mode.
    Own(Mode),
}

/// One row of the report.
#[derive(Debug)]
struct Measurement {
    name: String,
    store: Store,
    mode: Mode,
    figure: Figure,
    reference: Reference,
}

/// One system in one mode.
type Side = (System, Mode);

/// The rows of each store, by the end of their names.
#[rustfmt::skip]
const ROWS: [(&str, Mode, Figure, Reference); 8] = [
    ("rps", Mode::Single, Figure::Rate, Reference::BullMq),
    ("cpu_us", Mode::Single, Figure::ProcessorTime, Reference::BullMq),
    ("commits", Mode::Single, Figure::Commits, Reference::None),
    ("batch_rps", Mode::Batches, Figure::Rate, Reference::BullMq),
    ("batch_keys_cpu_us", Mode::KeyedBatches, Figure::ProcessorTime, Reference::Own(Mode::Batches)),
    ("groups_rps", Mode::Groups, Figure::Rate, Reference::Own(Mode::Single)),
    ("200ms_rps", Mode::Slow, Figure::Rate, Reference::BullMq),
    ("result_ms", Mode::Awaited, Figure::Latency, Reference::BullMq),
];

/// The number of producers of single jobs.
const PRODUCERS: u32 = 64;

/// The jobs that run at once: the concurrency of BullMQ's worker, and `limits.concurrent` of Hearth's function.
const CONCURRENCY: u32 = 75;

/// The number of producers of batches.
const BATCH_PRODUCERS: u32 = 4;

/// The jobs of a run for each millisecond of `--seconds`.
const JOBS_PER_MILLISECOND: u32 = 10;

/// A run of slow jobs has one for this many jobs of the other runs.
const JOBS_PER_SLOW_JOB: u32 = 5;

/// The same for a run in which each result is awaited.
const JOBS_PER_AWAITED_JOB: u32 = 20;

/// How long the jobs of a run may take.
const FINISHED_WITHIN: Duration = Duration::from_mins(5);

/// What all runs share.
struct Workload {
    jobs: u32,
    webhook: Upstream,
}

/// The result of a run.
#[derive(Debug, Clone, Copy)]
struct Sample {
    jobs_per_second: f64,
    /// For each job.
    processor_us: f64,
    /// For each job; not counted for BullMQ.
    commits: f64,
}

/// The process of `producers.js`, which is killed when this is dropped.
struct Producers {
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    _child: Child,
}

/// The rows of this part.
pub(super) fn names() -> Vec<String> {
    measurements().map(|measurement| measurement.name).collect()
}

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("jobs that post to a webhook, beside BullMQ");
    let logs = tempfile::tempdir()?;
    let ports = Ports::reserve();
    let workload = Workload {
        jobs: u32::try_from(selection.length.as_millis())? * JOBS_PER_MILLISECOND,
        webhook: Upstream::start(logs.path(), &ports).await?,
    };
    let wanted = Vec::from_iter(measurements().filter(|each| selection.wants(&each.name)));
    let against = selection.against.as_deref();
    let mut series: Vec<(Side, Vec<Sample>)> = Vec::new();
    for measurement in &wanted {
        let (ours, reference) = measurement.sides(against.is_some());
        for side in std::iter::once(ours).chain(reference) {
            if series.iter().all(|(other, _)| *other != side) {
                series.push((side, Vec::new()));
            }
        }
    }
    let count = series.len();
    for round in 0..selection.rounds {
        for turn in 0..count {
            let ((system, mode), samples) = &mut series[(round + turn) % count];
            let mode = *mode;
            samples.push(match *system {
                System::Hearth(store) => Box::pin(workload.run_hearth(store, mode, None)).await?,
                System::OtherBuild(store) => {
                    Box::pin(workload.run_hearth(store, mode, against)).await?
                }
                System::BullMq => workload.run_bullmq(mode).await?,
            });
        }
    }
    for measurement in &wanted {
        report.row(measurement.row(&series, against.is_some()));
    }
    Ok(())
}

fn measurements() -> impl Iterator<Item = Measurement> {
    let stores = [(Store::Embedded, "embedded"), (Store::Etcd, "etcd")];
    stores.into_iter().flat_map(|(store, store_name)| {
        ROWS.map(|(suffix, mode, figure, reference)| Measurement {
            name: format!("jobs_{store_name}_{suffix}"),
            store,
            mode,
            figure,
            reference,
        })
    })
}

impl Measurement {
    /// Hearth's side, and the one that it is compared with.
    fn sides(&self, is_against_build: bool) -> (Side, Option<Side>) {
        let hearth = System::Hearth(self.store);
        let reference = match self.reference {
            _ if is_against_build => Some((System::OtherBuild(self.store), self.mode)),
            Reference::None => None,
            Reference::BullMq => Some((System::BullMq, self.mode)),
            Reference::Own(mode) => Some((hearth, mode)),
        };
        ((hearth, self.mode), reference)
    }

    fn row(&self, series: &[(Side, Vec<Sample>)], is_against_build: bool) -> Row {
        let figures = |side: Side| -> Vec<f64> {
            let matching = series.iter().filter(|(other, _)| *other == side);
            let samples = matching.flat_map(|(_, samples)| samples);
            samples.map(|sample| self.figure.of(sample)).collect()
        };
        let (ours, reference) = self.sides(is_against_build);
        let ours = figures(ours);
        let unit = self.figure.unit();
        match reference {
            Some(reference) => Row::paired(&self.name, &ours, &figures(reference), unit),
            None => Row::alone(&self.name, median(ours.iter().copied()), unit, ours.len()),
        }
    }
}

impl Figure {
    fn of(self, sample: &Sample) -> f64 {
        match self {
            Self::Rate => sample.jobs_per_second,
            Self::ProcessorTime => sample.processor_us,
            Self::Commits => sample.commits,
            Self::Latency => 1e3 / sample.jobs_per_second,
        }
    }

    fn unit(self) -> &'static str {
        match self {
            Self::Rate => "jobs/s",
            Self::ProcessorTime => "us",
            Self::Commits => "commits",
            Self::Latency => "ms",
        }
    }
}

impl Mode {
    fn webhook_path(self) -> &'static str {
        if self == Self::Slow { SLOW_PATH } else { "/" }
    }
}

impl Workload {
    /// The number of measured jobs in a run.
    fn jobs(&self, mode: Mode) -> u32 {
        match mode {
            Mode::Slow => self.jobs / JOBS_PER_SLOW_JOB,
            Mode::Awaited => self.jobs / JOBS_PER_AWAITED_JOB,
            Mode::Single | Mode::Batches | Mode::KeyedBatches | Mode::Groups => self.jobs,
        }
    }

    async fn run_hearth(
        &self,
        store: Store,
        mode: Mode,
        binary: Option<&Path>,
    ) -> anyhow::Result<Sample> {
        let durable = DurableNode::start(store == Store::Etcd, binary).await?;
        let sandbox = &durable.sandbox;
        let url = format!("http://{}{}", self.webhook.address(), mode.webhook_path());
        let mut record = Record::http("job", &url).limit("concurrent", CONCURRENCY.into());
        if mode == Mode::Groups {
            record = record.delivery("concurrentPerGroup", 1.into());
        }
        sandbox.register(&record).await;

        let node = sandbox.node(0);
        let config = reqwest::Url::parse(&node.config_url("/"))?;
        let config_port = config.port().context("the config API has a port")?;
        let functions_port = node.functions_address().port();
        let mut producers = Producers::start(mode, "hearth", &[functions_port, config_port])?;
        self.warm_up(&mut producers, mode).await?;
        let before = next_revision(&node, "before", &url).await?;
        let sample = self.sample(&mut producers, mode).await?;
        let commits = next_revision(&node, "after", &url).await? - before - 1.0;
        Ok(Sample {
            commits: commits / f64::from(self.jobs(mode)),
            ..sample
        })
    }

    async fn run_bullmq(&self, mode: Mode) -> anyhow::Result<Sample> {
        let directory = data_directory()?;
        let ports = Ports::reserve();
        let port = ports.take();
        let mut redis = Command::new("redis-server");
        redis
            .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
            .args(["--appendonly", "yes", "--appendfsync", "always"])
            // Snapshots and rewrites of the log would only slow it down.
            .args(["--save", "", "--auto-aof-rewrite-percentage", "0"])
            .arg("--dir")
            .arg(directory.path());
        let _redis = Process::spawn("redis-server", redis, &directory.path().join("redis.log"));
        until("Redis listens", Duration::from_secs(10), || async {
            TcpStream::connect((Ipv4Addr::LOCALHOST, port))
                .await
                .is_ok()
        })
        .await;
        let mut worker = script("worker.js");
        worker
            .args([port, self.webhook.address().port()].map(|port| port.to_string()))
            .args([mode.webhook_path(), &CONCURRENCY.to_string()]);
        let worker = Process::spawn("the worker", worker, &directory.path().join("worker.log"));

        let mut producers = Producers::start(mode, "bullmq", &[port])?;
        let warmed_up = self.warm_up(&mut producers, mode).await;
        warmed_up.with_context(|| format!("the worker's log: {}", worker.log()))?;
        self.sample(&mut producers, mode).await
    }

    /// Opens the connections, and lets Node.js compile its hot code.
    async fn warm_up(&self, producers: &mut Producers, mode: Mode) -> anyhow::Result<()> {
        producers.run(self.jobs(mode) / 4).await?;
        Ok(())
    }

    /// Runs the jobs. Only one system has processes meanwhile, so all processor time but the webhook's is its own.
    async fn sample(&self, producers: &mut Producers, mode: Mode) -> anyhow::Result<Sample> {
        let used = || processor_time::of_servers().saturating_sub(self.webhook.processor_time());
        let before = used();
        let seconds = producers.run(self.jobs(mode)).await?;
        let jobs = f64::from(self.jobs(mode));
        Ok(Sample {
            jobs_per_second: jobs / seconds,
            processor_us: used().saturating_sub(before).as_secs_f64() * 1e6 / jobs,
            commits: 0.0,
        })
    }
}

impl Producers {
    fn start(mode: Mode, system: &str, ports: &[u16]) -> anyhow::Result<Self> {
        let (producers, mode) = match mode {
            Mode::Single | Mode::Slow => (PRODUCERS, "single"),
            Mode::Batches => (BATCH_PRODUCERS, "batches"),
            Mode::KeyedBatches => (BATCH_PRODUCERS, "keys"),
            Mode::Groups => (PRODUCERS, "groups"),
            Mode::Awaited => (1, "awaited"),
        };
        let mut command = tokio::process::Command::from(script("producers.js"));
        command
            .arg(producers.to_string())
            .args([mode, system])
            .args(ports.iter().map(ToString::to_string))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command.spawn().context("start node")?;
        let output = child.stdout.take().context("stdout is piped")?;
        Ok(Self {
            input: child.stdin.take().context("stdin is piped")?,
            output: BufReader::new(output).lines(),
            _child: child,
        })
    }

    /// Submits jobs, and returns the seconds until their last result was stored.
    async fn run(&mut self, jobs: u32) -> anyhow::Result<f64> {
        let request = format!("{jobs}\n");
        self.input.write_all(request.as_bytes()).await?;
        let line = timeout(FINISHED_WITHIN, self.output.next_line()).await;
        let line = line.context("wait for the results of all jobs")??;
        let line = line.context("the producers failed, and wrote the reason to stderr")?;
        line.parse()
            .with_context(|| format!("the producers printed {line:?}"))
    }
}

/// The command for a program of `jobs/`, with the libraries that `scripts/bench.sh` installs.
fn script(name: &str) -> Command {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let libraries = package.join("../../target/bullmq/node_modules");
    let mut command = Command::new("node");
    command
        .env("NODE_PATH", libraries)
        .arg(package.join("jobs").join(name));
    command
}

/// Registers a function, and returns the revision of that commit.
async fn next_revision(node: &Node, id: &str, url: &str) -> anyhow::Result<f64> {
    let functions = node.config_url("/v1/spaces/default/functions");
    let record = Record::http(id, url);
    let request = node.request(Method::POST, &functions).json(record.json());
    let response = request.send().await?;
    ensure!(
        response.status().is_success(),
        "register {id}: {response:?}"
    );
    let tag = response.headers().get("etag");
    let tag = tag.context("a record has an ETag")?.to_str()?;
    Ok(tag.trim_matches('"').parse()?)
}
