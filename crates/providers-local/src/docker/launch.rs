//! Creates containers, and starts those that serve several invocations.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::{ContainerInspectResponse, ContainerState, EndpointSettings};
use bollard::query_parameters::{CreateContainerOptionsBuilder, StartContainerOptions};
use contracts::exit::out_of_memory;
use contracts::lambda::Server;
use contracts::ready::{NotReady, wait_ready_in};
use contracts::stdio::describe_exit;
use contracts::worker::{Diagnose, WorkerInstance};
use contracts::{HttpInstance, InstanceExit};
use protocol::function::Contract;
use protocol::{Function, InstanceId, Phases, Workload};
use tokio::time::Instant;

use super::body::{ContainerParameters, body};
use super::disk::cgroup_of;
use super::engine::CallError;
use super::guard::Guard;
use super::reach::{self, PortCheck, Route};
use super::{Docker, diagnostics, fault, image, lambda, logs, name, oom, sandbox, tmp, volumes};
use crate::containers::diagnosis::Diagnosis;
use crate::containers::user::{passwd_entry, passwd_file};
use crate::containers::{
    PORT_DEFAULT, micros, package, port, prefer_image_variables, start_failed, start_timeout_error,
};
use crate::output::RunningInvocations;
use crate::secrets::Readers;
use crate::{Error, Invoke, LaunchSpec, LaunchedInstance};

/// A container that was created and not started yet.
#[derive(Debug)]
pub(super) struct Created {
    pub(super) id: InstanceId,
    pub(super) guard: Guard,
    /// Why it exited, once it has.
    pub(super) end: Arc<InstanceExit>,
    /// The Runtime API server, for the `lambda` contract.
    pub(super) api: Option<Server>,
    /// How the node connects to it; none if it never does.
    route: Option<Route>,
    has_sandbox: bool,
}

/// How often to check whether a container that is not ready yet still runs.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(150);
/// A failed start reports its reason this long before its deadline, after which the error would only say that it was late.
const REPORT_MARGIN: Duration = Duration::from_millis(20);
/// How many times to create a container if its start fails because its network was removed or its port taken.
const STARTS_MAX: u32 = 3;

pub(super) async fn start(docker: &Docker, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
    let until = Instant::from_std(spec.deadline.instant());
    let mut phases = Phases::default();
    match tokio::time::timeout_at(until, start_until(docker, &spec, until, &mut phases)).await {
        Ok(outcome) => outcome,
        Err(_) => Err(start_timeout_error(&phases)),
    }
}

async fn start_until(
    docker: &Docker,
    spec: &LaunchSpec,
    until: Instant,
    phases: &mut Phases,
) -> Result<LaunchedInstance, Error> {
    let contract = spec.function.contract().unwrap_or(Contract::Http);
    let running = Arc::new(RunningInvocations::default());
    let mut attempt = 1;
    let mut created = loop {
        let created = create(docker, spec, contract, attempt, phases).await?;
        docker.shared.instances.set_running(&created.id, &running);
        let began = Instant::now();
        logs::capture_from_start(docker, &spec.function, &created.id, &running).await?;
        if let (Some(api), Some(log)) = (&created.api, docker.shared.instances.log(&created.id)) {
            api.observe(&log);
        }
        if let Some(created) = start_created(docker, spec, created, attempt).await? {
            phases.start = Some(micros(began));
            break created;
        }
        attempt += 1;
    };
    if let Some(server) = created.api.take() {
        return lambda::start(docker, spec, (created, server), running, until, phases).await;
    }
    let began = Instant::now();
    let outcome = wait_until_ready(docker, &spec.function, &created, running, until).await;
    let invoke = match outcome {
        Ok(ready) => ready,
        Err(error) => {
            // The removal goes on in the background if it takes longer.
            let _ = tokio::time::timeout_at(until - REPORT_MARGIN, created.guard.remove()).await;
            return Err(error);
        }
    };
    phases.ready = Some(micros(began));
    created.guard.disarm()?;
    Ok(LaunchedInstance {
        id: created.id,
        invoke,
        phases: *phases,
    })
}

