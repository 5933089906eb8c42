//! The `life` scenario: an application runs on three managed machines with authentication, under concurrent user
//! actions, maintenance and faults.
//!
//! `plan` generates actions from a seed, `actions` and `repairs` perform them, and `clients` generates load. All record
//! into a `History`, which `checks` verifies against the guarantees. In runs with containers, `databases` does the same
//! for a second application.

mod actions;
mod application;
mod checks;
mod clients;
mod containers;
mod databases;
mod ledger;
mod outages;
mod plan;
mod repairs;
mod tokens;
mod writers;

use std::fmt::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::clock::Clock;
use crate::heavy_load::{HeavyLoad, Scale};
use crate::issuer::Issuer;
use crate::machines::{Machine, Site, WAIT_MAX, wait_healthy};
use crate::node::Node;
use crate::process::with_environment;
use application::{Application, COPIES};
use checks::{Check, History, KNOWN_FAILURES};
use containers::{Engines, RUNTIMES};
use ledger::Ledger;
pub use plan::Plan;

/// How long the cluster may take after the last repair to end its work, and to pass `hearth doctor`.
const SETTLED: Duration = Duration::from_secs(90);
/// How long an instance may outlast its release or its node.
const STOPPED: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The violations of each check that the report shows.
const DETAILS_MAX: usize = 5;

/// How the scenario runs its functions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Instances {
    /// Local commands.
    Processes,
    /// Containers of the native runtime on two machines, and of a Docker engine on the third. Adds the databases.
    Containers,
}

/// One run.
#[derive(Debug)]
struct Life {
    machines: [Machine; 3],
    clocks: [Clock; 3],
    application: Application,
    /// Only with containers.
    ledger: Option<Ledger>,
    issuer: Issuer,
    history: Mutex<History>,
    locks: actions::Locks,
    /// Only with containers. Dropped before the site, whose namespace an engine uses.
    engines: Option<Engines>,
    site: Site,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    plan: Plan,
    summary: String,
    broken: Vec<(Check, String)>,
    /// The checks that need containers, in a run without them.
    skipped: Vec<Check>,
    /// The directory with all logs, after a failure.
    kept: Option<PathBuf>,
}

/// Runs a plan. `programs` is the directory of the programs `shop` and `workflow`.
///
/// # Panics
/// Without root, or when the cluster or the first release cannot be set up.
pub async fn run(plan: Plan, instances: Instances, programs: &Path) -> Outcome {
    let life = Arc::new(Box::pin(Life::start(instances, programs)).await);
    let tasks = TaskTracker::new();
    let stop = CancellationToken::new();
    let ended = CancellationToken::new();
    let record = tasks.spawn({
        let life = Arc::clone(&life);
        let ended = ended.clone();
        async move { life.application.write_record(ended).await }
    });
    let machines = life.machines.clone();
    let nodes = move || machines.iter().map(Machine::node).collect();
    let heavy_load = Box::pin(HeavyLoad::start(Scale::FULL, ":live", nodes)).await;
    let begun = Instant::now();
    let clients = tasks.spawn(Box::pin(Arc::clone(&life).run_clients(stop.clone())));
    let steps = plan.steps().iter().map(|&step| {
        let life = Arc::clone(&life);
        let task = tasks.spawn(async move {
            sleep_until(begun + step.at).await;
            Box::pin(life.act(step)).await;
        });
        async move { task.await.map_err(|error| format!("{step}: {error}")) }
    });
    let mut outcomes = join_all(steps).await;
    stop.cancel();
    outcomes.push(clients.await.map_err(|error| format!("clients: {error}")));
    let faults = life.history.lock().faults.clone();
    let heavy_history = heavy_load.stop(faults).await;
    heavy_history.save(life.site.dir());
    let finish = tasks.spawn(Box::pin(Arc::clone(&life).finish()));
    outcomes.push(
        finish
            .await
            .map_err(|error| format!("after the last repair: {error}")),
    );
    ended.cancel();
    outcomes.push(record.await.map_err(|error| format!("record: {error}")));

    let mut life = Arc::into_inner(life).expect("all tasks have ended");
    let history = life.history.get_mut();
    for detector in life.ledger.iter().flat_map(|ledger| &ledger.detectors) {
        history.databases.starts.extend(detector.take_starts());
    }
    let record = life.application.read_record();
    let mut broken = history.evaluate(&record);
    let mut summary = history.summary(&record);
    let heavy_findings = heavy_history.evaluate();
    let _ = write!(summary, "; {}", heavy_findings.counts);
    for (violation, what) in heavy_findings.broken {
        broken.push((Check::HeavyLoad(violation), what));
    }
    let runtimes: &[&str] = match instances {
        Instances::Processes => &["process"],
        Instances::Containers => &RUNTIMES,
    };
    for runtime in runtimes {
        let [started, served] =
            ["start", "serve"].map(|kind| record.matches(&format!(" {kind} {runtime}\n")).count());
        let _ = write!(
            summary,
            "; {started} {runtime} instances, of which {served} served"
        );
        if started == 0 {
            broken.push((
                Check::InstancesRun,
                format!("no {runtime} instance has started"),
            ));
        }
    }
    broken.extend(
        outcomes
            .into_iter()
            .filter_map(Result::err)
            .map(|what| (Check::ActionEnds, what)),
    );
    let all = checks::PROMISES.into_iter().map(|(check, _)| check);
    let skipped = all
        .filter(|check| check.needs_containers() && instances == Instances::Processes)
        .collect();
    let mut outcome = Outcome {
        plan,
        summary,
        broken,
        skipped,
        kept: None,
    };
    if !outcome.is_ok() {
        let dir = life.site.preserve();
        std::fs::write(dir.join("actions"), outcome.plan.to_string()).expect("write the actions");
        std::fs::write(dir.join("history"), format!("{history:#?}")).expect("write the history");
        outcome.kept = Some(dir);
    }
    outcome
}

