//! The native runtime, which runs `container` functions without an engine by using the `container-runtime` crate.

mod activity;
mod adopt;
mod attach;
mod background;
mod build;
mod disk;
mod exec;
mod fault;
mod images;
mod instance;
mod launch;
mod name_servers;
mod networks;
mod private_names;
mod probe;
mod program;
mod run;
mod spares;
mod volumes;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use boxed_async::boxed_async;
use bytes::Bytes;
use container::{Cgroup, Runtime};
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use protocol::image::StoredImage;
use protocol::one_off::CommandExit;
use protocol::{Failure, Function, InstanceId, Invocation, Phases, Reply};
use providers::{BuildStep, Disks, ExecSpec, InstanceUsage, Session, StartObserver, StepOutcome};
use tokio::sync::mpsc;

use self::activity::Sample;
use self::background::blocking;
use self::disk::DiskUsers;
use self::images::Images;
use self::instance::Instance;
use self::networks::{Network, Networks};
use self::spares::Spares;
use crate::containers::firewall::forwarding;
use crate::containers::volumes::NodeDisks;
use crate::containers::{Setup, bytecode, provider};
use crate::watchers::Watchers;
use crate::{
    Error, FoundInstance, Invoke, Launch, LaunchSpec, LaunchedInstance, ProbeFailure, ProbeScope,
    ProviderEvent,
};

pub use container::init::main as init;

/// The first argument with which the node's binary must call [`init`].
pub const INIT_COMMAND: &str = "container-init";

/// The subdirectory of the node's directory that holds containers.
const CONTAINERS_DIR: &str = "containers";

/// The native runtime. Clones share everything.
#[derive(Debug, Clone)]
pub struct Native(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    setup: Setup,
    runtime: Runtime,
    /// Why containers get no user namespace on this machine.
    user_namespace_failure: Option<String>,
    images: Images,
    networks: Networks,
    spares: Spares,
    disk_users: DiskUsers,
    volumes: volumes::Mounts,
    /// The instances that became ready, in this run of the node or an earlier one.
    instances: Mutex<HashMap<InstanceId, Arc<Instance>>>,
    watchers: Watchers,
}

impl Native {
    /// Checks that this machine runs containers, and takes over those that an earlier run of the node left. `binary` is the node's.
    ///
    /// # Errors
    /// Why the native runtime cannot be used, and what to do.
    pub async fn open(setup: Setup, binary: &Path) -> Result<Self, String> {
        let dir = setup.data_dir.join(CONTAINERS_DIR);
        let binary = binary.to_owned();
        let opened = blocking(&setup.tasks, move || {
            let runtime = Runtime::open(&dir, &binary, INIT_COMMAND)?;
            let recovered = runtime.recover()?;
            // Skip the check if containers are already running. They prove the same, and the check would fail on a
            // full disk.
            if recovered.is_empty() {
                runtime.check()?;
            }
            let failure = fault::user_namespace_failure(&runtime);
            Ok::<_, container::Error>((runtime, recovered, failure))
        });
        let (runtime, recovered, user_namespace_failure) =
            opened.await.map_err(|error| error.to_string())?;
        let networks = Networks::new(&setup).await?;
        if let Some(why) = &user_namespace_failure {
            tracing::warn!(why, "containers run without user namespaces");
        }
        let images = Images::open(&setup, user_namespace_failure.is_none());
        let native = Self(Arc::new(Shared {
            images: images
                .map_err(|error| format!("opening the images in node.data_dir: {error}"))?,
            spares: Spares::default(),
            disk_users: DiskUsers::default(),
            volumes: volumes::Mounts::open(&setup),
            instances: Mutex::default(),
            watchers: Watchers::default(),
            networks,
            runtime,
            user_namespace_failure,
            setup,
        }));
        for (container, output, labels) in recovered {
            adopt::recover(&native, container, output, labels);
        }
        // A node that never runs or probes a container leaves the machine's network as it is.
        if native.0.networks.was_used() {
            native.0.spares.request(Network::Open);
        }
        let Setup { tasks, stop, .. } = &native.0.setup;
        tasks.spawn(spares::maintain(native.clone()));
        tasks.spawn(disk::enforce(native.clone()));
        tasks.spawn(NodeDisks(native.clone()).remove_incomplete());
        let rules = networks::maintain(native.clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(rules));
        let name_servers = name_servers::follow(native.clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(name_servers));
        metrics::gauge!("hearth_engine_up").set(1.0);
        Ok(native)
    }

