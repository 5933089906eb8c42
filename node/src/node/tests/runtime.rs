//! A fake container runtime with disks. Unlike the scripted `FakeProvider`, it derives an instance's behaviour from its
//! function record, and records what runs across all nodes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use actors::Invoker;
use anyhow::ensure;
use boxed_async::boxed_async;
use bytes::Bytes;
use parking_lot::Mutex;
use protocol::function::EventFormat;
use protocol::invocation::Body;
use protocol::{DiskId, Function, Generation, InstanceId, Invocation, Phases, Reply, Volume};
use providers::fake::FakeProvider;
use providers::{
    BuildStep, DiskArchive, DiskSnapshot, DiskStatus, Disks, Error, FoundInstance, Invoke, Launch,
    LaunchSpec, LaunchedInstance, ProviderEvent, StepOutcome, VolumeMount,
};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::cluster::{POLL_INTERVAL, TIMEOUT};
use super::program;

/// A worker or a [`program`] with this `BUILD` variable crashes at startup. Other workloads crash on every request.
pub(super) const BROKEN_BUILD: &str = "broken";

/// A function with this variable runs the [`program`], and takes this many milliseconds to start.
pub(super) const START_MS: &str = "START_MS";

/// An instance of a function with this variable exits this many milliseconds after it is told to stop.
pub(super) const STOP_MS: &str = "STOP_MS";

/// No engine or registry has an image whose name contains this.
pub(super) const MISSING_IMAGE: &str = "missing";

const START_TIME: Duration = Duration::from_millis(300);
const STOP_TIME: Duration = Duration::from_millis(300);
/// Longer than any pause within a rollout, such as the backoff of a single worker that found another replica.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

/// The instances on all nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct Instances(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    alive: Vec<Instance>,
    next_id: u32,
    /// The function under test.
    tracked: String,
    timeline: Vec<(Instant, String)>,
    lifetimes: Lifetimes,
    has_disk_conflict: bool,
    /// The most instances that each function had at once.
    peaks: HashMap<String, usize>,
    finished_jobs: HashSet<String>,
}

/// How the lifetimes of the tracked function's instances related to each other.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lifetimes {
    /// At some point, two instances existed, counting those that were starting or stopping.
    pub(super) had_overlap: bool,
    /// At some point, no instance was ready.
    pub(super) had_gap: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Instance {
    pub(super) id: InstanceId,
    pub(super) node: usize,
    pub(super) build: String,
    pub(super) secret: String,
    /// Cancelled when the instance is told to stop, or dies.
    pub(super) exit: CancellationToken,
    /// Set if the instance runs the [`program`].
    start_time: Option<Duration>,
    stop_time: Duration,
    phase: Phase,
    disks: Vec<DiskId>,
    listing: FoundInstance,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Starting,
    Ready,
    Stopping,
    Exited,
}

impl Instances {
    pub(super) fn track(&self, function: &str) {
        let mut state = self.0.lock();
        state.tracked = function.to_owned();
        state.timeline.clear();
    }

    pub(super) fn running(&self) -> Vec<Instance> {
        self.0.lock().tracked().cloned().collect()
    }

    pub(super) fn take_lifetimes(&self) -> Lifetimes {
        std::mem::take(&mut self.0.lock().lifetimes)
    }

    pub(super) fn count_on(&self, node: usize) -> usize {
        let state = self.0.lock();
        state
            .alive
            .iter()
            .filter(|instance| instance.node == node)
            .count()
    }

    /// Returns the most instances that a function has had at once.
    pub(super) fn peak(&self, function: &str) -> usize {
        self.0.lock().peaks.get(function).copied().unwrap_or(0)
    }

    pub(super) fn note_finished_job(&self, id: &str) {
        self.0.lock().finished_jobs.insert(id.to_owned());
    }

    pub(super) fn has_finished_job(&self, id: &str) -> bool {
        self.0.lock().finished_jobs.contains(id)
    }

    /// The number of instances that have ever been started.
    pub(super) fn started(&self) -> u32 {
        self.0.lock().next_id
    }

    fn stop_time(&self, id: &InstanceId) -> Duration {
        let state = self.0.lock();
        let instance = state.alive.iter().find(|instance| instance.id == *id);
        instance.map_or(STOP_TIME, |instance| instance.stop_time)
    }

    pub(super) fn check_disks(&self) -> anyhow::Result<()> {
        ensure!(
            !self.0.lock().has_disk_conflict,
            "an instance was started on a disk that is missing or in use"
        );
        Ok(())
    }

