//! Schedules the probe that runs a real container, and caches its result for the checks. See docs/adr/0091.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use actors::view::Readiness;
use boxed_async::boxed_async;
use catalog::Registry;
use protocol::function::Provider;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::doctor::Doctor;

/// The pause after a probe that passed.
const INTERVAL: Duration = Duration::from_mins(1);
/// The pause after one that failed. It is longer than the node takes to restore flushed firewall rules.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// How long a check waits for the first result. It is within `doctor::TIME_MAX`.
const FIRST_RESULT_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a container, and tests what it can reach.
#[boxed_async]
pub trait ContainerProbe: fmt::Debug + Send + Sync {
    /// Runs one probe, within a bounded time.
    ///
    /// # Errors
    /// The first step that failed.
    async fn run(&self, tests_private_names: bool) -> Result<(), ContainerProblem>;
}

/// Why containers do not work on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerProblem {
    /// The step that failed.
    pub step: ProbeStep,
    pub text: String,
    pub remedy: String,
}

/// The steps of a probe, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeStep {
    /// The node has had a runtime at some time since it started.
    Runtime,
    /// A container starts.
    Start,
    /// It connects to its node.
    Node,
    /// It connects to a private name.
    PrivateNames,
    /// The kernel routes its packets to other machines.
    Forwarding,
}

/// What the cluster needs from a node's container runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    /// The cluster has no functions yet, and containers are the only kind that this node can run itself.
    Expected,
    Containers,
    /// Some containers have private names.
    PrivateNames,
}

/// The facts for the rule.
#[derive(Debug)]
pub(crate) struct Probed {
    pub(crate) demand: Demand,
    pub(crate) outcome: Result<(), ContainerProblem>,
    /// Whether another live node can run containers.
    pub(crate) has_peer_with_runtime: bool,
}

/// The latest result of a node's probe.
#[derive(Debug, Default)]
pub(crate) struct ProbeCache {
    latest: watch::Sender<Option<Result<(), ContainerProblem>>>,
    first_wanted: Notify,
}

impl Demand {
    /// Returns `None` if nothing suggests that the node is meant to run containers.
    pub(crate) fn of(registry: &Registry, allows_processes: bool) -> Option<Self> {
        let functions = || registry.iter().map(|registered| &registered.function);
        if functions().any(|function| function.has_private_name()) {
            Some(Self::PrivateNames)
        } else if functions().any(|function| matches!(function.provider, Provider::Container(_))) {
            Some(Self::Containers)
        } else {
            (!allows_processes && functions().next().is_none()).then_some(Self::Expected)
        }
    }
}

impl ProbeCache {
    /// Returns the latest result. The first caller starts a probe, and waits briefly for it.
    pub(crate) async fn get(&self) -> Option<Result<(), ContainerProblem>> {
        let mut latest = self.latest.subscribe();
        if latest.borrow().is_none() {
            self.first_wanted.notify_one();
        }
        let known = timeout(FIRST_RESULT_TIMEOUT, latest.wait_for(Option::is_some)).await;
        known.ok()?.ok()?.clone()
    }

    /// Probes periodically while there is demand, until the future is dropped.
    pub(crate) async fn refresh(
        &self,
        probe: &dyn ContainerProbe,
        demand: impl Fn() -> Option<Demand>,
    ) {
        loop {
            self.latest.send_replace(None);
            let _ = timeout(INTERVAL, self.first_wanted.notified()).await;
            let mut has_just_passed = false;
            while let Some(demand) = demand() {
                let outcome = probe.run(demand != Demand::Containers).await;
                let has_passed = outcome.is_ok();
                // Report a new failure only if it repeats, because an engine restarts and flushed rules come back.
                if has_passed || !has_just_passed {
                    self.publish(outcome);
                }
                has_just_passed = has_passed;
                sleep(if has_passed { INTERVAL } else { RETRY_INTERVAL }).await;
            }
        }
    }

    fn publish(&self, outcome: Result<(), ContainerProblem>) {
        let before = self.latest.send_replace(Some(outcome.clone()));
        match (before.and_then(Result::err), outcome) {
            (None, Err(problem)) if problem.step != ProbeStep::Runtime => {
                tracing::warn!(
                    problem = problem.text,
                    remedy = problem.remedy,
                    "container probe failed"
                );
            }
            (Some(_), Ok(())) => tracing::info!("container probe passes again"),
            _ => {}
        }
    }
}

