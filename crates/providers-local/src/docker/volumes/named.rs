//! Manages the named engine volume behind a disk, and finds the containers that use it.

use std::collections::HashMap;
use std::io;

use bollard::models::{
    ContainerSummary, ContainerSummaryStateEnum as State, Mount, MountPoint, MountType,
    MountVolumeOptions, VolumeCreateRequest,
};
use bollard::query_parameters::{ListContainersOptionsBuilder, RemoveVolumeOptions};
use container::volume::Tree;
use protocol::{DiskId, FunctionId, InstanceId, Volume};
use tokio::time::{Instant, sleep};

use crate::containers::volumes::{POLL_INTERVAL, Storage};
use crate::docker::Docker;
use crate::docker::engine::CallError;
use crate::docker::name::labels;

const PREFIX: &str = "hearth-disk-";

/// A container that writes to a disk or is about to.
pub(super) struct Writer {
    pub(super) id: InstanceId,
    pub(super) function_id: Option<FunctionId>,
    pub(super) has_started: bool,
}

/// Mounts a disk in a container.
pub(in crate::docker) fn mount(disk: &DiskId, path: &str) -> Mount {
    Mount {
        typ: Some(MountType::VOLUME),
        source: Some(name(disk)),
        target: Some(path.to_owned()),
        // Otherwise a disk that is empty would get the image's files again.
        volume_options: Some(MountVolumeOptions {
            no_copy: Some(true),
            ..MountVolumeOptions::default()
        }),
        ..Mount::default()
    }
}

pub(in crate::docker) fn is_disk(mount: &MountPoint) -> bool {
    mount
        .name
        .as_ref()
        .is_some_and(|name| name.starts_with(PREFIX))
}

pub(super) fn name(disk: &DiskId) -> String {
    format!("{PREFIX}{disk}")
}

pub(super) async fn create(docker: &Docker, volume: &Volume) -> io::Result<()> {
    let setup = &docker.shared.setup;
    let labels = [
        (labels::CLUSTER, setup.cluster.clone()),
        (labels::NODE, setup.node.to_string()),
        (labels::SPACE, volume.space.to_string()),
    ];
    let request = VolumeCreateRequest {
        name: Some(name(&volume.disk)),
        labels: Some(labels.map(|(name, value)| (name.to_owned(), value)).into()),
        ..VolumeCreateRequest::default()
    };
    docker
        .shared
        .engine
        .call("creating a volume", |client| client.create_volume(request))
        .await?;
    Ok(())
}

/// Returns the directory of a disk on the engine's machine, or `None` if the engine does not have the disk.
pub(super) async fn inspect(docker: &Docker, disk: &DiskId) -> io::Result<Option<String>> {
    let engine = &docker.shared.engine;
    let name = name(disk);
    match engine
        .call("inspecting a volume", |client| client.inspect_volume(&name))
        .await
    {
        // A volume that the engine created implicitly has no labels.
        Ok(found) if found.labels.contains_key(labels::NODE) => Ok(Some(found.mountpoint)),
        Ok(_) | Err(CallError::Answered { status: 404, .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Checks that the engine has a disk, and opens its files if this node can.
pub(super) async fn locate(docker: &Docker, disk: &DiskId) -> io::Result<Option<Tree>> {
    let Some(dir) = inspect(docker, disk).await? else {
        return Err(io::Error::other(format!(
            "the engine's volume {} is missing; restore a backup with `hearth volume restore`",
            name(disk)
        )));
    };
    let is_usable = docker.has_access_to_files();
    Ok(is_usable.then(|| Tree::open(dir.as_ref()).ok()).flatten())
}

/// Removes a volume with the node's containers that still name it. Succeeds if it is missing.
pub(super) async fn remove(docker: &Docker, disk: &DiskId) -> io::Result<()> {
    let engine = &docker.shared.engine;
    let name = name(disk);
    let until = Instant::now() + engine.call_timeout();
    loop {
        let removed = engine.call("removing a volume", |client| {
            client.remove_volume(&name, None::<RemoveVolumeOptions>)
        });
        match removed.await {
            Ok(()) | Err(CallError::Answered { status: 404, .. }) => return Ok(()),
            Err(CallError::Answered { status: 409, .. }) if Instant::now() < until => {}
            Err(error) => return Err(error.into()),
        }
        for user in users(docker, disk).await? {
            let is_own = [labels::NODE, labels::SANDBOX_NODE]
                .iter()
                .any(|key| label(&user, key) == Some(docker.shared.setup.node.as_str()));
            if let Some(id) = user.id.filter(|_| is_own) {
                docker
                    .remove_by_force(&id)
                    .await
                    .map_err(io::Error::other)?;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The containers that write to a disk or are about to, whoever started them.
pub(super) async fn writers(docker: &Docker, disk: &DiskId) -> io::Result<Vec<Writer>> {
    let writer = |user: ContainerSummary| {
        // An image can add labels, but cannot remove the instance label.
        let is_helper =
            label(&user, labels::SANDBOX_NODE).is_some() && label(&user, labels::NODE).is_none();
        let has_ended = matches!(
            user.state,
            Some(State::EXITED | State::REMOVING | State::DEAD)
        );
        Some(Writer {
            function_id: label(&user, labels::FUNCTION).and_then(|id| id.parse().ok()),
            has_started: matches!(user.state, Some(State::RUNNING | State::PAUSED)),
            id: user.id.filter(|_| !is_helper && !has_ended)?.parse().ok()?,
        })
    };
    Ok(users(docker, disk)
        .await?
        .into_iter()
        .filter_map(writer)
        .collect())
}

/// The host name of the newest instance that has mounted a disk, if the engine still has its container.
pub(super) async fn last_hostname(docker: &Docker, disk: &DiskId) -> io::Result<Option<String>> {
    let mut instances = users(docker, disk).await?;
    instances.retain(|user| label(user, labels::NODE).is_some());
    let newest = instances.into_iter().max_by_key(|user| user.created);
    let Some(id) = newest.and_then(|user| user.id) else {
        return Ok(None);
    };
    let inspected = docker.shared.engine.inspect(&id).await?;
    Ok(inspected.config.and_then(|config| config.hostname))
}

async fn users(docker: &Docker, disk: &DiskId) -> Result<Vec<ContainerSummary>, CallError> {
    let filters = HashMap::from([("volume", vec![name(disk)])]);
    let options = ListContainersOptionsBuilder::new()
        .all(true)
        .filters(&filters)
        .build();
    docker
        .shared
        .engine
        .call("listing containers", |client| {
            client.list_containers(Some(options))
        })
        .await
}

fn label<'a>(container: &'a ContainerSummary, name: &str) -> Option<&'a str> {
    container.labels.as_ref()?.get(name).map(String::as_str)
}
