//! The traits that providers implement: [`Launch`] starts and stops instances, [`Invoke`] and [`Remote`] run invocations.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use protocol::image::{ImagePull, StoredImage};
use protocol::one_off::{CommandExit, RunInput, RunOutput, TerminalSize};
use protocol::package::Digest;
use protocol::{
    Component, Deadline, Effect, ErrorCode, Failure, Function, FunctionId, Generation, InstanceId,
    InstanceKey, Invocation, Phases, Reply, Space,
};
use tokio::sync::mpsc;

use crate::{
    BuildStep, Disks, Error, HeaderSecrets, PrivateNames, Secrets, StepOutcome, StoppableCall,
    VolumeMount,
};

/// The parameters for starting an instance.
#[derive(Debug, Clone)]
pub struct LaunchSpec {
    /// The function's record.
    pub function: Arc<Function>,
    /// The function's instance key.
    pub key: InstanceKey,
    /// The secrets to pass to the instance.
    pub secrets: Arc<Secrets>,
    /// The disks of its volumes.
    pub volumes: Vec<VolumeMount>,
    /// The deadline for the instance to become ready.
    pub deadline: Deadline,
    /// Whether it is one of the instances that `scaling.min` keeps running.
    pub is_for_min: bool,
    /// The size of its terminal, for [`Launch::attach`].
    pub terminal: Option<TerminalSize>,
}

/// A command to run inside a running instance.
#[derive(Clone)]
pub struct ExecSpec {
    /// The function's record.
    pub function: Arc<Function>,
    /// The function's secrets, from which a provider rebuilds the variables of an instance that it has adopted.
    pub secrets: Arc<Secrets>,
    /// The program and its arguments, which may contain secrets.
    pub command: Vec<String>,
    /// The size of its terminal, if it gets one.
    pub terminal: Option<TerminalSize>,
}

impl fmt::Debug for ExecSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExecSpec").finish_non_exhaustive()
    }
}

/// The input and output of a command.
#[derive(Debug)]
pub struct Session {
    /// Closed at the end of the command's input.
    pub input: mpsc::Receiver<RunInput>,
    /// Receives the command's output.
    pub output: mpsc::Sender<RunOutput>,
}

/// An instance that is ready.
#[derive(Debug, Clone)]
pub struct LaunchedInstance {
    /// The instance ID.
    pub id: InstanceId,
    /// The handle for invoking the instance.
    pub invoke: Arc<dyn Invoke>,
    /// How long pull, create, start and ready took.
    pub phases: Phases,
}

/// An instance that this node started, in this generation or an earlier one, as the provider lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundInstance {
    /// The instance ID.
    pub id: InstanceId,
    /// The space of its function.
    pub space: Space,
    /// The function that the instance runs.
    pub function_id: FunctionId,
    /// The key that the instance was started with.
    pub key: InstanceKey,
    /// The generation of this node that started it.
    pub generation: Generation,
    /// Whether the instance is running and serves multiple invocations. Other instances can only be removed.
    pub is_adoptable: bool,
    /// When it was created.
    pub created_at: SystemTime,
}

/// A change that the node did not ask for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProviderEvent {
    /// The instance died, or something else removed it.
    Gone(InstanceId),
    /// The provider is reachable again: its instances must be listed again.
    Restored,
    /// The provider is not responding. Its instances may still be running.
    Lost,
}

/// What a start is doing, which decides whether it competes with other starts for the CPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartActivity {
    /// It uses CPU time. Every start begins like this.
    Running,
    /// Its program cannot run yet, for example because the image is still downloading.
    Preparing,
    /// Its program uses almost no CPU time, for example because it waits for a database.
    Idle,
}

/// Receives the changes of a start's activity.
pub type StartObserver<'a> = &'a (dyn Fn(StartActivity) + Send + Sync);

