//! The files of the application: a web server, a function for jobs, a schedule and notifications, a workflow, the worker `consumer`,
//! and the functions of the heavy load.

use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::containers::{IMAGE, RUNTIMES};
use crate::heavy_load::{BURST, BURST_IDLE_SECONDS, CONCURRENCY, MODEL, Scale};
use crate::issuer::AUDIENCE;
use crate::process::with_environment;

pub(super) const DOMAIN: &str = "shop.example.com";

/// The `scaling.min` of the worker.
pub(super) const COPIES: usize = 2;

/// How long a function may take to send its line. Longer than any pause.
const LINE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Application {
    pub(super) dir: PathBuf,
    programs: PathBuf,
    releases: AtomicUsize,
    /// Receives the lines of the record, since a container cannot write to a file of the machine.
    listener: TcpListener,
    issuer: String,
    /// The step of a workflow, as `ID/STEP`, whose line gets an error in response.
    failing_step: Mutex<Option<String>>,
    /// Whether the worker gets an error in response to its line, and therefore exits.
    is_consumer_broken: AtomicBool,
}

impl Application {
    /// `address` is one of this process that the functions reach during all faults.
    pub(super) async fn create(
        site: &Path,
        programs: &Path,
        address: Ipv4Addr,
        issuer: &str,
    ) -> Self {
        let dir = site.join("shop");
        fs::create_dir(&dir).expect("make the directory of the application");
        fs::write(dir.join("record"), "").expect("create the record");
        Self {
            dir,
            programs: programs.to_owned(),
            releases: AtomicUsize::new(0),
            listener: TcpListener::bind((address, 0))
                .await
                .expect("listen for the record"),
            issuer: issuer.to_owned(),
            failing_step: Mutex::default(),
            is_consumer_broken: AtomicBool::new(false),
        }
    }

    pub(super) fn set_failing_step(&self, step: Option<String>) {
        *self.failing_step.lock() = step;
    }

    pub(super) fn set_consumer_broken(&self, is_broken: bool) {
        self.is_consumer_broken.store(is_broken, Ordering::Relaxed);
    }

    pub(super) fn record_address(&self) -> String {
        let address = self.listener.local_addr();
        address.expect("a listener has an address").to_string()
    }

