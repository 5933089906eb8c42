//! Network sandboxes: containers that only hold a network namespace, which the container of one instance joins. Connecting a
//! namespace to a bridge takes about half of a start, and a sandbox has that done ahead.
//!
//! A spare exits when the node's connection to its stdin closes, and the engine then removes it. Once it has read a byte it stays,
//! so that it outlives the node together with its instance.

pub(super) mod image;
mod probe;
pub(super) mod script;
mod spares;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use bollard::container::AttachContainerResults;
use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, HostConfig, HostConfigLogConfig,
};
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, CreateContainerOptionsBuilder, StartContainerOptions,
};
use futures_util::future::join_all;

use super::engine::Engine;
use super::name::{self, labels};
use super::{Docker, Setup, Shared, leftovers};
use crate::Error;

pub(super) use self::probe::probe;
pub(super) use self::spares::{Spares, maintain_spares};

/// Owns a sandbox from before its creation. Dropping this removes it.
#[derive(Debug)]
pub(super) struct Sandbox {
    pub(super) name: String,
    /// The name of the container that uses it.
    pub(super) user: Option<String>,
    /// The connection to its stdin; none after an adoption.
    attached: Option<AttachContainerResults>,
    provider: Weak<Shared>,
}

/// OCI runtimes whose containers use the kernel's network stack. Each gVisor or Kata container has its own stack and
/// cannot share it.
const SHARING_RUNTIMES: [&str; 3] = ["runc", "io.containerd.runc.v2", "crun"];

impl Sandbox {
    /// Takes ownership of the sandbox with this name. Returns `None` if this process owns it already.
    pub(super) fn own(docker: &Docker, name: &str, user: Option<&str>) -> Option<Self> {
        let is_new = docker
            .shared
            .instances
            .sandboxes
            .lock()
            .insert(name.to_owned());
        is_new.then(|| Self {
            name: name.to_owned(),
            user: user.map(str::to_owned),
            attached: None,
            provider: Arc::downgrade(&docker.shared),
        })
    }

    /// Creates and starts a sandbox on a network. The image is built from `program` if the engine lacks it.
    async fn start(
        docker: &Docker,
        network: &str,
        image: &str,
        program: &[u8],
    ) -> Result<Self, Error> {
        let Shared { engine, setup, .. } = &*docker.shared;
        image::ensure(engine, image, program).await?;
        let name = &name::sandbox(setup);
        let mut sandbox = Self::own(docker, name, None).expect("the name is new");
        let options = CreateContainerOptionsBuilder::new().name(name).build();
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            ..body(setup, network)
        };
        let created = engine.call("creating a sandbox", |client| {
            client.create_container(Some(options), body)
        });
        created.await?;
        let options = AttachContainerOptionsBuilder::new()
            .stream(true)
            .stdin(true)
            .stdout(true)
            .build();
        let attached = engine.call("attaching to a sandbox", |client| {
            client.attach_container(name, Some(options))
        });
        sandbox.attached = Some(attached.await?);
        let started = engine.call("starting a sandbox", |client| {
            client.start_container(name, None::<StartContainerOptions>)
        });
        started.await?;
        Ok(sandbox)
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Otherwise the process is ending, and its successor adopts or removes the sandbox.
        let (Some(shared), Ok(_)) = (
            self.provider.upgrade(),
            tokio::runtime::Handle::try_current(),
        ) else {
            return;
        };
        let name = std::mem::take(&mut self.name);
        let attached = self.attached.take();
        shared.setup.tasks.clone().spawn(async move {
            if let Err(error) = leftovers::remove_by_force(&shared.engine, &name).await {
                tracing::debug!(sandbox = name, %error, "a network sandbox could not be removed yet");
            }
            // Closed only now: the call above would not wait for a removal that the engine began itself.
            drop(attached);
            shared.instances.sandboxes.lock().remove(&name);
        });
    }
}

/// The name of the sandbox that a container has joined.
pub(super) fn name_of(inspected: &ContainerInspectResponse) -> Option<&str> {
    let labels = inspected.config.as_ref()?.labels.as_ref()?;
    let mode = inspected.host_config.as_ref()?.network_mode.as_ref()?;
    // The label alone may come from the image.
    let name = labels.get(labels::SANDBOX)?;
    mode.starts_with("container:").then_some(name)
}

/// Removes the sandboxes of this node that neither this process owns nor a container uses.
pub(super) async fn remove_orphans(
    engine: &Engine,
    setup: &Setup,
    is_owned: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let listed = leftovers::list_labelled(engine, sandbox_labels(setup)).await?;
    let names = listed
        .iter()
        .filter_map(|container| container.names.as_ref()?.first());
    let names = names.map(|name| name.trim_start_matches('/'));
    let mut orphans: HashSet<_> = names.filter(|name| !is_owned(name)).collect();
    if orphans.is_empty() {
        return Ok(());
    }
    for container in leftovers::list(engine, setup).await? {
        if let Some(used) = container.labels.unwrap_or_default().get(labels::SANDBOX) {
            orphans.remove(used.as_str());
        }
    }
    let removals = orphans
        .into_iter()
        .map(|name| leftovers::remove_by_force(engine, name));
    join_all(removals).await.into_iter().collect()
}

/// The program of this engine's sandboxes; `None` if it gets no sandboxes.
async fn program_for(engine: &Engine) -> Result<Option<Vec<u8>>, Error> {
    let info = engine
        .call("reading the engine's settings", bollard::Docker::info)
        .await?;
    let version = engine
        .call("reading the engine's version", bollard::Docker::version)
        .await?;
    // Podman has rules of its own for containers that depend on each other.
    let is_podman = version
        .components
        .iter()
        .flatten()
        .any(|component| component.name.contains("Podman"));
    let runtime = info.default_runtime.unwrap_or_default();
    let is_supported = !is_podman && SHARING_RUNTIMES.contains(&runtime.as_str());
    Ok(image::pause_program(&info.architecture.unwrap_or_default()).filter(|_| is_supported))
}

/// Sandboxes use separate labels so that they are never counted or listed as instances.
pub(super) fn sandbox_labels(setup: &Setup) -> [(&'static str, &str); 2] {
    [
        (labels::SANDBOX_CLUSTER, &setup.cluster),
        (labels::SANDBOX_NODE, setup.node.as_str()),
    ]
}

fn body(setup: &Setup, network: &str) -> ContainerCreateBody {
    let labels = sandbox_labels(setup).map(|(name, value)| (name.to_owned(), value.to_owned()));
    ContainerCreateBody {
        image: Some(image::NAME.into()),
        entrypoint: Some(vec![image::PROGRAM.into()]),
        user: Some("65534:65534".into()),
        labels: Some(HashMap::from(labels)),
        open_stdin: Some(true),
        stdin_once: Some(true),
        // The sandbox runs as PID 1 without handlers and ignores other signals, which would delay the engine's
        // shutdown.
        stop_signal: Some("SIGKILL".into()),
        host_config: Some(HostConfig {
            network_mode: Some(network.to_owned()),
            extra_hosts: Some(super::extensions::hosts()),
            auto_remove: Some(true),
            init: Some(false),
            readonly_rootfs: Some(true),
            cap_drop: Some(vec!["ALL".into()]),
            security_opt: Some(vec!["no-new-privileges".into()]),
            log_config: Some(HostConfigLogConfig {
                typ: Some("none".into()),
                config: None,
            }),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}
