//! Functions of type `process`: local commands, each under a guard that kills it when the node is gone.

mod attach;
pub mod guard;
mod lambda;
mod launch;
mod port;
mod program;
mod run;

use std::collections::HashMap;
use std::ffi::OsString;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use boxed_async::boxed_async;
use parking_lot::Mutex;
use protocol::function::Contract;
use protocol::one_off::CommandExit;
use protocol::{
    Function, FunctionId, Generation, InstanceId, InstanceKey, Invocation, Phases, Reply, Space,
};
use providers::{ExecSpec, InstanceUsage, Session};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::launch::Handle;
use self::port::ReservedPort;
use crate::callers::{Callers, InstanceToken};
use crate::secrets::{SecretDir, SecretDirs};
use crate::watchers::Watchers;
use crate::{
    AnswerLimits, Error, FoundInstance, Invoke, Lambda, Launch, LaunchSpec, LaunchedInstance,
    Outputs, ProviderEvent,
};

/// The dependencies of the process provider, which exists only if `process.allow` is set.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The program and the arguments that run [`guard::main`]: the node's own path and `instance-guard`.
    pub guard: Vec<OsString>,
    /// The grace period between the stop signal and the kill, unless the function overrides it.
    pub stop_grace: Duration,
    /// Response size limits and idle timeout.
    pub answer_limits: AnswerLimits,
    /// The generation of this node.
    pub generation: Generation,
    /// Where the output of functions goes.
    pub outputs: Outputs,
    /// Which instances may call the node.
    pub callers: Callers,
    /// The directories of files with secrets.
    pub secrets: SecretDirs,
    /// State shared by functions with the `lambda` contract.
    pub lambda: Lambda,
    /// Tracks the provider's background tasks.
    pub tasks: TaskTracker,
    /// Cancels the provider's tasks, which stops all instances.
    pub stop: CancellationToken,
}

/// Functions of type `process`. Clones share everything.
#[derive(Debug, Clone)]
pub struct Process {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    setup: Setup,
    instances: Mutex<HashMap<InstanceId, RunningProcess>>,
    /// Weak, so that a stop that is dropped still kills its instance.
    stopping: Mutex<HashMap<InstanceId, Weak<Handle>>>,
    watchers: Watchers,
    started: AtomicU64,
}

/// A running instance; dropping its handle kills it.
#[derive(Debug, Clone)]
struct RunningProcess {
    handle: Arc<Handle>,
    space: Space,
    function_id: FunctionId,
    key: InstanceKey,
    created_at: SystemTime,
    stop_timeout: Duration,
    environment: Arc<Environment>,
    /// Keeps a Runtime API open until the process has exited. Runtimes report a crash if it closes first.
    _runtime_api: Option<Arc<dyn Invoke>>,
    /// Stays reserved after the start, because a command may close its listener and open it again.
    _port: Option<Arc<ReservedPort>>,
}

/// What an instance shares with the commands that enter it.
#[derive(Debug)]
struct Environment {
    spec: LaunchSpec,
    /// The variables of its contract.
    variables: Vec<(&'static str, String)>,
    /// Lets it call the node.
    instance_token: InstanceToken,
    /// The files of its secrets.
    secrets: Option<SecretDir>,
}

impl Process {
    /// Makes the provider. Instances of an earlier generation died with it, so there are none at first.
    pub fn new(setup: Setup) -> Self {
        let shared = Shared {
            setup,
            instances: Mutex::default(),
            stopping: Mutex::default(),
            watchers: Watchers::default(),
            started: AtomicU64::new(0),
        };
        let process = Self {
            shared: Arc::new(shared),
        };
        let setup = &process.shared.setup;
        let provider = process.clone();
        let stopped = setup.stop.clone().cancelled_owned();
        setup.tasks.spawn(async move {
            stopped.await;
            // Dropping the handles closes the links, and the guards kill the processes that still run.
            provider.shared.instances.lock().clear();
        });
        process
    }

    fn next_id(&self) -> InstanceId {
        let number = self.shared.started.fetch_add(1, Ordering::Relaxed);
        let id = format!("process-{}-{number}", self.shared.setup.generation);
        id.parse()
            .expect("an instance id of letters, digits and '-'")
    }
}

#[boxed_async]
impl Launch for Process {
    async fn start(&self, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
        match spec.function.contract() {
            Some(Contract::Lambda) => lambda::start(self, &spec).await,
            _ => launch::start(self, spec).await,
        }
    }

    async fn usage(&self, id: &InstanceId) -> Option<InstanceUsage> {
        let guard_pid = self.shared.instances.lock().get(id)?.handle.guard?;
        let measure = move || guard::usage::measure(guard_pid);
        self.shared.setup.tasks.spawn_blocking(measure).await.ok()?
    }

    async fn run(
        &self,
        spec: LaunchSpec,
        invocation: &Invocation,
    ) -> (Phases, Result<Reply, Error>) {
        run::run(self, &spec, invocation).await
    }

    async fn find_program(&self, spec: LaunchSpec) -> Result<(), Error> {
        program::find(&spec).await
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
        attach::exec(self, id, spec, session).await
    }

    async fn stop(&self, id: &InstanceId) -> Result<(), Error> {
        let instance = self.shared.instances.lock().remove(id);
        if let Some(instance) = instance {
            let handle = Arc::downgrade(&instance.handle);
            self.shared.stopping.lock().insert(id.clone(), handle);
            instance.handle.stop(instance.stop_timeout).await;
            self.shared.stopping.lock().remove(id);
        }
        Ok(())
    }

    async fn kill_stopping(&self, id: &InstanceId) -> Result<(), Error> {
        let handle = self.shared.stopping.lock().get(id).and_then(Weak::upgrade);
        if let Some(handle) = handle {
            handle.kill().await;
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<FoundInstance>, Error> {
        let instances = self.shared.instances.lock();
        let found = instances.iter().map(|(id, instance)| FoundInstance {
            id: id.clone(),
            space: instance.space.clone(),
            function_id: instance.function_id.clone(),
            key: instance.key,
            generation: self.shared.setup.generation,
            is_adoptable: false,
            created_at: instance.created_at,
        });
        Ok(found.collect())
    }

    async fn adopt(
        &self,
        found: &FoundInstance,
        _function: Arc<Function>,
    ) -> Result<Arc<dyn Invoke>, Error> {
        Err(Error::StartFailed {
            why: format!(
                "{} is a process, which does not outlive the node that started it",
                found.id
            ),
        })
    }

    fn watch(&self) -> mpsc::Receiver<ProviderEvent> {
        self.shared.watchers.subscribe()
    }

    fn images(&self) -> Arc<Vec<String>> {
        Arc::default()
    }

    fn is_available(&self) -> bool {
        true
    }

    async fn resolve_present(&self, _image: &str) -> Result<Option<String>, Error> {
        Ok(None)
    }

    async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        Err(Error::ImageNotFound {
            image: image.to_owned(),
            why: "functions of type process have no image".into(),
        })
    }
}
