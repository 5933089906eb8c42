//! Containers of the `lambda` contract. Each has its own Runtime API, at the gateway of its network.

use std::sync::Arc;
use std::time::Duration;

use container::Cgroup;
use contracts::InstanceExit;
use contracts::exit::BROKEN_RUNTIME;
use contracts::lambda::{InstanceAccess, Server};
use protocol::{InstanceId, Phases};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::launch::{
    ContainerNetwork, Created, NotRunning, address, check_running, inspect, wait_for_exit,
};
use super::{Docker, extensions, logs};
use crate::containers::firewall::FirewallRule;
use crate::containers::{micros, start_failed};
use crate::output::RunningInvocations;
use crate::{Error, LaunchSpec, LaunchedInstance};

/// A placeholder for the port of an address of which only the IP address is used.
const NO_PORT: u16 = 0;

/// Listens for the runtime of a container before its creation.
pub(super) async fn listen(
    docker: &Docker,
    spec: &LaunchSpec,
    network: &ContainerNetwork,
) -> Result<Server, Error> {
    let failed = |why: String| Error::NodeFault { why };
    let bridge = network.bridge.as_ref();
    let (_, gateway) = bridge.ok_or_else(|| {
        failed(
            "the container network has no gateway address for the Runtime API to listen on"
                .to_owned(),
        )
    })?;
    let setup = &docker.shared.setup;
    let limits = setup.answer_limits;
    let stop = &setup.stop;
    let lambda = setup.lambda.for_start(spec);
    let bound = Server::bind(*gateway, &spec.function, &lambda, limits, stop).await;
    bound.map_err(|error| {
        failed(format!(
            "the Runtime API cannot listen on {gateway}, the gateway of the container network: {error}"
        ))
    })
}

/// Lets containers reach a Runtime API through the firewall, if that blocks them.
pub(super) async fn open(
    docker: &Docker,
    server: Option<&Server>,
    network: &ContainerNetwork,
) -> Result<Option<FirewallRule>, Error> {
    let (Some(server), Some((bridge, _))) = (server, &network.bridge) else {
        return Ok(None);
    };
    let firewall = &docker.shared.networks.firewall;
    let opened = firewall.open_port(bridge, server.address().port()).await;
    opened.map_err(|why| Error::NodeFault {
        why: format!("the Runtime API cannot be reached through the firewall: {why}"),
    })
}

/// Waits until a started container asks for an invocation.
pub(super) async fn start(
    docker: &Docker,
    spec: &LaunchSpec,
    (created, mut server): (Created, Server),
    running: Arc<RunningInvocations>,
    until: Instant,
    phases: &mut Phases,
) -> Result<LaunchedInstance, Error> {
    let function = &spec.function;
    let tasks = &docker.shared.setup.tasks;
    let Created { id, guard, end, .. } = created;
    server.serve(function, Arc::clone(&end), tasks);
    let began = Instant::now();
    if let Err(error) = wait_until_ready(docker, spec, (&id, &server), until).await {
        guard.remove().await;
        return Err(server.classify_failed_start(error));
    }
    phases.ready = Some(micros(began));
    let broken = server.broken();
    let instance = server.into_instance(function, running, Arc::clone(&end));
    guard.disarm()?;
    tasks.spawn(remove_when_broken(docker.clone(), id.clone(), end, broken));
    Ok(LaunchedInstance {
        id,
        invoke: Arc::new(instance),
        phases: *phases,
    })
}

/// Lets the extensions of an instance finish, if it has any.
pub(super) async fn shut_down_extensions(docker: &Docker, id: &InstanceId) {
    let instances = &docker.shared.instances;
    if let Some(end) = instances
        .end(id)
        .filter(|end| end.stop_notice.is_required())
        && let Ok(freezer) = instances.freezer(id)
        && freezer.thaw(&docker.shared.engine, id).await.is_ok()
    {
        end.stop_notice.give().await;
    }
}

/// Removes an instance whose runtime broke the protocol; the engine then reports its exit.
async fn remove_when_broken(
    docker: Docker,
    id: InstanceId,
    end: Arc<InstanceExit>,
    broken: CancellationToken,
) {
    let stop = docker.shared.setup.stop.clone();
    tokio::select! {
        () = broken.cancelled() => end.record_loss(BROKEN_RUNTIME),
        () = end.wait() => return,
        () = stop.cancelled() => return,
    }
    if let Err(error) = docker.remove_by_force(id.as_str()).await {
        tracing::debug!(instance = %id, %error, "an instance whose runtime broke the protocol could not be removed yet");
    }
}

async fn wait_until_ready(
    docker: &Docker,
    spec: &LaunchSpec,
    (id, server): (&InstanceId, &Server),
    until: Instant,
) -> Result<(), Error> {
    let function = &spec.function;
    let inspected = inspect(docker, id).await?;
    if let Err(NotRunning(why)) = check_running(&inspected) {
        return Err(start_failed(function, &why, &logs::tail(docker, id).await));
    }
    let address = address(&inspected, NO_PORT)?.ip();
    docker.shared.instances.set_address(id, address);
    if let Some(log) = docker.shared.instances.log(id) {
        let pid = inspected.state.as_ref().and_then(|state| state.pid);
        let cgroup = pid.and_then(|pid| Cgroup::of_process(pid.try_into().ok()?).ok());
        // In a different PID namespace, the same PID refers to a different process.
        let cgroup = cgroup.filter(|cgroup| cgroup.is_named(id.as_str()));
        server.attach(InstanceAccess {
            log,
            memory_peak_file: cgroup.map(|cgroup| cgroup.memory_peak_file()),
            pidfd: None,
        });
    }
    server.set_instance_address(address);
    Box::pin(extensions::start(docker, spec.key, id, server)).await?;
    // Ends a little before the deadline, to leave time to read why it failed.
    let until =
        until - (until.saturating_duration_since(Instant::now()) / 8).min(Duration::from_secs(1));
    let ready = tokio::time::timeout_at(until, async {
        tokio::select! {
            biased;
            ready = server.ready() => ready,
            why = wait_for_exit(docker, id) => Err(why),
        }
    });
    let why = match ready.await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(why)) => why,
        Err(_) => server.record_init_timeout(),
    };
    Err(start_failed(function, &why, &logs::tail(docker, id).await))
}