/// Starts and stops instances of one pooled type.
#[boxed_async]
pub trait Launch: Send + Sync + fmt::Debug + 'static {
    /// Starts an instance of an `http` or `lambda` contract and waits until it takes invocations. If the start fails or the
    /// future is dropped, the instance is removed.
    ///
    /// # Errors
    /// Always with [`protocol::Effect::Refused`].
    async fn start(&self, spec: LaunchSpec) -> Result<LaunchedInstance, Error>;

    /// Whether only the CPUs limit how many starts are useful at once. Such a provider implements [`Launch::start_observed`].
    fn has_cpu_bound_starts(&self) -> bool {
        false
    }

    /// Like [`Launch::start`], and reports when the start stops or resumes using the CPU. The default reports nothing.
    ///
    /// # Errors
    /// See [`Launch::start`].
    async fn start_observed(
        &self,
        spec: LaunchSpec,
        _observer: StartObserver<'_>,
    ) -> Result<LaunchedInstance, Error> {
        self.start(spec).await
    }

    /// Fetches and unpacks a function's image ahead of its first start, if the disk has space to spare. The caller repeats
    /// this for as long as it wants the image kept, and the provider paces its attempts. The default does nothing.
    async fn prefetch_image(&self, _function: &Function) {}

    /// Describes the isolation that new instances would lack, unless the operator has accepted that. The default is none.
    async fn missing_isolation(&self) -> Option<&'static str> {
        None
    }

    /// Runs a `stdio` function once: starts an instance, writes the payload, reads the result and removes the instance.
    /// Also returns the phases of this run. Dropping the future removes the instance too.
    ///
    /// # Errors
    /// Fails if the instance cannot start (a refused call) or the run fails.
    async fn run(
        &self,
        spec: LaunchSpec,
        invocation: &Invocation,
    ) -> (Phases, Result<Reply, Error>);

    /// Checks that the program of a `stdio` function exists, without running it.
    ///
    /// # Errors
    /// Fails if the program or its image is missing.
    async fn find_program(&self, _spec: LaunchSpec) -> Result<(), Error> {
        Ok(())
    }

    /// Like [`Launch::run`], but connects input and output to a session until the command exits.
    ///
    /// # Errors
    /// Fails if the instance cannot start, or the provider loses contact with the command.
    async fn attach(
        &self,
        _spec: LaunchSpec,
        _invocation: &Invocation,
        _session: Session,
    ) -> Result<CommandExit, Error> {
        Err(Error::unreachable("instances of this type run no commands"))
    }

    /// Runs a command inside an instance that is not frozen, with the user, variables and restrictions of its program.
    /// Dropping the future kills the command. A program that cannot be run exits with 126, or with 127 if it is missing.
    ///
    /// # Errors
    /// Fails if the instance is gone. [`Error::EngineUnavailable`] and [`Error::NodeFault`] say nothing about the instance.
    async fn exec(
        &self,
        _id: &InstanceId,
        _spec: ExecSpec,
        _session: Session,
    ) -> Result<CommandExit, Error> {
        Err(Error::unreachable("instances of this type run no commands"))
    }

    /// Whether the provider implements [`Launch::build_step`].
    fn can_build(&self) -> bool {
        false
    }

    /// Runs a build step, and sends its stdout and stderr to `output` with the values of its secrets masked. The step has
    /// the network, but no token and no private names. Dropping the future kills it and removes its files.
    ///
    /// # Errors
    /// Fails if this node cannot run the step or get its image. Another node may succeed.
    async fn build_step(
        &self,
        _step: BuildStep,
        _output: mpsc::Sender<Bytes>,
    ) -> Result<StepOutcome, Error> {
        Err(Error::EngineUnavailable {
            why: "only the native runtime supports build steps".into(),
        })
    }

    /// Stops an instance, by force after its `limits.stopTimeoutSeconds` or `executor.stop_grace`, and removes all that is left of it. Succeeds if it is already
    /// gone.
    ///
    /// # Errors
    /// When the provider does not answer; the caller tries again.
    async fn stop(&self, id: &InstanceId) -> Result<(), Error>;

    /// Kills an instance whose [`Launch::stop`] is under way, so that the stop ends early. The default does nothing.
    ///
    /// # Errors
    /// When the provider does not answer; the stop goes on.
    async fn kill_stopping(&self, _id: &InstanceId) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the provider's disks, or `None` if it does not support volumes.
    fn disks(&self) -> Option<Arc<dyn Disks>> {
        None
    }

    /// Gives its instances the private names of their spaces. Called once, before the first start.
    fn set_private_names(&self, _names: Arc<dyn PrivateNames>) {}

    /// Freezes an idle instance, so that it uses no CPU until [`Launch::thaw`]. [`Launch::stop`] and [`Launch::adopt`]
    /// thaw an instance themselves.
    ///
    /// # Errors
    /// Fails if the instance cannot be frozen, in which case it keeps running.
    async fn freeze(&self, _id: &InstanceId) -> Result<(), Error> {
        Err(Error::unreachable(
            "instances of this type cannot be frozen",
        ))
    }

    /// Lets a frozen instance run again. Succeeds if it is not frozen.
    ///
    /// # Errors
    /// When it may still be frozen; the caller stops it.
    async fn thaw(&self, _id: &InstanceId) -> Result<(), Error> {
        Ok(())
    }

    /// Checks that a frozen instance can stay frozen for long, and returns the bytes of memory that it uses.
    /// `runtime_api` is its [`Invoke::runtime_api`].
    ///
    /// # Errors
    /// Why it cannot sleep, as a clause about the instance.
    async fn check_sleep(
        &self,
        _id: &InstanceId,
        _runtime_api: Option<SocketAddr>,
    ) -> Result<u64, String> {
        Err("its provider cannot measure it".to_owned())
    }

    /// Asks the kernel to reclaim as much of a frozen instance's memory as possible. Returns the bytes still in use, or
    /// `None` if memory cannot be reclaimed.
    async fn reclaim_memory(&self, _id: &InstanceId) -> Option<u64> {
        None
    }

    /// Measures an instance without thawing it. Returns `None` if it is gone or cannot be measured. The caller limits the wait.
    async fn usage(&self, _id: &InstanceId) -> Option<InstanceUsage> {
        None
    }

    /// Lists all instances of this cluster and node, whatever their generation and state.
    ///
    /// # Errors
    /// When the provider does not answer.
    async fn list(&self) -> Result<Vec<FoundInstance>, Error>;

    /// Takes over an instance an earlier generation of this node started.
    ///
    /// # Errors
    /// When it cannot be reached; the caller stops it.
    async fn adopt(
        &self,
        found: &FoundInstance,
        function: Arc<Function>,
    ) -> Result<Arc<dyn Invoke>, Error>;

    /// Reports instances that die, and outages of the provider itself, to one watcher at a time.
    fn watch(&self) -> mpsc::Receiver<ProviderEvent>;

    /// The digests of images that are present, most recently used first; empty for providers without images.
    fn images(&self) -> Arc<Vec<String>>;

    /// Returns whether the provider is currently responding.
    fn is_available(&self) -> bool;

    /// Resolves an image reference with the images that are present.
    ///
    /// # Errors
    /// When the provider does not answer.
    async fn resolve_present(&self, image: &str) -> Result<Option<String>, Error>;

    /// Resolves an image reference by asking its registry.
    ///
    /// # Errors
    /// [`Error::ImageNotFound`] when the registry does not have it; [`Error::ImageUnavailable`] when it fails, or does not answer
    /// within `docker.resolve_timeout`.
    async fn resolve_remote(&self, image: &str) -> Result<String, Error>;

    /// Returns the digests of an image in this node's engine, if it cannot have been pulled with the node's registry
    /// credentials (for example, a local build). Callers store the first digest. Empty for all other references.
    ///
    /// # Errors
    /// Fails if the provider does not respond.
    async fn resolve_local(&self, _image: &str) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    /// Resolves an image reference by asking its registry without credentials.
    ///
    /// # Errors
    /// [`Error::ImageNotFound`] when the registry does not serve it; [`Error::ImageUnavailable`] when it fails, or does not answer
    /// within `docker.resolve_timeout`.
    async fn resolve_public(&self, image: &str) -> Result<String, Error> {
        Err(Error::ImageNotFound {
            image: image.to_owned(),
            why: "this provider has no registry".into(),
        })
    }

    /// Checks that a member may name the registry of an image reference, without connecting to it.
    ///
    /// # Errors
    /// [`Error::ImageNotFound`] if the registry has an internal address, and the operator has not configured it.
    async fn check_registry(&self, _image: &str) -> Result<(), Error> {
        Ok(())
    }

    /// Downloads the blobs of an image into a space, and returns the digest of its configuration.
    ///
    /// # Errors
    /// When the registry does not serve the image, or it exceeds the space's quota or `docker.pull_timeout`.
    async fn pull_into_space(&self, pull: ImagePull<'_>) -> Result<Digest, Failure> {
        Err(Failure::from(&Error::ImageNotFound {
            image: pull.image.to_owned(),
            why: "this provider cannot download images".into(),
        }))
    }

    /// Reads the `VOLUME` paths of an image, from the engine or else from its registry. Downloads no layers.
    ///
    /// # Errors
    /// When the engine lacks the image, and the registry does not serve it within `docker.resolve_timeout`.
    async fn image_volumes(&self, _image: ImagePull<'_>) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    /// Imports the images of an archive, within `docker.image_disk_max` and `docker.pull_timeout`. `name` is one more tag, for
    /// an archive with one image. Returns the digests by tag; an image without a tag is listed by its id.
    ///
    /// # Errors
    /// When the archive or the name is invalid, or the images cannot be stored.
    async fn import_image(
        &self,
        _archive: BoxStream<'static, io::Result<Bytes>>,
        _name: Option<&str>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        Err(import_failure(
            ErrorCode::EngineUnavailable,
            "this node runs no containers",
        ))
    }

    /// Resolves a tag with the images that are present. Also returns when the image was built, or got the tag.
    async fn resolve_tag(&self, _image: &str) -> Option<(String, SystemTime)> {
        None
    }

    /// Writes an image that is present to the node's blobs, within `docker.pull_timeout`.
    ///
    /// # Errors
    /// When it is not present, or the engine or the disk fails.
    async fn export_image(&self, digest: &str) -> Result<StoredImage, Error> {
        Err(Error::ImageNotFound {
            image: digest.to_owned(),
            why: "this provider has no images".into(),
        })
    }

    /// Whether an image is present that no registry is known to serve under this digest.
    async fn can_export_image(&self, _digest: &str) -> bool {
        false
    }

    /// Drops an import's tags once the cluster has stored them, so that they no longer pin images. An engine retains
    /// its tags.
    async fn release_tags(&self, _names: Vec<String>) {}
}