    /// A new name for a release, which its page begins with.
    pub(super) fn next_release(&self) -> String {
        format!("r{}", self.releases.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn releases(&self) -> Vec<String> {
        let count = self.releases.load(Ordering::Relaxed);
        (0..count).map(|number| format!("r{number}")).collect()
    }

    /// Whether a web server or a worker of this release runs.
    pub(super) fn is_running(&self, release: &str) -> bool {
        self.count_processes("web", release) + self.count_processes("consumer", release) > 0
    }

    /// The instances of a function with this release, without their guards.
    pub(super) fn count_processes(&self, function: &str, release: &str) -> usize {
        self.processes(&format!("{function}/{release}")).len()
    }

    /// The process IDs of the worker's replicas, of any release.
    pub(super) fn consumers(&self) -> Vec<i32> {
        self.processes("consumer")
    }

    /// The IDs of this run's instances whose variable `OWNER` begins with this path.
    fn processes(&self, owner: &str) -> Vec<i32> {
        let program = format!("{}/shop", self.programs.display());
        let all = with_environment(&format!("{}/{owner}/", self.dir.display()));
        let commands = all.iter().filter_map(|line| line.split_once(' '));
        commands
            .filter(|(_, command)| command.starts_with(&program))
            .filter_map(|(id, _)| id.parse().ok())
            .collect()
    }

    pub(super) fn write_manifest(&self, release: &str, has_report: bool) {
        let dir = self.dir.display();
        let programs = self.programs.display();
        let record = self.record_address();
        let issuer = &self.issuer;
        let serve = command_fields(&format!(r#""{programs}/shop""#));
        let consume = command_fields(&format!(r#""{programs}/shop", "consume""#));
        let checkout = command_fields(&format!(r#""{programs}/workflow""#));
        let shop = |name: &str| {
            format!(
                "[functions.{name}]\n{serve}\nlimits.concurrency = 16\n\
                 env = {{ RELEASE = \"{release}\", LIFE_RECORD = \"{record}\", OWNER = \"{dir}/{name}/{release}/\" }}"
            )
        };
        let report = if has_report {
            shop("report")
        } else {
            String::new()
        };
        let web = shop("web");
        let worker = shop("worker");
        let start_ms = Scale::FULL.start.as_millis();
        let manifest = format!(
            r#"app = "shop"

{web}
domains = ["{DOMAIN}"]
jwt = {{ issuer = "{issuer}", audience = "{AUDIENCE}" }}
health = "/healthz"
scaling.min = 1
secrets = [{{ name = "password", env = "PASSWORD" }}]

{worker}
delivery.concurrentPerGroup = 1
schedules = [{{ scheduleId = "tick", every = "2s" }}]

[functions.consumer]
worker = true
{consume}
limits.memoryMb = 64
scaling.min = {COPIES}
env = {{ RELEASE = "{release}", LIFE_RECORD = "{record}", OWNER = "{dir}/consumer/{release}/" }}

[functions.checkout]
durable = true
{checkout}
delivery.onFailure = {{ function = "worker" }}
limits.concurrency = 8
env = {{ RELEASE = "{release}", OWNER = "{dir}/checkout/" }}

[functions.{MODEL}]
{serve}
limits.concurrency = {CONCURRENCY}
scaling.min = 1
secrets = [{{ name = "password", env = "PASSWORD" }}]
env = {{ RELEASE = "{release}", SLEEP_START_MS = "{start_ms}", OWNER = "{dir}/{MODEL}/" }}

[functions.{BURST}]
{serve}
limits.concurrency = {CONCURRENCY}
scaling = {{ min = 1, max = 1, idleSeconds = {BURST_IDLE_SECONDS} }}
env = {{ RELEASE = "{release}", OWNER = "{dir}/{BURST}/" }}

{report}
"#
        );
        fs::write(self.dir.join("hearth.toml"), manifest).expect("write the manifest");
    }

    /// A second application, with one function for each runtime. Its instances record nothing.
    pub(super) fn probe_manifest(&self) -> String {
        let serve = command_fields(&format!(r#""{}/shop""#, self.programs.display()));
        let functions = RUNTIMES.map(|runtime| {
            format!("[functions.probe-{runtime}]\n{serve}\nplacement.runtime = \"{runtime}\"\n")
        });
        format!("app = \"probes\"\n{}", functions.concat())
    }

    /// Appends the lines that the functions send to the record, one for each connection.
    pub(super) async fn write_record(&self, stop: CancellationToken) {
        let file = fs::File::options()
            .append(true)
            .open(self.dir.join("record"));
        let mut file = file.expect("open the record");
        loop {
            let (mut stream, _) = tokio::select! {
                biased;
                accepted = self.listener.accept() => accepted.expect("accept a connection"),
                () = stop.cancelled() => return,
            };
            let mut line = String::new();
            let _ = timeout(
                LINE_TIMEOUT,
                BufReader::new(&mut stream).read_line(&mut line),
            )
            .await;
            if line.ends_with('\n') {
                file.write_all(line.as_bytes()).expect("write the record");
            }
            let step = line.trim_end().split_once(" step ").map(|(_, step)| step);
            let is_failing = step.is_some() && step == self.failing_step.lock().as_deref();
            let is_rejected =
                line.contains(" consume ") && self.is_consumer_broken.load(Ordering::Relaxed);
            if is_failing || is_rejected {
                let _ = stream.write_all(b"the carrier is down").await;
            }
        }
    }

    /// What the functions have written.
    pub(super) fn read_record(&self) -> String {
        fs::read_to_string(self.dir.join("record")).expect("read the record")
    }
}

/// The fields of a manifest that run a command, with and without `--process`.
fn command_fields(words: &str) -> String {
    format!(
        "image = {{ from = \"{IMAGE}\", name = \"hearth/life\" }}\ncommand = [{words}]\nprocess.command = [{words}]"
    )
}
