//! Selects the runtime of functions of type `container`, and exposes its probe to `hearth doctor`.

use std::sync::{Arc, OnceLock};

use boxed_async::boxed_async;
use config::Settings;
use config::settings::{ContainerRuntime, DockerSettings};
use doctor::{ContainerProbe, ContainerProblem, ProbeStep};
use providers::Launch;
#[cfg(feature = "docker")]
use providers_local::docker::{self, Docker};
#[cfg(feature = "native-standalone")]
use providers_local::native::Native;
use providers_local::{ProbeFailure, ProbeScope, Setup};

use crate::node::StartError;

#[cfg(feature = "native-standalone")]
const NO_NAME_SERVER: &str = "/etc/resolv.conf lists no non-loopback name server that native containers can reach, so they cannot resolve names";
#[cfg(not(feature = "native-standalone"))]
const WITHOUT_NATIVE: &str = "this hearth was built without the feature native";
#[cfg(not(feature = "docker"))]
const WITHOUT_DOCKER: &str = "this hearth was built without the feature docker";

/// The runtime that a node has selected.
#[derive(Debug, Clone)]
pub(super) enum Runtime {
    #[cfg(feature = "native-standalone")]
    Native(Native),
    #[cfg(feature = "docker")]
    Engine {
        docker: Docker,
        why_not_native: String,
    },
    /// An engine is selected, but the `docker` feature is disabled.
    #[cfg(not(feature = "docker"))]
    Missing { why_not_native: String },
}

impl Runtime {
    pub(super) fn into_launcher(self) -> Option<Arc<dyn Launch>> {
        match self {
            #[cfg(feature = "native-standalone")]
            Self::Native(native) => Some(Arc::new(native)),
            #[cfg(feature = "docker")]
            Self::Engine { docker, .. } => Some(Arc::new(docker)),
            #[cfg(not(feature = "docker"))]
            Self::Missing { .. } => None,
        }
    }

    #[cfg_attr(
        not(any(feature = "docker", feature = "native-standalone")),
        expect(unused_variables)
    )]
    async fn probe(&self, scope: ProbeScope) -> Result<(), ProbeFailure> {
        match self {
            #[cfg(feature = "native-standalone")]
            Self::Native(native) => native.probe(scope).await,
            #[cfg(feature = "docker")]
            Self::Engine {
                docker,
                why_not_native,
            } => match docker.probe(scope).await {
                Err(ProbeFailure::NoRuntime(why)) => Err(no_runtime(why_not_native, &why)),
                outcome => outcome,
            },
            #[cfg(not(feature = "docker"))]
            Self::Missing { why_not_native } => Err(no_runtime(why_not_native, WITHOUT_DOCKER)),
        }
    }
}

#[boxed_async]
impl ContainerProbe for Runtime {
    async fn run(&self, tests_private_names: bool) -> Result<(), ContainerProblem> {
        let scope = if tests_private_names {
            ProbeScope::PrivateNames
        } else {
            ProbeScope::Node
        };
        self.probe(scope).await.map_err(|failure| ContainerProblem {
            step: match failure {
                ProbeFailure::NoRuntime(_) => ProbeStep::Runtime,
                ProbeFailure::Start(_) => ProbeStep::Start,
                ProbeFailure::Node { .. } => ProbeStep::Node,
                ProbeFailure::PrivateNames(_) => ProbeStep::PrivateNames,
                ProbeFailure::Forwarding => ProbeStep::Forwarding,
            },
            text: failure.to_string(),
            remedy: failure.remedy(),
        })
    }
}

/// Opens the runtime that `containers.runtime` selects, and removes this node's leftovers from the other runtime.
pub(super) async fn open(
    mut setup: Setup,
    default_engine: Option<String>,
    user_namespaces: &OnceLock<Result<(), String>>,
) -> Result<Runtime, StartError> {
    let wanted = setup.containers.runtime;
    let engine_reason = engine_reason(wanted, &setup.settings);
    setup.settings.host = setup.settings.host.or(default_engine);
    match open_native(&setup, engine_reason, user_namespaces).await {
        Ok(native) => {
            let why = match wanted {
                ContainerRuntime::Native => "containers.runtime is \"native\"",
                _ => "the node has the rights for it, and no setting needs an engine",
            };
            tracing::info!(why, "containers run in the native runtime");
            #[cfg(feature = "docker")]
            setup.tasks.spawn(docker::remove_leftovers(setup.clone()));
            Ok(native)
        }
        Err(why) if wanted == ContainerRuntime::Native => Err(StartError::NativeRuntime(why)),
        #[cfg(feature = "docker")]
        Err(why) => {
            tracing::info!(why, "containers run in an engine");
            Ok(Runtime::Engine {
                docker: Docker::connect(setup),
                why_not_native: why,
            })
        }
        #[cfg(not(feature = "docker"))]
        Err(why) => {
            tracing::warn!(
                why,
                "this node runs no containers: they need an engine, and {WITHOUT_DOCKER}"
            );
            Ok(Runtime::Missing {
                why_not_native: why,
            })
        }
    }
}