/// The failure of [`Launch::import_image`].
pub fn import_failure(code: ErrorCode, why: impl fmt::Display) -> Failure {
    let message = format!("importing the archive failed: {why}");
    Failure::new(code, Component::Provider, Effect::Refused, message)
}

/// How long after its response a call may go on before its slot counts as busy again. Until then, the next call waits for it.
pub const FINISH_GRACE: Duration = Duration::from_millis(500);

/// The resources that all processes of an instance use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceUsage {
    /// CPU time since the instance started; `None` if the kernel does not account for it.
    pub cpu_time: Option<Duration>,
    /// The number of scheduler periods in which the instance reached its CPU limit; `None` if that is not counted.
    pub throttled_periods: Option<u64>,
    /// Memory in use, excluding inactive page cache.
    pub memory_bytes: u64,
    /// The part of `memory_bytes` that is page cache, which the kernel reclaims before it kills a process.
    pub cache_bytes: u64,
}

/// A running instance.
#[boxed_async]
pub trait Invoke: Send + Sync + fmt::Debug + 'static {
    /// Sends one invocation and waits for the full response, within the function's `timeoutMs` and the deadline. If the
    /// call allows streaming, this may return after the response head; the same time limit applies to the body.
    ///
    /// # Errors
    /// Returns the error that the invocation failed with.
    ///
    /// # Cancel safety
    /// Dropping a streaming body closes the connection. After the future is dropped, the instance may continue to process the
    /// call: see [`Invoke::abandoned_calls`].
    async fn invoke(&self, function: &Function, invocation: &Invocation) -> Result<Reply, Error>;

    /// Prepares a call that offers the stop signal to the program. Returns `None` if the contract has no such signal.
    fn stoppable_call(&self) -> Option<Box<dyn StoppableCall>> {
        None
    }

    /// Returns whether the instance is known to accept more calls after a truncated or invalid response.
    fn is_listening(&self) -> bool {
        false
    }

    /// Where this node reaches the `port` of the instance, while that runs.
    fn private_address(&self) -> Option<SocketAddr> {
        None
    }

    /// The address of the Lambda Runtime API, to which an idle instance stays connected.
    fn runtime_api(&self) -> Option<SocketAddr> {
        None
    }

    /// Closes idle connections to the instance, before it is frozen. The keep-alive timer of a thawed server has expired, and would
    /// close one just as the next request arrives on it.
    fn close_idle_connections(&self) {}

    /// Counts the calls that the instance responded to at least `age_min` ago but is still processing, within their
    /// timeouts.
    fn unfinished_calls(&self, _age_min: Duration) -> u32 {
        0
    }

    /// Counts the calls whose futures were dropped, and which the instance may still be running. They occupy slots, but are
    /// no reason to keep the instance.
    fn abandoned_calls(&self) -> u32 {
        0
    }

    /// Closes the connections of current and future abandoned calls, because the instance gets no more calls.
    fn close_abandoned_calls(&self) {}

    /// Registers a callback for when a slot becomes free, because an abandoned call has ended, or an unfinished one after
    /// more than [`FINISH_GRACE`].
    fn on_slot_freed(&self, _notify: Box<dyn Fn() + Send + Sync>) {}

    /// Waits until the instance can accept a call immediately, so that a job does not start too early.
    ///
    /// # Errors
    /// Fails if [`Invoke::invoke`] would reject the call.
    async fn wait_until_free(&self, _deadline: Deadline) -> Result<(), Error> {
        Ok(())
    }

    /// Returns whether the instance is known to be doing background work, as Lambda extensions do. A working instance
    /// is not frozen.
    fn is_working(&self) -> bool {
        false
    }
}

