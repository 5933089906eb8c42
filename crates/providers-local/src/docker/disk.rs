//! Measures and stops the engine's containers for the limits on disk space.

use std::path::Path;

use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::{InspectContainerOptionsBuilder, KillContainerOptions};
use boxed_async::boxed_async;
use container::Cgroup;
use container::disk_usage::{deleted_bytes, tree_bytes};
use protocol::InstanceId;

use super::Docker;
use super::engine::CallError;
use crate::containers::disk::{self, DiskUser};

struct DiskUse {
    docker: Docker,
    id: InstanceId,
    limit_mb: Option<u32>,
}

/// Enforces the limits for ever.
pub(super) async fn enforce(docker: Docker) {
    let shared = &docker.shared;
    let current_disk = || {
        // A node in a container does not see the engine's directory, but its own is usually a volume in it.
        let dir = shared.engine.local_dir()?;
        disk::measure(dir).or_else(|| disk::measure(&shared.setup.data_dir))
    };
    let containers = || {
        let limits = shared.instances.disk_limits().into_iter();
        let disk_use = |(id, limit_mb)| DiskUse {
            docker: docker.clone(),
            id,
            limit_mb,
        };
        limits.map(disk_use).collect()
    };
    disk::enforce(
        shared.setup.containers.disk_reserve,
        current_disk,
        containers,
    )
    .await;
}

#[boxed_async]
impl DiskUser for DiskUse {
    fn id(&self) -> &str {
        self.id.as_str()
    }

    fn limit_mb(&self) -> Option<u32> {
        self.limit_mb
    }

    async fn written_bytes(&self) -> Option<u64> {
        let engine = &self.docker.shared.engine;
        let id = self.id.as_str();
        let options = InspectContainerOptionsBuilder::new().size(true).build();
        let inspected = engine.call("measuring a container", |client| {
            client.inspect_container(id, Some(options))
        });
        let inspected = inspected.await.ok()?;
        let layer_bytes = u64::try_from(inspected.size_rw?).ok()?;
        let tasks = &self.docker.shared.setup.tasks;
        let other_bytes = tasks.spawn_blocking(move || bytes_outside_layer(&inspected));
        Some(layer_bytes.saturating_add(other_bytes.await.ok()?))
    }

    async fn kill(&self, why: &str) {
        kill(&self.docker, &self.id, why).await;
    }

    async fn is_removed(&self) -> bool {
        let inspected = self.docker.shared.engine.inspect(self.id.as_str()).await;
        matches!(inspected, Err(CallError::Answered { status: 404, .. }))
    }
}

/// Kills a container for its disk use.
pub(super) async fn kill(docker: &Docker, id: &InstanceId, why: &str) {
    let shared = &docker.shared;
    let (Some(end), Ok(freezer)) = (shared.instances.end(id), shared.instances.freezer(id)) else {
        return;
    };
    end.record_out_of_disk(why);
    // With cgroup v1, a frozen process does not die. The kill reports what fails.
    let _ = freezer.thaw(&shared.engine, id).await;
    let killed = shared.engine.call("killing a container", |client| {
        client.kill_container(id.as_str(), None::<KillContainerOptions>)
    });
    if let Err(error) = killed.await {
        tracing::debug!(instance = %id, ?error, "container not killed");
    }
}

/// The cgroup of a running container, if this node sees it.
pub(super) fn cgroup_of(inspected: &ContainerInspectResponse) -> Option<Cgroup> {
    let pid = u32::try_from(inspected.state.as_ref()?.pid?).ok()?;
    let cgroup = Cgroup::of_process(pid).ok()?;
    // In a different PID namespace, the same PID refers to a different process.
    cgroup.is_named(inspected.id.as_ref()?).then_some(cgroup)
}

/// The bytes in the volumes of its image and in deleted files, which the engine does not count. The node sees them if it is root on
/// the engine's machine.
fn bytes_outside_layer(inspected: &ContainerInspectResponse) -> u64 {
    let volumes = inspected.mounts.iter().flatten();
    let volumes = volumes.filter(|mount| mount.rw == Some(true) && !super::volumes::is_disk(mount));
    let volumes = volumes.filter_map(|mount| Some(tree_bytes(Path::new(mount.source.as_ref()?))));
    let deleted = cgroup_of(inspected).map(|cgroup| deleted_bytes(&cgroup, &[]));
    volumes.chain(deleted).fold(0, u64::saturating_add)
}