    /// Waits until no instance has started or stopped for [`QUIET_PERIOD`].
    pub(super) async fn settle(&self) -> anyhow::Result<()> {
        sleep(QUIET_PERIOD).await;
        self.wait_until("instances keep starting and stopping", |state| {
            let last_change = state.timeline.last();
            last_change.is_none_or(|(time, _)| time.elapsed() >= QUIET_PERIOD)
        })
        .await
    }

    pub(super) async fn wait_until_empty(&self) -> anyhow::Result<()> {
        self.wait_until("an instance was leaked", |state| state.alive.is_empty())
            .await
    }

    pub(super) fn timeline(&self) -> String {
        let timeline = &self.0.lock().timeline;
        let line = |(time, change): &(Instant, String)| {
            format!("{:>10.2?} {change}", *time - timeline[0].0)
        };
        timeline.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    /// Returns an error on timeout instead of panicking, so that the remaining cells still run.
    async fn wait_until(&self, failure: &str, is_done: fn(&State) -> bool) -> anyhow::Result<()> {
        let began = Instant::now();
        while !is_done(&self.0.lock()) {
            ensure!(began.elapsed() < TIMEOUT, "{failure}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn is_releasing(&self, disk: &DiskId) -> bool {
        let state = self.0.lock();
        state
            .alive
            .iter()
            .any(|instance| instance.phase == Phase::Stopping && instance.disks.contains(disk))
    }

    fn find(&self, id: &InstanceId) -> Option<Instance> {
        let state = self.0.lock();
        state
            .alive
            .iter()
            .find(|instance| instance.id == *id)
            .cloned()
    }

    fn set_phase(&self, id: &InstanceId, phase: Phase) {
        let state = &mut *self.0.lock();
        let Some(instance) = state.alive.iter_mut().find(|instance| instance.id == *id) else {
            return;
        };
        instance.phase = phase;
        if matches!(phase, Phase::Stopping | Phase::Exited) {
            instance.exit.cancel();
        }
        let function = instance.listing.function_id.to_string();
        let Instance {
            node,
            build,
            secret,
            ..
        } = instance;
        let change = format!("n{node} {function} {id} build={build} secret={secret} {phase:?}");
        state.timeline.push((Instant::now(), change));
        state
            .alive
            .retain(|instance| instance.phase != Phase::Exited);
        let of_function = state
            .alive
            .iter()
            .filter(|instance| instance.listing.function_id.as_str() == function);
        let count = of_function.count();
        let peak = state.peaks.entry(function).or_default();
        *peak = count.max(*peak);
        let phases: Vec<_> = state.tracked().map(|instance| instance.phase).collect();
        state.lifetimes.had_overlap |= phases.len() > 1;
        state.lifetimes.had_gap |= !phases.contains(&Phase::Ready);
    }
}

impl State {
    fn tracked(&self) -> impl Iterator<Item = &Instance> {
        self.alive
            .iter()
            .filter(|instance| instance.listing.function_id.as_str() == self.tracked)
    }

    fn is_mounted(&self, disk: &DiskId) -> bool {
        self.alive
            .iter()
            .any(|instance| instance.disks.contains(disk))
    }
}

/// The container runtime of one node.
#[derive(Debug, Clone)]
pub(super) struct FakeRuntime {
    node: usize,
    instances: Instances,
    host: Arc<Mutex<Host>>,
}

#[derive(Debug)]
struct Host {
    generation: Generation,
    volumes: Vec<Volume>,
    /// Keeps the channel of [`Launch::watch`] open.
    watcher: Option<mpsc::Sender<ProviderEvent>>,
    /// Makes the nested calls of instances.
    invoker: Option<Invoker>,
    /// Runs build steps. Without it, the runtime is like an engine.
    builder: Option<FakeProvider>,
    is_dead: bool,
}

impl FakeRuntime {
    pub(super) fn new(node: usize, instances: Instances) -> Self {
        let host = Host {
            generation: Generation(0),
            volumes: Vec::new(),
            watcher: None,
            invoker: None,
            builder: None,
            is_dead: false,
        };
        Self {
            node,
            instances,
            host: Arc::new(Mutex::new(host)),
        }
    }

    pub(super) fn attach(&self, generation: Generation, invoker: Invoker) {
        let mut host = self.host.lock();
        host.generation = generation;
        host.invoker = Some(invoker);
    }

    pub(super) fn invoker(&self) -> Invoker {
        self.host.lock().invoker.clone().unwrap()
    }

    pub(super) fn enable_builds(&self) -> FakeProvider {
        let builder = FakeProvider::new(Generation(0));
        self.host.lock().builder = Some(builder.clone());
        builder
    }

    pub(super) fn instances(&self) -> &Instances {
        &self.instances
    }

    pub(super) async fn crash(&self, id: &InstanceId) {
        self.instances.set_phase(id, Phase::Exited);
        let watcher = self.host.lock().watcher.clone().unwrap();
        // The node may have stopped.
        let _ = watcher.send(ProviderEvent::Gone(id.clone())).await;
    }

    /// Ends all instances, and starts no more.
    pub(super) async fn power_off(&self) {
        self.host.lock().is_dead = true;
        for found in Launch::list(self).await.unwrap() {
            self.instances.set_phase(&found.id, Phase::Exited);
        }
    }

    fn create_instance(&self, spec: &LaunchSpec) -> Result<Instance, Error> {
        let host = self.host.lock();
        if host.is_dead {
            return Err(unsupported());
        }
        let mut state = self.instances.0.lock();
        let disks: Vec<_> = spec
            .volumes
            .iter()
            .map(|mount| mount.volume.disk.clone())
            .collect();
        for disk in &disks {
            if state.is_mounted(disk) || !host.volumes.iter().any(|volume| volume.disk == *disk) {
                state.has_disk_conflict = true;
                let why = "the disk is missing or in use".to_owned();
                return Err(Error::StartFailed { why });
            }
        }
        state.next_id += 1;
        let id: InstanceId = format!("fake-{}", state.next_id).parse().unwrap();
        let record = json!(*spec.function);
        let build = record["provider"]["env"]["BUILD"].as_str();
        let start_ms = record["provider"]["env"][START_MS].as_str();
        let stop_ms = record["provider"]["env"][STOP_MS].as_str();
        let secret = spec.secrets.env.first().map(|(_, value)| value.expose());
        let instance = Instance {
            id: id.clone(),
            node: self.node,
            build: build.unwrap_or_default().to_owned(),
            secret: String::from_utf8_lossy(secret.unwrap_or_default()).into_owned(),
            exit: CancellationToken::new(),
            start_time: start_ms.map(|text| Duration::from_millis(text.parse().unwrap())),
            stop_time: stop_ms.map_or(STOP_TIME, |text| {
                Duration::from_millis(text.parse().unwrap())
            }),
            phase: Phase::Starting,
            disks,
            listing: FoundInstance {
                id,
                space: spec.function.space.clone(),
                function_id: spec.function.function_id.clone(),
                key: spec.key,
                generation: host.generation,
                is_adoptable: true,
                created_at: support::clock::now(),
            },
        };
        state.alive.push(instance.clone());
        Ok(instance)
    }

    fn connect(&self, id: &InstanceId) -> Arc<dyn Invoke> {
        Arc::new(Connection {
            id: id.clone(),
            runtime: self.clone(),
        })
    }
}

#[boxed_async]
impl Launch for FakeRuntime {
    async fn start(&self, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
        // Like the real runtime, wait for a stopping instance to release the disk.
        while spec
            .volumes
            .iter()
            .any(|mount| self.instances.is_releasing(&mount.volume.disk))
        {
            sleep(POLL_INTERVAL).await;
        }
        let Instance {
            id,
            build,
            start_time,
            ..
        } = self.create_instance(&spec)?;
        let invoke = self.connect(&id);
        self.instances.set_phase(&id, Phase::Starting);
        sleep(start_time.unwrap_or(START_TIME)).await;
        if (spec.function.worker || start_time.is_some()) && build == BROKEN_BUILD {
            let why = "the program crashed".to_owned();
            return Err(Error::StartFailed { why });
        }
        self.instances.set_phase(&id, Phase::Ready);
        Ok(LaunchedInstance {
            id,
            invoke,
            phases: Phases::default(),
        })
    }

    async fn run(&self, _: LaunchSpec, _: &Invocation) -> (Phases, Result<Reply, Error>) {
        (Phases::default(), Err(unsupported()))
    }

    async fn stop(&self, id: &InstanceId) -> Result<(), Error> {
        self.instances.set_phase(id, Phase::Stopping);
        sleep(self.instances.stop_time(id)).await;
        self.instances.set_phase(id, Phase::Exited);
        Ok(())
    }

    fn can_build(&self) -> bool {
        self.host.lock().builder.is_some()
    }

    async fn build_step(
        &self,
        step: BuildStep,
        output: mpsc::Sender<Bytes>,
    ) -> Result<StepOutcome, Error> {
        let builder = self.host.lock().builder.clone();
        builder
            .ok_or_else(unsupported)?
            .build_step(step, output)
            .await
    }

    fn disks(&self) -> Option<Arc<dyn Disks>> {
        Some(Arc::new(self.clone()))
    }

    async fn freeze(&self, _: &InstanceId) -> Result<(), Error> {
        Ok(())
    }

    async fn list(&self) -> Result<Vec<FoundInstance>, Error> {
        let state = self.instances.0.lock();
        let local = state
            .alive
            .iter()
            .filter(|instance| instance.node == self.node);
        Ok(local.map(|instance| instance.listing.clone()).collect())
    }

    async fn adopt(
        &self,
        found: &FoundInstance,
        _: Arc<Function>,
    ) -> Result<Arc<dyn Invoke>, Error> {
        Ok(self.connect(&found.id))
    }

    fn watch(&self) -> mpsc::Receiver<ProviderEvent> {
        let (sender, receiver) = mpsc::channel(1);
        self.host.lock().watcher = Some(sender);
        receiver
    }

    fn images(&self) -> Arc<Vec<String>> {
        Arc::new(vec![image_digest()])
    }

    fn is_available(&self) -> bool {
        true
    }

    async fn resolve_present(&self, image: &str) -> Result<Option<String>, Error> {
        Ok(self.resolve_remote(image).await.ok())
    }

    async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        if image.contains(MISSING_IMAGE) {
            return Err(Error::ImageNotFound {
                image: image.to_owned(),
                why: "no registry has it".to_owned(),
            });
        }
        Ok(image_digest())
    }
}

#[boxed_async]
impl Disks for FakeRuntime {
    async fn create(&self, mount: &VolumeMount, _: &Function) -> Result<(), Error> {
        self.relabel(&mount.volume).await
    }

    async fn import(&self, _: &Volume, _: DiskArchive) -> Result<(), Error> {
        Err(unsupported())
    }

    async fn snapshot(&self, _: &[DiskId]) -> Result<DiskSnapshot, Error> {
        Err(unsupported())
    }

    async fn relabel(&self, volume: &Volume) -> Result<(), Error> {
        self.delete(&volume.disk).await?;
        self.host.lock().volumes.push(volume.clone());
        Ok(())
    }

    async fn delete(&self, disk: &DiskId) -> Result<(), Error> {
        self.host
            .lock()
            .volumes
            .retain(|volume| volume.disk != *disk);
        Ok(())
    }

    async fn list(&self) -> Result<Vec<DiskStatus>, Error> {
        let status = |volume: &Volume| {
            let is_in_use = self.instances.0.lock().is_mounted(&volume.disk);
            DiskStatus {
                volume: volume.clone(),
                used_bytes: 0,
                inodes: None,
                damage: None,
                is_in_use,
                users: volume.users().filter(|_| is_in_use).cloned().collect(),
            }
        };
        Ok(self.host.lock().volumes.iter().map(status).collect())
    }

    async fn available_bytes(&self) -> Result<u64, Error> {
        Ok(1 << 40)
    }
}

#[derive(Debug)]
struct Connection {
    id: InstanceId,
    runtime: FakeRuntime,
}

#[boxed_async]
impl Invoke for Connection {
    async fn invoke(&self, function: &Function, invocation: &Invocation) -> Result<Reply, Error> {
        let instance = self.runtime.instances.find(&self.id);
        let Some(instance) = instance.filter(|instance| instance.phase == Phase::Ready) else {
            return Err(Error::unreachable("the instance has stopped"));
        };
        if instance.start_time.is_some() {
            return program::run(&self.runtime, &instance, invocation).await;
        }
        if instance.build == BROKEN_BUILD {
            let why = "the program crashed".to_owned();
            return Err(Error::Interrupted { why });
        }
        // Like real frameworks, a Lambda handler fails on an event in another format.
        let event: Value = serde_json::from_slice(&invocation.payload).unwrap_or_default();
        let is_understood = match function.event_format() {
            EventFormat::ApigatewayV1 => event["requestContext"]["resourcePath"].is_string(),
            EventFormat::Alb => event["requestContext"]["elb"].is_object(),
            _ => true,
        };
        let status = if is_understood { 200 } else { 500 };
        let body = json!({"statusCode": status, "body": ""});
        Ok(Reply {
            status: 200,
            content_type: Some("application/json".into()),
            body: Body::Whole(body.to_string().into()),
            ..Reply::default()
        })
    }
}

/// Removes the instance if its start failed or was cancelled.
impl Drop for Connection {
    fn drop(&mut self) {
        let instances = &self.runtime.instances;
        let instance = instances.find(&self.id);
        if instance.is_some_and(|instance| instance.phase == Phase::Starting) {
            instances.set_phase(&self.id, Phase::Exited);
        }
    }
}

fn image_digest() -> String {
    format!("sha256:{}", "a".repeat(64))
}

fn unsupported() -> Error {
    Error::unreachable("the fake runtime does not support this")
}