impl Doctor {
    /// Keeps the result of the container probe current, until the future is dropped.
    pub async fn run_container_probe(self: Arc<Self>) {
        if let Some(probe) = &self.args.container_probe {
            let demand = || {
                self.demand(
                    self.args.control.view.readiness(),
                    &self.args.control.registry.get(),
                )
            };
            self.probed.refresh(&**probe, demand).await;
        }
    }

    /// Returns `None` if the check does not apply, or the first probe has not finished.
    pub(crate) async fn probe_containers(
        &self,
        readiness: Readiness,
        registry: &Registry,
    ) -> Option<Probed> {
        self.args.container_probe.as_ref()?;
        let demand = self.demand(readiness, registry)?;
        let outcome = self.probed.get().await?;
        let members = self.args.members.borrow();
        let mut peers = members.values();
        let has_peer_with_runtime = peers.any(|member| member.is_alive && member.state.has_engine);
        Some(Probed {
            demand,
            outcome,
            has_peer_with_runtime,
        })
    }

    /// A node that starts, stops or is drained for maintenance is not expected to run containers.
    fn demand(&self, readiness: Readiness, registry: &Registry) -> Option<Demand> {
        if matches!(readiness, Readiness::Ready) {
            Demand::of(registry, self.args.settings.process.allow)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[derive(Debug, Default)]
    struct Fake {
        is_broken: Mutex<bool>,
        /// Whether each run tested private names.
        runs: Mutex<Vec<bool>>,
    }

    #[boxed_async]
    impl ContainerProbe for Fake {
        async fn run(&self, tests_private_names: bool) -> Result<(), ContainerProblem> {
            self.runs.lock().push(tests_private_names);
            if !*self.is_broken.lock() {
                return Ok(());
            }
            sleep(Duration::from_millis(2500)).await;
            Err(ContainerProblem {
                step: ProbeStep::Node,
                text: String::new(),
                remedy: String::new(),
            })
        }
    }

    /// Runs a test beside the task that refreshes the cache.
    async fn with_cache(demand: Option<Demand>, test: impl AsyncFnOnce(&ProbeCache, &Fake)) {
        let cache = ProbeCache::default();
        let fake = Fake::default();
        tokio::select! {
            () = cache.refresh(&fake, || demand) => panic!("the task ended"),
            () = test(&cache, &fake) => {}
        }
    }

    /// Reads the cache once a second, and returns the first second in which it has the expected result.
    async fn seconds_until(cache: &ProbeCache, has_passed: bool) -> Option<u64> {
        for second in 0..300 {
            if cache.get().await.unwrap().is_ok() == has_passed {
                return Some(second);
            }
            sleep(Duration::from_secs(1)).await;
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn broken_path_is_reported_within_90_s_and_its_repair_within_20_s() {
        with_cache(Some(Demand::PrivateNames), async |cache, fake| {
            assert_eq!(cache.get().await, Some(Ok(())));
            *fake.is_broken.lock() = true;
            assert!(seconds_until(cache, false).await.unwrap() < 90);
            *fake.is_broken.lock() = false;
            assert!(seconds_until(cache, true).await.unwrap() < 20);
            assert_eq!(*fake.runs.lock(), [true; 4]);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn single_failure_is_not_reported() {
        with_cache(Some(Demand::Containers), async |cache, fake| {
            assert_eq!(cache.get().await, Some(Ok(())));
            let outage = async {
                *fake.is_broken.lock() = true;
                sleep(INTERVAL + Duration::from_secs(10)).await;
                *fake.is_broken.lock() = false;
            };
            assert_eq!(tokio::join!(seconds_until(cache, false), outage).0, None);
            assert_eq!(*fake.runs.lock(), [false; 6]);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn first_check_waits_for_a_failure() {
        with_cache(Some(Demand::Expected), async |cache, fake| {
            *fake.is_broken.lock() = true;
            assert_eq!(seconds_until(cache, false).await, Some(0));
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn no_container_runs_without_demand() {
        with_cache(None, async |cache, fake| {
            sleep(INTERVAL * 5).await;
            assert_eq!(cache.get().await, None);
            assert!(fake.runs.lock().is_empty());
        })
        .await;
    }
}