    /// Checks the requirements of [`Native::open`] without a node, and without changing the machine's network. Blocks
    /// for milliseconds.
    ///
    /// # Errors
    /// Why the native runtime cannot be used, and what to do.
    pub async fn check_machine(data_dir: &Path, binary: &Path) -> Result<(), String> {
        Runtime::open(&data_dir.join(CONTAINERS_DIR), binary, INIT_COMMAND)
            .and_then(|runtime| runtime.check())
            .map_err(|error| error.to_string())?;
        forwarding::check().await
    }

    /// Runs a container that connects to the node.
    ///
    /// # Errors
    /// The first step that failed.
    pub async fn probe(&self, scope: ProbeScope) -> Result<(), ProbeFailure> {
        probe::probe(self, scope).await
    }

    /// Returns the reason if user namespaces are unavailable on this machine.
    pub fn user_namespace_failure(&self) -> Option<&str> {
        self.0.user_namespace_failure.as_deref()
    }

    /// Returns whether containers can reach one of this machine's DNS servers. Servers on loopback are unreachable.
    pub fn can_resolve_names() -> bool {
        container::resolv_conf().is_some()
    }

    /// Removes the containers that an earlier run left, for a node that now uses an engine.
    pub async fn remove_leftovers(setup: &Setup, binary: &Path) {
        let dir = setup.data_dir.join(CONTAINERS_DIR);
        let binary = binary.to_owned();
        if !dir
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_some())
        {
            return;
        }
        let removal = blocking(&setup.tasks, move || {
            let runtime = Runtime::open(&dir, &binary, INIT_COMMAND)?;
            runtime.recover::<serde::de::IgnoredAny>().map(drop)
        });
        if let Err(error) = removal.await {
            tracing::warn!(%error, "containers that the native runtime left were not removed");
        }
    }

    fn instance(&self, id: &InstanceId) -> Result<Arc<Instance>, Error> {
        let instance = self.0.instances.lock().get(id).cloned();
        instance.ok_or_else(|| Error::unreachable("the container is gone"))
    }
}

#[boxed_async]
impl Launch for Native {
    async fn start(&self, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
        self.start_observed(spec, &|_| ()).await
    }

    fn has_cpu_bound_starts(&self) -> bool {
        true
    }

    async fn start_observed(
        &self,
        spec: LaunchSpec,
        observer: StartObserver<'_>,
    ) -> Result<LaunchedInstance, Error> {
        let cgroup = OnceLock::<Cgroup>::new();
        let sample = || Sample::of(cgroup.get());
        let launched = tokio::select! {
            biased;
            launched = launch::start(self, &spec, &cgroup) => launched?,
            never = activity::report(sample, observer) => match never {},
        };
        bytecode::compile_in_background(self, &self.0.setup, &spec.function);
        Ok(launched)
    }

