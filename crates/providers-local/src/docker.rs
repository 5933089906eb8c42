//! Functions of type `container`, through the API of a Docker engine.
//!
//! The engine may be missing, restart or hang at any time. So each call has a timeout, concurrent calls are bounded, a monitor
//! reports when the engine is lost and restored, and containers left by an interrupted start are removed once it is back.

mod adopt;
mod attach;
mod body;
mod diagnostics;
mod discovery;
mod disk;
pub(crate) mod engine;
mod exec;
mod extensions;
mod fault;
mod freeze;
mod guard;
pub(crate) mod image;
mod instances;
mod lambda;
mod launch;
mod leftovers;
mod logs;
mod name;
mod name_servers;
mod network;
mod oom;
mod private_names;
mod program;
mod reach;
mod run;
mod sandbox;
mod tmp;
mod usage;
mod volumes;
mod watch;

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bollard::models::ContainerSummary;
use bollard::query_parameters::StopContainerOptionsBuilder;
use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use protocol::image::StoredImage;
use protocol::one_off::CommandExit;
use protocol::{Failure, Function, Generation, InstanceId, Invocation, Phases, Reply};
use providers::{Disks, ExecSpec, InstanceUsage, Session};
use tokio::sync::mpsc;

use self::engine::{CallError, Engine};
use self::image::{Images, unrestricted};
use self::instances::{Instances, RunningContainer};
use self::name::labels;
use self::network::Networks;
use self::reach::EngineLocation;
use self::sandbox::Spares;
use crate::containers::firewall::Firewall;
use crate::containers::registry::registry_options;
use crate::containers::volumes::NodeDisks;
use crate::containers::volumes::store::DiskStore;
use crate::containers::{Setup, bytecode};
use crate::watchers::Watchers;
use crate::{
    Error, FoundInstance, Invoke, Launch, LaunchSpec, LaunchedInstance, ProbeFailure, ProbeScope,
    ProviderEvent,
};

pub use self::engine::find_engine;
pub use self::leftovers::remove_leftovers;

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
    spares: Spares,
    disks: DiskStore,
    disk_usage: volumes::Usage,
    extension_names: extensions::ExtensionNames,
    watchers: Watchers,
}

impl Docker {
    /// Creates the provider. It never fails: a monitor keeps probing for a missing engine.
    pub fn connect(setup: Setup) -> Self {
        let firewall = Firewall::new(&setup);
        let shared = Shared {
            engine: Engine::new(&setup.settings),
            images: Images::load(&setup.settings, &setup.data_dir),
            networks: Networks::new(&setup.settings.network, &setup.cluster, firewall),
            engine_location: EngineLocation::default(),
            instances: Instances::default(),
            spares: Spares::default(),
            disks: DiskStore::open(&setup, "engine"),
            disk_usage: volumes::Usage::default(),
            extension_names: extensions::ExtensionNames::default(),
            watchers: Watchers::default(),
            setup,
        };
        let docker = Self {
            shared: Arc::new(shared),
        };
        docker.spawn(watch::monitor(docker.clone()));
        docker.spawn(watch::follow_events(docker.clone()));
        docker.spawn(disk::enforce(docker.clone()));
        docker.spawn(volumes::maintain(docker.clone()));
        docker.spawn(image::maintain_images(docker.clone()));
        docker.spawn(network::maintain_firewall(docker.clone()));
        docker.spawn(name_servers::follow(docker.clone()));
        let spares = sandbox::maintain_spares(docker.clone());
        docker.shared.setup.tasks.spawn(spares);
        docker
    }

    /// Runs a container that connects to the node.
    ///
    /// # Errors
    /// The first step that failed.
    pub async fn probe(&self, scope: ProbeScope) -> Result<(), ProbeFailure> {
        sandbox::probe(self, scope).await
    }