/// Creates a container. Pulls a missing image and creates a missing network. Only the first attempt takes a spare sandbox.
pub(super) async fn create(
    docker: &Docker,
    spec: &LaunchSpec,
    contract: Contract,
    attempt: u32,
    phases: &mut Phases,
) -> Result<Created, Error> {
    let shared = &docker.shared;
    let (mut image, pulled) = image::ensure(docker, &spec.function).await?;
    phases.pull = pulled.or(phases.pull);
    let began = Instant::now();
    let (spec, unpacked) = package::prepare(&shared.setup, spec).await?;
    let spec = &*spec;
    let image_env = if contract == Contract::Lambda && unpacked.is_none() {
        Box::pin(image::variables(docker, &image)).await?
    } else {
        Vec::new()
    };
    let disks = Box::pin(volumes::claim(docker, spec, contract)).await?;
    let name = name::container(&shared.setup, spec);
    let mut guard = Guard::new(docker, &name);
    let files = &spec.secrets.files;
    guard.secrets = shared.setup.secrets.make(&name, files, Readers::Any)?;
    // Only the base image of a package is known to have no users that its program needs.
    let passwd = if unpacked.is_some() && passwd_entry(&spec.function).is_some() {
        let file = passwd_file(&shared.setup).await;
        Some(file.map_err(|error| Error::NodeFault {
            why: format!("writing the container's /etc/passwd in node.data_dir: {error}"),
        })?)
    } else {
        None
    };
    let hosts = shared.setup.private_hosts(&spec.function).await?;
    let mut is_retry = false;
    let (id, instance_token, api, route, sandbox) = loop {
        let network = network(docker, spec, contract, &image).await?;
        let callers = &shared.setup.callers;
        let gateway = network.caller_gateway;
        let instance_token =
            gateway.and_then(|gateway| callers.issue_container_token(&spec.function, gateway));
        let api = match contract {
            Contract::Lambda => Some(lambda::listen(docker, spec, &network).await?),
            Contract::Http | Contract::Stdio => None,
        };
        let variables = api.as_ref().map(|server| {
            let mut variables = server.variables(&spec.function);
            prefer_image_variables(&spec.function, &mut variables, &image_env);
            variables
        });
        let published = match network.route {
            Some(Route::Loopback) => Some(reach::free_port()?),
            Some(Route::Bridge(_)) | None => None,
        };
        // A running sandbox cannot be given private names, a host name, or the published port that is needed without a local
        // bridge.
        let is_plain = hosts.is_empty() && disks.hostname.is_none();
        let sandbox = if network.bridge.is_some() && is_plain && attempt == 1 && !is_retry {
            shared.spares.take(&network.id, &name).await
        } else {
            None
        };
        let parameters = ContainerParameters {
            image: image.clone(),
            network: network.id.clone(),
            sandbox: sandbox.as_ref().map(|sandbox| sandbox.name.as_str()),
            published,
            hostname: disks.hostname.clone(),
            hosts: &hosts,
            instance_token: instance_token.as_ref(),
            secrets: guard.secrets.as_ref(),
            directories: package::mounts(unpacked.as_ref()),
            passwd: passwd.as_deref(),
            variables: variables.unwrap_or_default(),
        };
        let body = body(docker, spec, contract, parameters)?;
        let opened = lambda::open(docker, api.as_ref(), &network);
        let options = CreateContainerOptionsBuilder::new().name(&name).build();
        let call = shared.engine.call("creating a container", |client| {
            client.create_container(Some(options), body)
        });
        // The firewall is opened before the start, or the container's first request would wait for a second.
        let (created, firewall_rule) = tokio::join!(call, opened);
        guard.firewall_rule = firewall_rule?;
        match created {
            Ok(created) => break (created.id, instance_token, api, network.route, sandbox),
            // Someone else removed the image or the network.
            Err(CallError::Answered {
                status: 404,
                message,
            }) if !is_retry => {
                tracing::debug!(container = name, message, "creating a container again");
                is_retry = true;
                shared.networks.forget().await;
                image = image::find_again(docker, &spec.function, &image).await?;
            }
            Err(CallError::Answered { .. }) if sandbox.is_some() => is_retry = true,
            Err(CallError::Answered { status, message }) => {
                return Err(refusal(spec, status, &message));
            }
            Err(error) => return Err(error.into()),
        }
    };
    phases.create = Some(micros(began));
    let id: InstanceId = id.parse().map_err(|_| Error::StartFailed {
        why: format!("the engine returned an invalid container ID: {id:?}"),
    })?;
    if let Some(token) = &instance_token {
        token.use_names(Arc::clone(&spec.function), &id, hosts);
    }
    let end = guard.created(&id, instance_token);
    shared.instances.set_package(&id, unpacked);
    shared.instances.set_limits(&id, &spec.function);
    let has_sandbox = sandbox.is_some();
    if let Some(sandbox) = sandbox {
        shared.instances.set_sandbox(&id, sandbox);
    }
    Box::pin(volumes::check_mounts(docker, spec, &id)).await?;
    // Base images already have a writable `/tmp`, and with a read-only root it is a tmpfs.
    let function = &spec.function;
    let is_lambda_image = contract == Contract::Lambda && function.package().is_none();
    if is_lambda_image && function.user().is_some() && !function.sandbox().read_only_root {
        Box::pin(tmp::open_to_all(docker, &id)).await?;
    }
    Ok(Created {
        id,
        guard,
        end,
        api,
        route,
        has_sandbox,
    })
}