    async fn missing_isolation(&self) -> Option<&'static str> {
        let is_required = self.0.setup.containers.require_user_namespaces;
        if is_required && self.0.user_namespace_failure.is_some() {
            return Some("user namespaces (containers.require_user_namespaces)");
        }
        let networks = &self.0.networks;
        let bridge = networks.bridge(Network::Open);
        networks.firewall.missing_isolation(bridge).await
    }

    async fn prefetch_image(&self, function: &Function) {
        if let Ok(provider) = provider(function) {
            self.0.images.prefetch(&function.space, provider).await;
        }
    }

    async fn run(
        &self,
        spec: LaunchSpec,
        invocation: &Invocation,
    ) -> (Phases, Result<Reply, Error>) {
        let mut phases = Phases::default();
        let outcome = run::run(self, &spec, invocation, &mut phases).await;
        (phases, outcome)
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

    fn can_build(&self) -> bool {
        true
    }

    async fn build_step(
        &self,
        step: BuildStep,
        output: mpsc::Sender<Bytes>,
    ) -> Result<StepOutcome, Error> {
        build::run(self, step, output).await
    }

    async fn stop(&self, id: &InstanceId) -> Result<(), Error> {
        match self.instance(id) {
            Ok(instance) => instance.stop(self).await,
            Err(_) => Ok(()),
        }
    }

    async fn kill_stopping(&self, id: &InstanceId) -> Result<(), Error> {
        if let Ok(instance) = self.instance(id) {
            instance.kill.cancel();
        }
        Ok(())
    }

    fn disks(&self) -> Option<Arc<dyn Disks>> {
        Some(Arc::new(NodeDisks(self.clone())))
    }

    async fn freeze(&self, id: &InstanceId) -> Result<(), Error> {
        let instance = self.instance(id)?;
        let frozen = blocking(&self.0.setup.tasks, move || instance.cgroup.freeze());
        frozen.await.map_err(Error::unreachable)
    }

    async fn thaw(&self, id: &InstanceId) -> Result<(), Error> {
        // One write to the kernel's memory, which costs less than a switch of threads.
        self.instance(id)?.cgroup.thaw().map_err(Error::unreachable)
    }

    async fn usage(&self, id: &InstanceId) -> Option<InstanceUsage> {
        let cgroup = self.instance(id).ok()?.cgroup.clone();
        let measure = move || {
            Some(InstanceUsage {
                cpu_time: cgroup.cpu_time(),
                throttled_periods: cgroup.throttled_periods(),
                memory_bytes: cgroup.working_set_bytes()?,
                cache_bytes: cgroup.active_cache_bytes().unwrap_or(0),
            })
        };
        blocking(&self.0.setup.tasks, measure).await
    }

    async fn check_sleep(
        &self,
        id: &InstanceId,
        runtime_api: Option<std::net::SocketAddr>,
    ) -> Result<u64, String> {
        let instance = self.instance(id).map_err(|error| error.to_string())?;
        crate::containers::sleep::check(&self.0.setup, instance.cgroup.clone(), runtime_api).await
    }

    async fn reclaim_memory(&self, id: &InstanceId) -> Option<u64> {
        let instance = self.instance(id).ok()?;
        let reclaimed = blocking(&self.0.setup.tasks, move || {
            instance.cgroup.reclaim_memory()
        });
        let log =
            |error: &io::Error| tracing::debug!(instance = %id, %error, "memory not reclaimed");
        reclaimed.await.inspect_err(log).ok()
    }

    async fn list(&self) -> Result<Vec<FoundInstance>, Error> {
        Ok(self
            .0
            .instances
            .lock()
            .values()
            .map(|instance| adopt::describe(instance))
            .collect())
    }

    async fn adopt(
        &self,
        found: &FoundInstance,
        function: Arc<Function>,
    ) -> Result<Arc<dyn Invoke>, Error> {
        adopt::adopt(self, &found.id, &function).await
    }

    fn set_private_names(&self, names: Arc<dyn providers::PrivateNames>) {
        self.0.setup.start_names(names, self.clone());
    }

    fn watch(&self) -> mpsc::Receiver<ProviderEvent> {
        self.0.watchers.subscribe()
    }

    fn images(&self) -> Arc<Vec<String>> {
        self.0.images.present()
    }

    fn is_available(&self) -> bool {
        true
    }

    async fn resolve_present(&self, image: &str) -> Result<Option<String>, Error> {
        // A function is being registered, so its first start is near.
        self.0.spares.request(Network::Open);
        self.0.images.resolve_present(image).await
    }

    async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        self.0.images.resolve_remote(image).await
    }

    async fn resolve_local(&self, image: &str) -> Result<Vec<String>, Error> {
        self.0.spares.request(Network::Open);
        self.0.images.resolve_local(image).await
    }

    async fn check_registry(&self, image: &str) -> Result<(), Error> {
        crate::containers::registry::check_address(&self.0.setup, image).await
    }

    async fn pull_into_space(
        &self,
        pull: protocol::image::ImagePull<'_>,
    ) -> Result<protocol::package::Digest, protocol::Failure> {
        crate::containers::registry::pull_into_space(&self.0.setup, pull).await
    }

    async fn image_volumes(
        &self,
        image: protocol::image::ImagePull<'_>,
    ) -> Result<Vec<String>, Error> {
        match self.0.images.volumes_in_engine(image).await {
            Some(paths) => Ok(paths),
            None => crate::containers::registry::image_volumes(&self.0.setup, image).await,
        }
    }

    async fn resolve_public(&self, image: &str) -> Result<String, Error> {
        self.0.images.resolve_public(image).await
    }

    async fn import_image(
        &self,
        archive: BoxStream<'static, io::Result<Bytes>>,
        name: Option<&str>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        self.0.images.import(archive, name).await
    }

    async fn resolve_tag(&self, image: &str) -> Option<(String, SystemTime)> {
        self.0.spares.request(Network::Open);
        self.0.images.resolve_tag(image).await.ok().flatten()
    }

    async fn export_image(&self, digest: &str) -> Result<StoredImage, Error> {
        self.0.images.export(digest).await
    }

    async fn can_export_image(&self, digest: &str) -> bool {
        self.0.images.can_export(digest).await
    }

    async fn release_tags(&self, names: Vec<String>) {
        self.0.images.untag(names).await;
    }
}

fn start_error(why: impl ToString) -> Error {
    Error::StartFailed {
        why: why.to_string(),
    }
}