    /// Runs a task until it ends or the node stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let Setup { tasks, stop, .. } = &self.shared.setup;
        tasks.spawn(stop.clone().run_until_cancelled_owned(task));
    }

    /// Stops and removes a container. Succeeds if it is gone or being removed already.
    async fn remove(&self, id: &str, stop_timeout: Option<Duration>) -> Result<(), Error> {
        let engine = &self.shared.engine;
        let grace = stop_timeout.unwrap_or(self.shared.setup.stop_grace);
        let options = StopContainerOptionsBuilder::new().t(seconds(grace)).build();
        let stopped = engine
            .call_with(
                stop_timeout.is_none(),
                engine.call_timeout() + grace,
                "stopping a container",
                |docker| async move { docker.stop_container(id, Some(options)).await },
            )
            .await;
        match stopped {
            Ok(_) => {}
            Err(CallError::Answered { status: 404, .. }) => return Ok(()),
            // A container that cannot be stopped is removed by force.
            Err(CallError::Answered { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        self.remove_by_force(id).await
    }

    /// The stop timeout with which a container with volumes was created.
    async fn saved_stop_timeout(&self, id: &InstanceId) -> Option<Duration> {
        let inspected = self.shared.engine.inspect(id.as_str()).await.ok()?;
        inspected.mounts?.into_iter().find(volumes::is_disk)?;
        Some(Duration::from_secs(
            inspected.config?.stop_timeout?.try_into().ok()?,
        ))
    }

    async fn remove_by_force(&self, id_or_name: &str) -> Result<(), Error> {
        leftovers::remove_by_force(&self.shared.engine, id_or_name).await
    }

    async fn remove_orphaned_sandboxes(&self) {
        let shared = &self.shared;
        let is_owned = |name: &str| shared.instances.sandboxes.lock().contains(name);
        if let Err(error) = sandbox::remove_orphans(&shared.engine, &shared.setup, is_owned).await {
            tracing::debug!(%error, "unused network sandboxes could not be removed yet");
        }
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
            is_adoptable: matches!(state.as_str(), "running" | "paused")
                && labels
                    .get(labels::CONTRACT)
                    .is_some_and(|contract| contract == "http"),
            created_at: UNIX_EPOCH
                + Duration::from_secs(u64::try_from(container.created.unwrap_or(0)).unwrap_or(0)),
        })
    }
}

#[boxed_async]
impl Launch for Docker {
    async fn start(&self, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
        let function = Arc::clone(&spec.function);
        let launched = launch::start(self, spec).await?;
        bytecode::compile_in_background(self, &self.shared.setup, &function);
        Ok(launched)
    }

    async fn run(
        &self,
        spec: LaunchSpec,
        invocation: &Invocation,
    ) -> (Phases, Result<Reply, Error>) {
        run::run(self, spec, invocation).await
    }