/// Starts a created container. Removes it and returns `None` if another attempt may succeed: its network was removed meanwhile,
/// its sandbox may have exited, or another process took the port at which it is published.
pub(super) async fn start_created(
    docker: &Docker,
    spec: &LaunchSpec,
    created: Created,
    attempt: u32,
) -> Result<Option<Created>, Error> {
    let engine = &docker.shared.engine;
    let name = created.id.as_str();
    let call = engine.call("starting a container", |client| {
        client.start_container(name, None::<StartContainerOptions>)
    });
    let Err(refused) = call.await else {
        return Ok(Some(created));
    };
    created.guard.remove().await;
    let (status, message) = match refused {
        CallError::Answered { status, message } => (status, message),
        error @ CallError::Unavailable(_) => return Err(error.into()),
    };
    let is_network_gone = status == 404 && message.contains("network");
    if is_network_gone {
        docker.shared.networks.forget().await;
    }
    let port_taken_texts = ["already in use", "already allocated"];
    let is_port_taken = created.route == Some(Route::Loopback)
        && port_taken_texts.iter().any(|text| message.contains(text));
    if (is_network_gone || is_port_taken || created.has_sandbox) && attempt < STARTS_MAX {
        tracing::debug!(function = %spec.function.function_id, attempt, message, "starting a container again");
        return Ok(None);
    }
    Err(refusal(spec, status, &message))
}

/// The error of a container that the engine did not create or start.
fn refusal(spec: &LaunchSpec, status: u16, message: &str) -> Error {
    let message = spec.secrets.redact(message);
    fault::of_node(status, &message).unwrap_or_else(|| start_failed(&spec.function, &message, ""))
}

/// Records the address from which a started container may call the node. One that has exited makes no calls.
pub(super) async fn note_address(docker: &Docker, id: &InstanceId) {
    let inspected = inspect(docker, id).await;
    let address = inspected.and_then(|inspected| address(&inspected, PORT_DEFAULT));
    if let Ok(address) = address {
        docker.shared.instances.set_address(id, address.ip());
    }
}