impl Life {
    async fn start(instances: Instances, programs: &Path) -> Self {
        let mut site = Site::namespaces(3).set("node.labels.runtime=native");
        let issuer = Issuer::start(site.test_address())
            .await
            .expect("start the identity provider");
        let [n1, n2] = site.machines();
        let mut engines = None;
        let mut env = vec![("SSL_CERT_FILE".to_owned(), issuer.certificate_file())];
        if instances == Instances::Containers {
            let Engines { builder, of_n3, .. } =
                engines.insert(Engines::start(&site, programs).await);
            env.push(("DOCKER_HOST".to_owned(), builder.engine().host().to_owned()));
            site = site
                .set("node.labels.runtime=docker")
                .set("containers.runtime=engine")
                .set(&format!("docker.host={}", of_n3.engine().host()));
        }
        let [n3] = site.machines();
        let machines = [n1, n2, n3];
        let clocks = machines.each_ref().map(|machine| {
            let clock = Clock::new(site.dir().join(format!("{}-clock", machine.name())));
            machine.set_env([clock.env(), env.clone()].concat());
            clock
        });
        let [first, second, third] = &machines;
        let token = first.init(&[]).await;
        first.start().await;
        tokio::join!(second.join(&token), third.join(&token));
        wait_healthy(&machines.each_ref()).await;
        let application =
            Application::create(site.dir(), programs, site.test_address(), &issuer.url).await;
        let mut ledger = None;
        if instances == Instances::Containers {
            ledger = Some(Ledger::create(site.dir(), site.test_address()).await);
        }
        let life = Self {
            machines,
            clocks,
            application,
            ledger,
            issuer,
            history: Mutex::default(),
            locks: actions::Locks::default(),
            engines,
            site,
        };
        Box::pin(life.set_up_databases()).await;
        life.set_up_application().await;
        life.set_up_tokens().await;
        life
    }

