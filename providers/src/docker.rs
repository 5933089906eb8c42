//! Functions of type `container`, through the API of a Docker engine.
//!
//! The engine may be missing, restart or hang at any time. So each call has a timeout, concurrent calls are bounded, a monitor
//! reports when the engine is lost and restored, and containers left by an interrupted start are removed once it is back.

mod adopt;
mod body;
pub(crate) mod credentials;
mod discovery;
pub(crate) mod engine;
mod guard;
pub(crate) mod image;
mod lambda;
mod launch;
mod leftovers;
mod logs;
mod name;
mod network;
mod reach;
pub(crate) mod registry;
mod run;
mod watch;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use bollard::models::ContainerSummary;
use bollard::query_parameters::StopContainerOptionsBuilder;
use protocol::{Function, Generation, InstanceId, Invocation, Phases, Reply};
use tokio::sync::mpsc;

use self::engine::{CallError, Engine};
use self::image::Images;
use self::name::labels;
use self::network::Networks;
use self::reach::EngineLocation;
use crate::callers::InstanceToken;
use crate::containers::firewall::{Firewall, FirewallRule};
use crate::contract::InstanceExit;
use crate::output::InstanceLog;
use crate::secrets::SecretDir;
use crate::watchers::Watchers;
use crate::{Error, FoundInstance, Invoke, Launch, LaunchSpec, Launched, ProviderEvent};

pub use self::engine::find_engine;
pub use self::leftovers::remove_leftovers;
pub use self::network::is_bridge;
pub use crate::containers::Setup;

/// Functions of type `container`. Clones share everything.
#[derive(Debug, Clone)]
pub struct Docker {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    setup: Setup,
    engine: Engine,
    images: Images,
    networks: Networks,
    engine_location: EngineLocation,
    instances: Instances,
    watchers: Watchers,
}

/// The containers that this process is responsible for.
#[derive(Debug, Default)]
struct Instances {
    up: Mutex<HashMap<InstanceId, RunningContainer>>,
    /// Names of the containers whose `start` or `run` is in progress.
    starting: Mutex<HashSet<String>>,
}

/// A container that is up.
#[derive(Debug, Default)]
struct RunningContainer {
    /// Why it exited, for its invocations.
    end: Arc<InstanceExit>,
    /// The function's output, for lines about its end. None while a `stdio` run owns it.
    log: Option<InstanceLog>,
    /// The token with which it calls the node.
    instance_token: Option<InstanceToken>,
    /// The files of its secrets.
    secrets: Option<SecretDir>,
    /// The firewall rule that lets it reach its Runtime API.
    firewall_rule: Option<FirewallRule>,
}

impl Instances {
    /// Records a container as running, with a new exit state. One that is known keeps its instance token.
    fn insert(&self, id: &InstanceId) -> Arc<InstanceExit> {
        let end = Arc::new(InstanceExit::default());
        self.up().entry(id.clone()).or_default().end = Arc::clone(&end);
        end
    }

    /// Stores a container's instance token, secret files and firewall rule, unless it has exited meanwhile.
    fn attach_resources(
        &self,
        id: &InstanceId,
        instance_token: Option<InstanceToken>,
        secrets: Option<SecretDir>,
        firewall_rule: Option<FirewallRule>,
    ) {
        if let Some(up) = self.up().get_mut(id) {
            up.instance_token = instance_token;
            up.secrets = secrets;
            up.firewall_rule = firewall_rule;
        }
    }

    /// Records where lines about the end of a container go.
    fn set_log(&self, id: &InstanceId, log: InstanceLog) {
        if let Some(up) = self.up().get_mut(id) {
            up.log = Some(log);
        }
    }

    /// Records the address of a container.
    fn set_address(&self, id: &InstanceId, address: IpAddr) {
        if let Some(instance_token) = self.up().get(id).and_then(|up| up.instance_token.as_ref()) {
            instance_token.set_address(address);
        }
    }

    fn remove(&self, id: &InstanceId) -> Option<RunningContainer> {
        self.up().remove(id)
    }

    fn log(&self, id: &InstanceId) -> Option<InstanceLog> {
        self.up().get(id)?.log.clone()
    }

    fn end(&self, id: &InstanceId) -> Option<Arc<InstanceExit>> {
        self.up().get(id).map(|up| Arc::clone(&up.end))
    }

    fn up(&self) -> std::sync::MutexGuard<'_, HashMap<InstanceId, RunningContainer>> {
        self.up.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn starting(&self) -> std::sync::MutexGuard<'_, HashSet<String>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Docker {
    /// Creates the provider. It never fails: a monitor keeps probing for a missing engine.
    pub fn connect(setup: Setup) -> Self {
        let (port, node) = (setup.callers.port(), setup.node.as_str());
        let firewall = Firewall::new(&setup.settings, port, node, &setup.tasks);
        let shared = Shared {
            engine: Engine::new(&setup.settings),
            images: Images::load(&setup.settings, &setup.data_dir),
            networks: Networks::new(&setup.settings.network, &setup.cluster, firewall),
            engine_location: EngineLocation::default(),
            instances: Instances::default(),
            watchers: Watchers::default(),
            setup,
        };
        let docker = Self {
            shared: Arc::new(shared),
        };
        let setup = &docker.shared.setup;
        setup.tasks.spawn(
            setup
                .stop
                .clone()
                .run_until_cancelled_owned(watch::monitor(docker.clone())),
        );
        setup.tasks.spawn(
            setup
                .stop
                .clone()
                .run_until_cancelled_owned(watch::follow_events(docker.clone())),
        );
        setup.tasks.spawn(
            setup
                .stop
                .clone()
                .run_until_cancelled_owned(image::maintain_images(docker.clone())),
        );
        docker
    }