async fn wait_until_ready(
    docker: &Docker,
    function: &Function,
    created: &Created,
    running: Arc<RunningInvocations>,
    until: Instant,
) -> Result<Arc<dyn Invoke>, Error> {
    let id = &created.id;
    let inspected = oom::inspect(docker, id).await?;
    if let Err(NotRunning(why)) = check_running(&inspected) {
        return Err(start_failed(function, &why, &logs::tail(docker, id).await));
    }
    let route = created.route.ok_or_else(|| Error::StartFailed {
        why: "functions with this contract do not listen on an address".into(),
    })?;
    let address = reach::address(docker, route, &inspected, port(function))?;
    if route != Route::Loopback {
        docker.shared.instances.set_address(id, address.ip());
    }
    let report_at = until - REPORT_MARGIN;
    // Ends a little before the deadline, to leave time to read why it failed.
    let until =
        until - (until.saturating_duration_since(Instant::now()) / 8).min(Duration::from_secs(1));
    let ended = Box::pin(wait_for_exit(docker, id));
    let limits = docker.shared.setup.answer_limits;
    let end = &created.end;
    let http = |stream| -> Arc<dyn Invoke> {
        Arc::new(HttpInstance::new(
            address,
            Some(stream),
            function,
            limits,
            running,
            Arc::clone(end),
        ))
    };
    let diagnosis = || Diagnosis::new(function, cgroup_of(&inspected));
    let ready = match route {
        _ if !Workload::of(function).takes_calls() => {
            let mut worker = WorkerInstance::at(function, address, Arc::clone(end));
            worker.set_diagnosis(diagnosis());
            let started = worker.wait_until_started(until, ended).await;
            started
                .map(|()| Arc::new(worker) as Arc<dyn Invoke>)
                .map_err(NotReady::Ended)
        }
        Route::Bridge(_) => {
            let socket = diagnostics::open(&inspected).await;
            wait_ready_in(socket.as_ref().map(AsFd::as_fd), address, until, ended)
                .await
                .map(http)
        }
        Route::Loopback => reach::wait_published(address, until, ended).await.map(http),
    };
    match ready {
        Ok(invoke) => Ok(invoke),
        Err(NotReady::Ended(why)) => {
            Err(start_failed(function, &why, &logs::tail(docker, id).await))
        }
        Err(NotReady::TimedOut(last)) => {
            let why = format!(
                "nothing listened on port {} in time ({last}){}",
                port(function),
                diagnosis().diagnose()
            );
            let output = tokio::time::timeout_at(report_at, logs::tail(docker, id)).await;
            Err(start_failed(function, &why, &output.unwrap_or_default()))
        }
    }
}

/// Waits until the container no longer runs, and describes how it exited.
pub(super) async fn wait_for_exit(docker: &Docker, id: &InstanceId) -> String {
    let end = docker.shared.instances.end(id).unwrap_or_default();
    loop {
        tokio::time::sleep(EXIT_CHECK_INTERVAL).await;
        let Ok(inspected) = oom::inspect(docker, id).await else {
            continue;
        };
        if let Err(NotRunning(why)) = check_running(&inspected) {
            return end.out_of_disk().map_or(why, str::to_owned);
        }
    }
}

/// Inspects a container. The network settings are those of its sandbox, if it has one that still exists.
pub(super) async fn inspect(
    docker: &Docker,
    id: &InstanceId,
) -> Result<ContainerInspectResponse, Error> {
    let engine = &docker.shared.engine;
    let mut inspected = match engine.inspect(id.as_str()).await {
        Err(CallError::Answered { status: 404, .. }) => {
            return Err(Error::StartFailed {
                why: "the container is gone".into(),
            });
        }
        outcome => outcome?,
    };
    if let Some(sandbox) = sandbox::name_of(&inspected) {
        inspected.network_settings = match engine.inspect(sandbox).await {
            Err(CallError::Answered { status: 404, .. }) => None,
            outcome => outcome?.network_settings,
        };
    }
    Ok(inspected)
}