    async fn missing_isolation(&self) -> Option<&'static str> {
        let networks = &self.shared.networks;
        let network = networks.resolve(&self.shared.engine, true);
        networks.firewall.missing_isolation(network).await
    }

    async fn find_program(&self, spec: LaunchSpec) -> Result<(), Error> {
        program::find(self, &spec).await
    }

    async fn attach(
        &self,
        spec: LaunchSpec,
        invocation: &Invocation,
        session: Session,
    ) -> Result<CommandExit, Error> {
        attach::run(self, &spec, invocation, session).await
    }

    async fn exec(
        &self,
        id: &InstanceId,
        spec: ExecSpec,
        session: Session,
    ) -> Result<CommandExit, Error> {
        exec::run(self, id, spec, session).await
    }

    async fn stop(&self, id: &InstanceId) -> Result<(), Error> {
        lambda::shut_down_extensions(self, id).await;
        // From here on its exit is expected, so the watcher does not report it. `up` keeps its secret files until it has exited.
        let up = self.shared.instances.remove(id);
        if let Some(up) = &up {
            // The engine reports a lack of memory before the exit. The invocation that it ended may have led here in between.
            if let (Some(log), Some((why, at_us))) = (&up.log, up.end.why_and_when()) {
                log.report_crash(at_us, why);
            }
            up.end.record_loss("the instance was stopped");
        }
        // A frozen process handles no signal. If it cannot be thawed, the engine kills it after the grace period.
        let engine = &self.shared.engine;
        let thawed = match &up {
            Some(up) => up.freezer.thaw(engine, id).await,
            None => freeze::thaw_inherited(engine, id.as_str())
                .await
                .map_err(Error::from),
        };
        if let Err(error) = thawed {
            tracing::debug!(instance = %id, %error, "container not thawed before its stop");
        }
        let stop_timeout = match &up {
            Some(up) => up.stop_timeout,
            None => self.saved_stop_timeout(id).await,
        };
        self.remove(id.as_str(), stop_timeout).await?;
        if up.is_none() {
            self.remove_orphaned_sandboxes().await;
        }
        if up.is_none() && !self.shared.setup.secrets.names().is_empty() {
            // An earlier incarnation started it; `list` removes the secret files that it left.
            self.list().await?;
        }
        Ok(())
    }

    async fn kill_stopping(&self, id: &InstanceId) -> Result<(), Error> {
        self.remove_by_force(id.as_str()).await
    }

    fn disks(&self) -> Option<Arc<dyn Disks>> {
        Some(Arc::new(NodeDisks(self.clone())))
    }

    async fn freeze(&self, id: &InstanceId) -> Result<(), Error> {
        let freezer = self.shared.instances.freezer(id)?;
        freezer.freeze(&self.shared.engine, id).await
    }

    async fn thaw(&self, id: &InstanceId) -> Result<(), Error> {
        let freezer = self.shared.instances.freezer(id)?;
        freezer.thaw(&self.shared.engine, id).await
    }

    async fn usage(&self, id: &InstanceId) -> Option<InstanceUsage> {
        usage::measure(&self.shared.engine, id).await
    }

    async fn check_sleep(
        &self,
        id: &InstanceId,
        runtime_api: Option<std::net::SocketAddr>,
    ) -> Result<u64, String> {
        let freezer = self.shared.instances.freezer(id);
        let cgroup = freezer.map_err(|error| error.to_string())?.cgroup().await;
        let cgroup = cgroup.ok_or("the node has no access to its cgroup")?;
        crate::containers::sleep::check(&self.shared.setup, cgroup, runtime_api).await
    }

    async fn reclaim_memory(&self, id: &InstanceId) -> Option<u64> {
        let freezer = self.shared.instances.freezer(id).ok()?;
        freezer.reclaim_memory().await
    }

    /// Omits containers whose `start` or `run` is in progress in this process: that removes them itself if it fails.
    async fn list(&self) -> Result<Vec<FoundInstance>, Error> {
        // The caller may remove the containers that it finds.
        crate::containers::volumes::save_hostnames(self).await;
        let setup = &self.shared.setup;
        let secrets = setup.secrets.names();
        let mut starting = self.shared.instances.starting.lock().clone();
        let containers = leftovers::list(&self.shared.engine, setup).await?;
        starting.extend(self.shared.instances.starting.lock().iter().cloned());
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

    fn set_private_names(&self, names: Arc<dyn providers::PrivateNames>) {
        self.shared.setup.start_names(names, self.clone());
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

    async fn import_image(
        &self,
        archive: BoxStream<'static, io::Result<Bytes>>,
        name: Option<&str>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        image::import(self, archive, name).await
    }

    async fn resolve_tag(&self, image: &str) -> Option<(String, SystemTime)> {
        image::resolve_tag(self, image).await.ok().flatten()
    }

    async fn export_image(&self, digest: &str) -> Result<StoredImage, Error> {
        image::export(self, digest).await
    }

    async fn can_export_image(&self, digest: &str) -> bool {
        image::can_export(self, digest).await
    }

    async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        image::resolve_remote(self, image).await
    }

    async fn resolve_local(&self, image: &str) -> Result<Vec<String>, Error> {
        // Adds it to the digests that peers learn.
        if image::resolve_present(self, image).await?.is_none() {
            return Ok(Vec::new());
        }
        unrestricted::resolve_local(&self.shared.engine, &self.shared.setup.settings, image).await
    }

    async fn check_registry(&self, image: &str) -> Result<(), Error> {
        crate::containers::registry::check_address(&self.shared.setup, image).await
    }

    async fn pull_into_space(
        &self,
        pull: protocol::image::ImagePull<'_>,
    ) -> Result<protocol::package::Digest, protocol::Failure> {
        crate::containers::registry::pull_into_space(&self.shared.setup, pull).await
    }

    async fn image_volumes(
        &self,
        image: protocol::image::ImagePull<'_>,
    ) -> Result<Vec<String>, Error> {
        let Shared { engine, setup, .. } = &*self.shared;
        match image::lookup::volumes(engine, image).await? {
            Some(paths) => Ok(paths),
            None => crate::containers::registry::image_volumes(setup, image).await,
        }
    }

    async fn resolve_public(&self, image: &str) -> Result<String, Error> {
        let Shared { engine, setup, .. } = &*self.shared;
        let registries = registry_options(setup);
        unrestricted::resolve_public(engine, &setup.settings, &registries, image).await
    }
}

fn seconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis().div_ceil(1000)).unwrap_or(i32::MAX)
}

fn now_seconds() -> u64 {
    support::clock::local_ms() / 1000
}
