//! Selects the runtime of functions of type `container`.

use std::sync::{Arc, OnceLock};

use config::settings::ContainerRuntime;
use providers::Launch;
use providers_local::Setup;

use crate::node::StartError;

/// Opens the runtime that `containers.runtime` selects, and removes this node's leftovers from the other runtime.
/// Returns `None` if an engine is selected but the `docker` feature is disabled.
pub(super) async fn open(
    mut setup: Setup,
    default_engine: Option<String>,
    user_namespaces: &OnceLock<Result<(), String>>,
) -> Result<Option<Arc<dyn Launch>>, StartError> {
    let wanted = setup.containers.runtime;
    let engine_reason = match wanted {
        ContainerRuntime::Engine => Some("containers.runtime is \"engine\""),
        ContainerRuntime::Auto => engine_setting(&setup),
        ContainerRuntime::Native => None,
    };
    setup.settings.host = setup.settings.host.or(default_engine);
    match open_native(&setup, engine_reason, user_namespaces).await {
        Ok(native) => {
            let why = match wanted {
                ContainerRuntime::Native => "containers.runtime is \"native\"",
                _ => "the node has the rights for it, and no setting needs an engine",
            };
            tracing::info!(why, "containers run in the native runtime");
            #[cfg(feature = "docker")]
            setup
                .tasks
                .spawn(providers_local::docker::remove_leftovers(setup.clone()));
            Ok(Some(native))
        }
        Err(why) if wanted == ContainerRuntime::Native => Err(StartError::NativeRuntime(why)),
        #[cfg(feature = "docker")]
        Err(why) => {
            tracing::info!(why, "containers run in an engine");
            Ok(Some(Arc::new(providers_local::docker::Docker::connect(
                setup,
            ))))
        }
        #[cfg(not(feature = "docker"))]
        Err(why) => {
            tracing::warn!(
                why,
                "this node runs no containers: they need an engine, and this hearth was built without the feature docker"
            );
            Ok(None)
        }
    }
}

/// Describes the setting that requires a container engine, if there is one.
fn engine_setting(setup: &Setup) -> Option<&'static str> {
    if setup.settings.host.is_some() {
        Some("docker.host is set")
    } else if std::env::var_os("DOCKER_HOST").is_some_and(|host| !host.is_empty()) {
        Some("DOCKER_HOST is set")
    } else if setup.settings.network != config::settings::DockerSettings::default().network {
        Some("docker.network is set")
    } else {
        None
    }
}

/// Returns the native runtime, or why it is not used.
#[cfg(feature = "native-standalone")]
async fn open_native(
    setup: &Setup,
    engine_reason: Option<&str>,
    user_namespaces: &OnceLock<Result<(), String>>,
) -> Result<Arc<dyn Launch>, String> {
    use providers_local::native::Native;

    const NO_NAME_SERVER: &str = "/etc/resolv.conf lists no non-loopback name server that native containers can reach, so they cannot resolve names";
    let binary =
        std::env::current_exe().map_err(|error| format!("finding the node's binary: {error}"))?;
    let drawback = (!Native::can_resolve_names()).then_some(NO_NAME_SERVER);
    let may_use_engine =
        cfg!(feature = "docker") && setup.containers.runtime == ContainerRuntime::Auto;
    if let Some(why) = engine_reason.or_else(|| drawback.filter(|_| may_use_engine)) {
        Native::remove_leftovers(setup, &binary).await;
        return Err(why.to_owned());
    }
    if let Some(drawback) = drawback {
        tracing::warn!("{drawback}");
    }
    let native = Native::open(setup.clone(), &binary).await?;
    let failure = native.user_namespace_failure().map(str::to_owned);
    user_namespaces.get_or_init(|| failure.map_or(Ok(()), Err));
    Ok(Arc::new(native))
}

#[cfg(not(feature = "native-standalone"))]
async fn open_native(
    _: &Setup,
    engine_reason: Option<&str>,
    _: &OnceLock<Result<(), String>>,
) -> Result<Arc<dyn Launch>, String> {
    Err(engine_reason
        .unwrap_or("this hearth was built without the feature native")
        .to_owned())
}
