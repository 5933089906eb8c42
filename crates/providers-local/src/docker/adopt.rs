//! Adopting containers that an earlier incarnation of the node started.

use std::net::SocketAddr;
use std::sync::Arc;

use bollard::models::ContainerInspectResponse;
use contracts::HttpInstance;
use contracts::worker::WorkerInstance;
use protocol::function::{TOKEN_VARIABLE, URL_VARIABLE};
use protocol::secret::Target;
use protocol::{Function, SecretUse, Workload};

use super::launch::{NotRunning, check_running, inspect, networks};
use super::name::labels;
use super::reach::{self, PortCheck, Route};
use super::sandbox::{self, Sandbox};
use super::{Docker, freeze, logs};
use crate::callers::InstanceToken;
use crate::containers::port;
use crate::output::RunningInvocations;
use crate::secrets::SecretDir;
use crate::{Error, FoundInstance, Invoke};

/// Takes over a container of an earlier generation.
pub(super) async fn adopt(
    docker: &Docker,
    found: &FoundInstance,
    function: &Function,
) -> Result<Arc<dyn Invoke>, Error> {
    // Thaw only containers that the node may have paused itself, for `scaling.freeze` or a volume snapshot. Other
    // paused containers are not adopted. Thaw before registering the instance, because a late pause event would look
    // like an external pause.
    if function.scaling().freeze || function.has_volumes() {
        freeze::thaw_inherited(&docker.shared.engine, found.id.as_str()).await?;
    }
    let instances = &docker.shared.instances;
    // Recorded before the inspection, so that an exit after it is detected.
    let end = instances.insert(&found.id);
    let address = match inspect_running(docker, found, function).await {
        Ok((address, instance_token, secrets)) => {
            instances.attach_resources(&found.id, instance_token, secrets, None);
            instances.set_limits(&found.id, function);
            address
        }
        Err(error) => {
            instances.remove(&found.id);
            return Err(error);
        }
    };
    let running = Arc::new(RunningInvocations::default());
    instances.set_running(&found.id, &running);
    logs::capture_from_now(docker, function, &found.id, &running);
    if !Workload::of(function).takes_calls() {
        return Ok(Arc::new(WorkerInstance::at(function, address, end)));
    }
    let limits = docker.shared.setup.answer_limits;
    let instance = HttpInstance::new(address, None, function, limits, running, end);
    Ok(Arc::new(instance))
}

/// Returns the address, the instance token and the secret files of a running container.
async fn inspect_running(
    docker: &Docker,
    found: &FoundInstance,
    function: &Function,
) -> Result<(SocketAddr, Option<InstanceToken>, Option<SecretDir>), Error> {
    let inspected = inspect(docker, &found.id).await?;
    // The function may have had `scaling.freeze` earlier.
    freeze::thaw_cgroup(&inspected).await;
    if let Err(NotRunning(why)) = check_running(&inspected) {
        return Err(Error::StartFailed { why });
    }
    let name = inspected
        .name
        .as_deref()
        .map(|name| name.trim_start_matches('/'));
    if let Some(sandbox) = sandbox::name_of(&inspected)
        .and_then(|sandbox_name| Sandbox::own(docker, sandbox_name, name))
    {
        docker.shared.instances.set_sandbox(&found.id, sandbox);
    }
    let port = port_of(&inspected).unwrap_or_else(|| port(function));
    let route = route(docker, found, function, &inspected).await?;
    let address = reach::address(docker, route, &inspected, port)?;
    let instance_token = instance_token_of(docker, function, route, &inspected)?;
    if let Some(instance_token) = &instance_token {
        instance_token.set_address(address.ip());
        instance_token.use_names(Arc::new(function.clone()), &found.id, Vec::new());
    }
    let secrets = secrets_of(docker, function, &inspected)?;
    Ok((address, instance_token, secrets))
}

/// Determines again how the node reaches the container: the engine or the node may have moved since its start.
async fn route(
    docker: &Docker,
    found: &FoundInstance,
    function: &Function,
    inspected: &ContainerInspectResponse,
) -> Result<Route, Error> {
    let (network, is_here) = reach::network(docker, function.sandbox().network).await?;
    let mut ids = networks(inspected).filter_map(|network| network.network_id.as_deref());
    if !ids.any(|id| id == network.id) {
        return Err(Error::StartFailed {
            why: "the container is not on the network for function containers".into(),
        });
    }
    let check = PortCheck {
        image: inspected.image.as_deref().unwrap_or_default(),
        function,
        key: found.key,
    };
    reach::route(docker, &network, is_here, check).await
}

/// Returns the container's secret files. Fails if files that the function needs are gone.
fn secrets_of(
    docker: &Docker,
    function: &Function,
    inspected: &ContainerInspectResponse,
) -> Result<Option<SecretDir>, Error> {
    let mut targets = function.secrets().iter().map(SecretUse::target);
    if !targets.any(|target| matches!(target, Target::File(_))) {
        return Ok(None);
    }
    let name = inspected.name.as_deref().unwrap_or_default();
    let dir = docker
        .shared
        .setup
        .secrets
        .adopt(name.trim_start_matches('/'));
    match dir {
        Some(dir) => Ok(Some(dir)),
        None => Err(Error::StartFailed {
            why: "the container's secret files are missing".into(),
        }),
    }
}

/// Returns the instance token in a container's environment. Fails if the container has a wrong address of its node, or lacks it.
fn instance_token_of(
    docker: &Docker,
    function: &Function,
    route: Route,
    inspected: &ContainerInspectResponse,
) -> Result<Option<InstanceToken>, Error> {
    let callers = &docker.shared.setup.callers;
    let gateway = match route {
        Route::Bridge(gateway) if function.sandbox().network => Some(gateway),
        Route::Bridge(_) | Route::Loopback => None,
    };
    let url = gateway.and_then(|gateway| callers.listen_at(gateway));
    let env = inspected
        .config
        .as_ref()
        .and_then(|config| config.env.as_ref());
    let variable = |name: &str| {
        let mut variables = env.into_iter().flatten();
        variables.find_map(|text| text.strip_prefix(name)?.strip_prefix('='))
    };
    let token = variable(TOKEN_VARIABLE);
    match (url, token) {
        (Some(url), Some(token)) if variable(URL_VARIABLE) == Some(&url) => {
            Ok(Some(callers.restore_token(function, &url, token)))
        }
        (None, None) => Ok(None),
        (url, _) => Err(Error::StartFailed {
            why: format!(
                "the container's {} is {}, but the node is now at {}",
                URL_VARIABLE,
                variable(URL_VARIABLE).unwrap_or("not set"),
                url.as_deref().unwrap_or("none")
            ),
        }),
    }
}

fn port_of(inspected: &ContainerInspectResponse) -> Option<u16> {
    inspected
        .config
        .as_ref()?
        .labels
        .as_ref()?
        .get(labels::PORT)?
        .parse()
        .ok()
}