/// A step that must succeed before a job is sent to a remote function.
pub type RemoteStartGate<'a> = BoxFuture<'a, Result<(), Error>>;

/// A remote provider: it has no instances to start.
#[boxed_async]
pub trait Remote: Send + Sync + fmt::Debug + 'static {
    /// Calls the function. Awaits `start` first, once the call is admitted under the function's concurrency limit. If
    /// the call allows streaming, the response body may arrive after this returns.
    ///
    /// # Errors
    /// Fails if the call or `start` fails. Nothing is sent if `start` fails.
    async fn invoke_after(
        &self,
        start: Option<RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error>;

    /// Like [`Remote::invoke_after`], with nothing to await first.
    fn invoke<'a>(
        &'a self,
        function: &'a Function,
        invocation: &'a Invocation,
    ) -> BoxFuture<'a, Result<Reply, Error>> {
        self.invoke_after(None, function, invocation)
    }

    /// Like [`Remote::invoke_after`], for a function whose headers contain secrets.
    ///
    /// # Errors
    /// Fails if the call or `start` fails.
    async fn invoke_with_secrets(
        &self,
        _secrets: &HeaderSecrets,
        start: Option<RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error> {
        self.invoke_after(start, function, invocation).await
    }

    /// Drops the state of a function that was deleted or replaced.
    fn forget(&self, space: &Space, function_id: &FunctionId);
}