    /// Lets the work end, and looks for what is left over.
    async fn finish(self: Arc<Self>) {
        wait_healthy(&self.machines.each_ref()).await;
        self.read_ends().await;
        self.wait_for_notifications().await;
        Box::pin(self.break_worker()).await;
        self.expect(Check::DoctorIsClean, SETTLED, || async {
            let mut findings = self.machines[0].doctor().await.findings;
            // The CPUs, the disk and the memory depend on the machine of the test, and the provider is down on purpose.
            findings.retain(|finding| {
                !["cpu", "disk", "memory", "identity_providers", "trust_rules"]
                    .contains(&finding.check.as_str())
            });
            findings.first().map(|finding| format!("{finding:?}"))
        })
        .await;
        let live = self.visit(&self.machines[0]).await.unwrap_or_default();
        self.expect(Check::OldReleaseStops, STOPPED, || async {
            let mut old = self
                .application
                .releases()
                .into_iter()
                .filter(|release| !live.starts_with(&format!("{release} ")));
            old.find(|release| self.application.is_running(release))
        })
        .await;
        self.expect(Check::WorkerRuns, SETTLED, || async {
            let release = live.split(' ').next().unwrap_or_default();
            let count = self.application.count_processes("consumer", release);
            (count != COPIES).then(|| format!("{count} copies of {release:?}, expected {COPIES}"))
        })
        .await;
        Box::pin(self.finish_databases()).await;
        self.history.lock().ended_ms = now_ms();
        if self.engines.is_some() {
            // Containers outlive a killed node. What outlives one that stops in order, it has lost track of.
            let nodes = self.machines.each_ref().map(Machine::node);
            nodes.iter().for_each(Node::term);
            join_all(nodes.iter().map(|node| node.exited(WAIT_MAX))).await;
        }
        self.machines.iter().for_each(Machine::kill9);
        let dir = self.site.dir().display().to_string();
        self.expect(Check::NothingIsLeft, STOPPED, || async {
            with_environment(&dir).pop().or_else(|| {
                self.machines.iter().find_map(|machine| {
                    let id = self.containers(machine).pop()?;
                    Some(format!("the container {id} of {}", machine.name()))
                })
            })
        })
        .await;
    }

    /// Notes a violation if `find_fault` still finds one after `bound`.
    async fn expect<F>(&self, check: Check, bound: Duration, mut find_fault: impl FnMut() -> F)
    where
        F: Future<Output = Option<String>>,
    {
        let deadline = Instant::now() + bound;
        while let Some(fault) = find_fault().await {
            if Instant::now() >= deadline {
                return self.history.lock().broken.push((check, fault));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Outcome {
    /// Whether all checks passed, except the known failures.
    pub fn is_ok(&self) -> bool {
        self.broken
            .iter()
            .all(|(check, _)| KNOWN_FAILURES.contains(check))
    }

    /// A summary in Markdown, which names the promises that were not checked, and has all details if one was broken.
    pub fn markdown(&self) -> impl fmt::Display {
        fmt::from_fn(move |f| {
            let (skipped, checked): (Vec<_>, Vec<_>) = checks::PROMISES
                .into_iter()
                .partition(|(check, _)| self.skipped.contains(check));
            let held = checked
                .iter()
                .filter(|(check, _)| self.broken.iter().all(|(broken, _)| broken != check))
                .count();
            let actions = self.plan.steps().len();
            let count = checked.len();
            writeln!(
                f,
                "Over {actions} actions, {held} of {count} checked promises held."
            )?;
            if !skipped.is_empty() {
                writeln!(
                    f,
                    "\n**This run did not test databases or volumes.** It ran without `--containers`, so these promises were not checked:\n"
                )?;
            }
            for (_, promise) in skipped {
                writeln!(f, "- {promise}")?;
            }
            if !self.broken.is_empty() {
                writeln!(f, "\n```text\n{self}```")?;
            }
            Ok(())
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} actions; {}", self.plan.steps().len(), self.summary)?;
        for (check, promise) in checks::PROMISES {
            let violations: Vec<_> = self
                .broken
                .iter()
                .filter(|violation| violation.0 == check)
                .collect();
            let verdict = match (violations.len(), KNOWN_FAILURES.contains(&check)) {
                (0, _) if self.skipped.contains(&check) => {
                    "skipped, since it needs containers".to_owned()
                }
                (0, false) => "held".to_owned(),
                (count, true) => format!("known failure, {count} violations"),
                (count, false) => format!("BROKEN, {count} violations"),
            };
            writeln!(f, "{promise}: {verdict}")?;
            for (_, what) in violations.iter().take(DETAILS_MAX) {
                writeln!(f, "    {what:.400}")?;
            }
        }
        if let Some(dir) = &self.kept {
            let dir = dir.display();
            writeln!(
                f,
                "the actions, as second, action, machine and seconds:\n{}",
                self.plan
            )?;
            writeln!(
                f,
                "all logs are kept in {dir}; delete lines of {dir}/actions, and replay it with --actions"
            )?;
        }
        Ok(())
    }
}

/// The true time, which the application writes too.
fn now_ms() -> u64 {
    protocol::time::unix_ms(SystemTime::now())
}