    /// Stops and removes a container. Succeeds if it is gone or being removed already.
    async fn remove(&self, id: &str) -> Result<(), Error> {
        let engine = &self.shared.engine;
        let grace = self.shared.setup.stop_grace;
        let options = StopContainerOptionsBuilder::new().t(seconds(grace)).build();
        let stopped = engine
            .call_within(
                engine.call_timeout() + grace,
                "stopping a container",
                |docker| async move { docker.stop_container(id, Some(options)).await },
            )
            .await;
        match stopped {
            Ok(()) => {}
            Err(CallError::Answered { status: 404, .. }) => return Ok(()),
            // A container that cannot be stopped is removed by force.
            Err(CallError::Answered { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        self.remove_by_force(id).await
    }

    async fn remove_by_force(&self, id_or_name: &str) -> Result<(), Error> {
        leftovers::remove_by_force(&self.shared.engine, id_or_name).await
    }

    fn found_instance(&self, container: ContainerSummary) -> Option<FoundInstance> {
        let labels = container.labels?;
        let state = container.state?.to_string();
        Some(FoundInstance {
            id: container.id?.parse().ok()?,
            space: labels.get(labels::SPACE)?.parse().ok()?,
            function_id: labels.get(labels::FUNCTION)?.parse().ok()?,
            key: labels.get(labels::INSTANCE_KEY)?.parse().ok()?,
            generation: Generation(labels.get(labels::GENERATION)?.parse().ok()?),
            is_adoptable: state == "running"
                && labels
                    .get(labels::CONTRACT)
                    .is_some_and(|contract| contract == "http"),
            created_at: UNIX_EPOCH
                + Duration::from_secs(u64::try_from(container.created.unwrap_or(0)).unwrap_or(0)),
        })
    }
}

#[async_trait]
impl Launch for Docker {
    async fn start(&self, spec: LaunchSpec) -> Result<Launched, Error> {
        launch::start(self, spec).await
    }

    async fn run(
        &self,
        spec: LaunchSpec,
        invocation: &Invocation,
    ) -> (Phases, Result<Reply, Error>) {
        run::run(self, spec, invocation).await
    }

    async fn stop(&self, id: &InstanceId) -> Result<(), Error> {
        // From here on its exit is expected, so the watcher does not report it. `up` keeps its secret files until it has exited.
        let up = self.shared.instances.remove(id);
        if let Some(up) = &up {
            // The engine reports a lack of memory before the exit. The invocation that it ended may have led here in between.
            if let (Some(log), Some((why, at_us))) = (&up.log, up.end.why_and_when()) {
                log.add_notice(at_us, why);
            }
            up.end.record_loss("the instance was stopped");
        }
        self.remove(id.as_str()).await?;
        if up.is_none() && !self.shared.setup.secrets.names().is_empty() {
            // An earlier incarnation started it; `list` removes the secret files that it left.
            self.list().await?;
        }
        Ok(())
    }

    /// Omits containers whose `start` or `run` is in progress in this process: that removes them itself if it fails.
    async fn list(&self) -> Result<Vec<FoundInstance>, Error> {
        let setup = &self.shared.setup;
        let secrets = setup.secrets.names();
        let mut starting = self.shared.instances.starting().clone();
        let containers = leftovers::list(&self.shared.engine, setup).await?;
        starting.extend(self.shared.instances.starting().iter().cloned());
        let is_not_starting = |container: &ContainerSummary| {
            let names = container.names.iter().flatten();
            !names
                .map(|name| name.trim_start_matches('/'))
                .any(|name| starting.contains(name))
        };
        if !secrets.is_empty() {
            let names = containers
                .iter()
                .flat_map(|container| container.names.iter().flatten());
            let names: HashSet<_> = names.map(|name| name.trim_start_matches('/')).collect();
            let is_needed = |name: &str| names.contains(name) || starting.contains(name);
            setup.secrets.remove_unused(&secrets, is_needed);
        }
        Ok(containers
            .into_iter()
            .filter(is_not_starting)
            .filter_map(|container| self.found_instance(container))
            .collect())
    }

    async fn adopt(
        &self,
        found: &FoundInstance,
        function: Arc<Function>,
    ) -> Result<Arc<dyn Invoke>, Error> {
        adopt::adopt(self, found, &function).await
    }

    fn watch(&self) -> mpsc::Receiver<ProviderEvent> {
        self.shared.watchers.subscribe()
    }

    fn images(&self) -> Arc<Vec<String>> {
        self.shared.images.present()
    }

    fn is_available(&self) -> bool {
        !self.shared.engine.is_down()
    }

    async fn resolve_present(&self, image: &str) -> Result<Option<String>, Error> {
        image::resolve_present(self, image).await
    }

    async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        image::resolve_remote(self, image).await
    }
}

fn seconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis().div_ceil(1000)).unwrap_or(i32::MAX)
}

fn now_seconds() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}