pub(super) struct NotRunning(pub(super) String);

pub(super) fn check_running(inspected: &ContainerInspectResponse) -> Result<(), NotRunning> {
    let Some(state) = &inspected.state else {
        return Err(NotRunning("the engine reports no state".into()));
    };
    if state.paused == Some(true) {
        return Err(NotRunning("the container is paused".into()));
    }
    match state.running {
        Some(true) => Ok(()),
        _ => {
            let limits = inspected.host_config.as_ref();
            let memory_bytes = limits.and_then(|limits| limits.memory).unwrap_or(0);
            Err(NotRunning(describe_end(state, memory_bytes)))
        }
    }
}

/// Describes how a container with this memory limit exited, without its output.
fn describe_end(state: &ContainerState, memory_bytes: i64) -> String {
    let memory_mb = u32::try_from(memory_bytes >> 20).unwrap_or(0);
    let oom = (state.oom_killed == Some(true)).then(|| out_of_memory(memory_mb));
    let error = state.error.as_deref().unwrap_or_default();
    describe_exit(state.exit_code.unwrap_or(-1), oom.as_deref(), error)
}

/// The network of a container.
pub(super) struct ContainerNetwork {
    id: String,
    /// The address at which it may call the node.
    caller_gateway: Option<IpAddr>,
    /// The network's bridge and the node's own address on it, where it has one.
    pub(super) bridge: Option<(String, IpAddr)>,
    /// How the node connects to it; none if it never does.
    route: Option<Route>,
}

/// Chooses the network of a container. A `stdio` run without access to the outside needs none. Other instances always need one:
/// the node calls them there, or they call their Runtime API.
async fn network(
    docker: &Docker,
    spec: &LaunchSpec,
    contract: Contract,
    image: &str,
) -> Result<ContainerNetwork, Error> {
    let function = &spec.function;
    let reaches_outside = function.sandbox().network;
    if !reaches_outside && contract == Contract::Stdio {
        return Ok(ContainerNetwork {
            id: "none".to_owned(),
            caller_gateway: None,
            bridge: None,
            route: None,
        });
    }
    let (network, is_here) = reach::network(docker, reaches_outside).await?;
    let check = PortCheck {
        image,
        function,
        key: spec.key,
    };
    let route = match contract {
        // The payload goes through the engine's API.
        Contract::Stdio => None,
        Contract::Lambda if !is_here => {
            return Err(reach::remote_engine_error(docker, "of the lambda contract"));
        }
        Contract::Lambda => None,
        Contract::Http => Some(reach::route(docker, &network, is_here, check).await?),
    };
    let gateway = network.gateway.filter(|_| is_here);
    Ok(ContainerNetwork {
        id: network.id,
        // On a remote engine's machine another process may listen at that address and would receive the function's token.
        caller_gateway: gateway.filter(|_| reaches_outside),
        bridge: gateway.map(|gateway| (network.bridge, gateway)),
        route,
    })
}

pub(super) fn networks(
    inspected: &ContainerInspectResponse,
) -> impl Iterator<Item = &EndpointSettings> {
    let settings = inspected.network_settings.as_ref();
    let networks = settings.and_then(|settings| settings.networks.as_ref());
    networks.into_iter().flat_map(HashMap::values)
}

pub(super) fn address(
    inspected: &ContainerInspectResponse,
    port: u16,
) -> Result<SocketAddr, Error> {
    let mut addresses = networks(inspected).filter_map(|network| network.ip_address.as_deref());
    let address = addresses.find_map(|address| address.parse::<IpAddr>().ok());
    let address = address.ok_or_else(|| Error::StartFailed {
        why: "the container has no address on its network".into(),
    })?;
    Ok(SocketAddr::new(address, port))
}