/// Checks that a node with these settings would find a runtime, if this user started it now.
pub(crate) async fn check_container_runtime(settings: &Settings) -> Result<(), ProbeFailure> {
    let wanted = settings.containers.runtime;
    let native = match engine_reason(wanted, &settings.docker) {
        Some(why) => Err(why.to_owned()),
        None => check_native(settings).await,
    };
    let Err(why_not_native) = native else {
        return Ok(());
    };
    if wanted == ContainerRuntime::Native {
        return Err(ProbeFailure::NoRuntime(why_not_native));
    }
    #[cfg(feature = "docker")]
    let engine = docker::find_engine(&settings.docker)
        .await
        .ok_or("no container engine responds");
    #[cfg(not(feature = "docker"))]
    let engine = Err::<String, _>(WITHOUT_DOCKER);
    engine
        .map(drop)
        .map_err(|why| no_runtime(&why_not_native, why))
}

fn no_runtime(why_not_native: &str, why_no_engine: &str) -> ProbeFailure {
    ProbeFailure::NoRuntime(format!(
        "{why_no_engine}, and the native runtime is not used because {why_not_native}"
    ))
}

/// Describes what rules out the native runtime before it is tried, if anything does.
fn engine_reason(wanted: ContainerRuntime, docker: &DockerSettings) -> Option<&'static str> {
    match wanted {
        ContainerRuntime::Engine => return Some("containers.runtime is \"engine\""),
        ContainerRuntime::Native => return None,
        ContainerRuntime::Auto => {}
    }
    if docker.host.is_some() {
        return Some("docker.host is set");
    }
    if std::env::var_os("DOCKER_HOST").is_some_and(|host| !host.is_empty()) {
        return Some("DOCKER_HOST is set");
    }
    if docker.network != DockerSettings::default().network {
        return Some("docker.network is set");
    }
    #[cfg(all(feature = "docker", feature = "native-standalone"))]
    if !Native::can_resolve_names() {
        return Some(NO_NAME_SERVER);
    }
    None
}

/// Returns the native runtime, or why it is not used.
#[cfg(feature = "native-standalone")]
async fn open_native(
    setup: &Setup,
    engine_reason: Option<&str>,
    user_namespaces: &OnceLock<Result<(), String>>,
) -> Result<Runtime, String> {
    let binary = own_binary()?;
    if let Some(why) = engine_reason {
        Native::remove_leftovers(setup, &binary).await;
        return Err(why.to_owned());
    }
    if !Native::can_resolve_names() {
        tracing::warn!("{NO_NAME_SERVER}");
    }
    let native = Native::open(setup.clone(), &binary).await?;
    let failure = native.user_namespace_failure().map(str::to_owned);
    user_namespaces.get_or_init(|| failure.map_or(Ok(()), Err));
    Ok(Runtime::Native(native))
}

#[cfg(feature = "native-standalone")]
async fn check_native(settings: &Settings) -> Result<(), String> {
    Native::check_machine(&settings.node.data_dir, &own_binary()?).await
}

#[cfg(feature = "native-standalone")]
fn own_binary() -> Result<std::path::PathBuf, String> {
    std::env::current_exe().map_err(|error| format!("finding the node's binary: {error}"))
}

#[cfg(not(feature = "native-standalone"))]
async fn open_native(
    _: &Setup,
    engine_reason: Option<&str>,
    _: &OnceLock<Result<(), String>>,
) -> Result<Runtime, String> {
    Err(engine_reason.unwrap_or(WITHOUT_NATIVE).to_owned())
}

#[cfg(not(feature = "native-standalone"))]
async fn check_native(_: &Settings) -> Result<(), String> {
    Err(WITHOUT_NATIVE.to_owned())
}
