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

/// The rows of one store.
struct Store {
    rate: &'static str,
    processor_time: &'static str,
    commits: &'static str,
    batch_rate: &'static str,
    groups_rate: &'static str,
    slow_rate: &'static str,
    is_etcd: bool,
}

/// How jobs are submitted, and how long they take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Single,
    /// In batches of 1,000.
    Batches,
    /// Singly, in 1,000 groups, each of which runs one job at a time.
    Groups,
    /// Singly, and the webhook takes 200 ms for each.
    Slow,
}

/// The runs of one system in one mode.
struct Series {
    /// `None` for BullMQ.
    store: Option<&'static Store>,
    mode: Mode,
    samples: Vec<Sample>,
}

static STORES: [Store; 2] = [EMBEDDED, ETCD];

const EMBEDDED: Store = Store {
    rate: "jobs_embedded_rps",
    processor_time: "jobs_embedded_cpu_us",
    commits: "jobs_embedded_commits",
    batch_rate: "jobs_embedded_batch_rps",
    groups_rate: "jobs_embedded_groups_rps",
    slow_rate: "jobs_embedded_200ms_rps",
    is_etcd: false,
};

const ETCD: Store = Store {
    rate: "jobs_etcd_rps",
    processor_time: "jobs_etcd_cpu_us",
    commits: "jobs_etcd_commits",
    batch_rate: "jobs_etcd_batch_rps",
    groups_rate: "jobs_etcd_groups_rps",
    slow_rate: "jobs_etcd_200ms_rps",
    is_etcd: true,
};

/// The rows of this part.
pub(super) const NAMES: [&str; 12] = [
    EMBEDDED.rate,
    EMBEDDED.processor_time,
    EMBEDDED.commits,
    EMBEDDED.batch_rate,
    EMBEDDED.groups_rate,
    EMBEDDED.slow_rate,
    ETCD.rate,
    ETCD.processor_time,
    ETCD.commits,
    ETCD.batch_rate,
    ETCD.groups_rate,
    ETCD.slow_rate,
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

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("jobs that post to a webhook, beside BullMQ");
    let logs = tempfile::tempdir()?;
    let ports = Ports::reserve();
    let workload = Workload {
        jobs: u32::try_from(selection.length.as_millis())? * JOBS_PER_MILLISECOND,
        webhook: Upstream::start(logs.path(), &ports).await?,
    };
    let mut all = select(selection);
    let count = all.len();
    for round in 0..selection.rounds {
        for turn in 0..count {
            let series = &mut all[(round + turn) % count];
            let sample = match series.store {
                Some(store) => Box::pin(workload.run_hearth(store, series.mode)).await?,
                None => workload.run_bullmq(series.mode).await?,
            };
            series.samples.push(sample);
        }
    }
    for store in &STORES {
        for row in store.rows(&all) {
            if selection.wants(&row.name) {
                report.row(row);
            }
        }
    }
    Ok(())
}

/// The series that the selected rows compare.
fn select(selection: &Selection) -> Vec<Series> {
    let mut candidates = Vec::new();
    let mut wants_single = false;
    let mut wants_batches = false;
    let mut wants_slow = false;
    for store in &STORES {
        let single = selection.wants_any(&[store.rate, store.processor_time, store.commits]);
        let batches = selection.wants(store.batch_rate);
        let groups = selection.wants(store.groups_rate);
        let slow = selection.wants(store.slow_rate);
        candidates.push((Some(store), Mode::Single, single || groups));
        candidates.push((Some(store), Mode::Batches, batches));
        candidates.push((Some(store), Mode::Groups, groups));
        candidates.push((Some(store), Mode::Slow, slow));
        wants_single |= single;
        wants_batches |= batches;
        wants_slow |= slow;
    }
    candidates.push((None, Mode::Single, wants_single));
    candidates.push((None, Mode::Batches, wants_batches));
    candidates.push((None, Mode::Slow, wants_slow));
    candidates
        .into_iter()
        .filter(|(.., is_wanted)| *is_wanted)
        .map(|(store, mode, _)| Series {
            store,
            mode,
            samples: Vec::new(),
        })
        .collect()
}

impl Store {
    /// The rows whose series were measured.
    fn rows(&self, all: &[Series]) -> Vec<Row> {
        let find = |is_etcd: Option<bool>, mode: Mode| {
            let series = all.iter().find(|series| {
                series.mode == mode && series.store.map(|store| store.is_etcd) == is_etcd
            });
            series.map(|series| series.samples.as_slice())
        };
        let own = Some(self.is_etcd);
        let single = find(own, Mode::Single);
        let bullmq = find(None, Mode::Single);
        let batches = find(own, Mode::Batches).zip(find(None, Mode::Batches));
        let groups = find(own, Mode::Groups).zip(single);
        let slow = find(own, Mode::Slow).zip(find(None, Mode::Slow));
        let mut rows = Vec::new();
        for (name, samples) in [
            (self.rate, single.zip(bullmq)),
            (self.batch_rate, batches),
            (self.groups_rate, groups),
            (self.slow_rate, slow),
        ] {
            if let Some((ours, reference)) = samples {
                let [ours, reference] =
                    [ours, reference].map(|side| figures(side, |sample| sample.jobs_per_second));
                rows.push(Row::paired(name, &ours, &reference, "jobs/s"));
            }
        }
        if let Some((ours, bullmq)) = single.zip(bullmq) {
            let times = [ours, bullmq].map(|side| figures(side, |sample| sample.processor_us));
            let commits = median(figures(ours, |sample| sample.commits));
            rows.extend([
                Row::paired(self.processor_time, &times[0], &times[1], "us"),
                Row::alone(self.commits, commits, "commits", ours.len()),
            ]);
        }
        rows
    }
}

fn figures(samples: &[Sample], figure: fn(&Sample) -> f64) -> Vec<f64> {
    samples.iter().map(figure).collect()
}

impl Mode {
    fn webhook_path(self) -> &'static str {
        if self == Self::Slow { SLOW_PATH } else { "/" }
    }
}

impl Workload {
    /// The number of measured jobs in a run.
    fn jobs(&self, mode: Mode) -> u32 {
        if mode == Mode::Slow {
            self.jobs / JOBS_PER_SLOW_JOB
        } else {
            self.jobs
        }
    }

    async fn run_hearth(&self, store: &Store, mode: Mode) -> anyhow::Result<Sample> {
        let durable = DurableNode::start(store.is_etcd, None).await?;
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
            Mode::Groups => (PRODUCERS, "groups"),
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
