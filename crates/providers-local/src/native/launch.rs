//! Starts instances that serve several invocations, and waits until they are ready.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use container::Cgroup;
use contracts::exit::BROKEN_RUNTIME;
use contracts::lambda::{InstanceAccess, Server};
use contracts::ready::{NotReady, ready_until, wait_ready_in};
use contracts::worker::{Diagnose, WorkerInstance};
use protocol::{Function, Phases, Workload};
use tokio::time::Instant;

use super::Native;
use super::adopt::Labels;
use super::instance::Instance;
use super::program::{self, StartedProgram};
use crate::callers::InstanceToken;
use crate::containers::diagnosis::Diagnosis;
use crate::containers::{micros, port, start_failed};
use crate::{Error, Invoke, LaunchSpec, LaunchedInstance};

/// Sets `cgroup` once the program runs.
pub(super) async fn start(
    native: &Native,
    spec: &LaunchSpec,
    cgroup: &OnceLock<Cgroup>,
) -> Result<LaunchedInstance, Error> {
    let function = &spec.function;
    let mut phases = Phases::default();
    let StartedProgram {
        started,
        image,
        package,
        volume_devices,
        token,
        command_template,
        api,
    } = program::start(native, spec, &mut phases).await?;
    cgroup.get_or_init(|| started.container.cgroup().clone());
    let began = Instant::now();
    let labels = Labels {
        space: function.space.clone(),
        function_id: function.function_id.clone(),
        key: spec.key,
        generation: native.0.setup.generation,
        created_at: SystemTime::now(),
        image: image.id.clone(),
        // A Runtime API ends with its node.
        is_adoptable: api.is_none(),
        token: token.as_ref().map(InstanceToken::to_stored),
        volume_devices,
        stop_timeout: function.stop_timeout().filter(|_| function.has_volumes()),
    };
    let instance = Instance::new(native, &started.container, labels, image, package)?;
    instance.command_template.get_or_init(|| command_template);
    instance.attach(native, function, token);
    if instance.labels.is_adoptable {
        started
            .container
            .save(&instance.labels)
            .map_err(Error::node_fault)?;
    }
    if let (Some(api), Some(log)) = (&api, instance.log()) {
        let pidfd = started.container.as_fd().try_clone_to_owned();
        api.attach(InstanceAccess {
            log,
            memory_peak_file: Some(instance.cgroup.memory_peak_file()),
            pidfd: Some(pidfd.map_err(Error::node_fault)?),
        });
    }
    instance.supervise(native, started.container, started.output)?;
    let kill_on_drop = instance.kill.clone().drop_guard();
    let until = ready_until(Instant::from_std(spec.deadline.instant()));
    let invoke = match api {
        Some(api) => wait_for_runtime(native, function, &instance, api, until).await?,
        None => wait_until_ready(
            native,
            function,
            &instance,
            started.socket_diagnostics,
            until,
        )
        .await
        .map_err(|why| start_failed(function, &why, &instance.output_tail()))?,
    };
    instance.register(native)?;
    kill_on_drop.disarm();
    phases.ready = Some(micros(began));
    Ok(LaunchedInstance {
        id: instance.id.clone(),
        invoke,
        phases,
    })
}

async fn wait_until_ready(
    native: &Native,
    function: &Function,
    instance: &Instance,
    diagnostics: Option<OwnedFd>,
    until: Instant,
) -> Result<Arc<dyn Invoke>, String> {
    let address = instance.socket_address(function)?;
    let diagnosis = || Diagnosis::new(function, Some(instance.cgroup.clone()));
    if !Workload::of(function).takes_calls() {
        let mut worker = WorkerInstance::at(function, address, Arc::clone(&instance.end));
        worker.set_diagnosis(diagnosis());
        worker
            .wait_until_started(until, instance.wait_for_exit())
            .await?;
        return Ok(Arc::new(worker));
    }
    let diagnostics = diagnostics.as_ref().map(AsFd::as_fd);
    match wait_ready_in(diagnostics, address, until, instance.wait_for_exit()).await {
        Ok(stream) => Ok(instance.http(native, function, address, Some(stream))),
        Err(NotReady::Ended(why)) => Err(why),
        Err(NotReady::TimedOut(last)) => Err(format!(
            "nothing listened on port {} in time ({last}){}",
            port(function),
            diagnosis().diagnose()
        )),
    }
}

async fn wait_for_runtime(
    native: &Native,
    function: &Function,
    instance: &Instance,
    mut api: Server,
    until: Instant,
) -> Result<Arc<dyn Invoke>, Error> {
    let tasks = &native.0.setup.tasks;
    api.serve(function, Arc::clone(&instance.end), tasks);
    let ready = tokio::select! {
        biased;
        ready = api.ready() => ready,
        why = instance.wait_for_exit() => Err(why),
        () = tokio::time::sleep_until(until) => Err(api.record_init_timeout()),
    };
    if let Err(why) = ready {
        let error = start_failed(function, &why, &instance.output_tail());
        return Err(api.classify_failed_start(error));
    }
    let broken = api.broken();
    let end = Arc::clone(&instance.end);
    let kill = instance.kill.clone();
    tasks.spawn(async move {
        if broken.run_until_cancelled(end.wait()).await.is_none() {
            end.record_loss(BROKEN_RUNTIME);
            kill.cancel();
        }
    });
    let running = Arc::clone(&instance.running);
    let end = Arc::clone(&instance.end);
    Ok(Arc::new(api.into_instance(function, running, end)))
}
