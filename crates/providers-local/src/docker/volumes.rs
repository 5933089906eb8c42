//! Disks in an engine: each is a named volume. A node that is root on the engine's machine reads and writes their files itself, and
//! any other uses the engine's API for archives.

mod fill;
mod helper;
mod named;
mod snapshot;
mod usage;

use std::io;
use std::path::Path;

use boxed_async::boxed_async;
use container::volume::Tree;
use protocol::function::Contract;
use protocol::{DiskId, Function, FunctionId, InstanceId};
use providers::{DiskDamage, DiskSnapshot, InodeUsage};
use support::Disk;
use tokio_util::sync::CancellationToken;

pub(super) use self::named::{is_disk, mount};
pub(super) use self::usage::Usage;
use super::Docker;
use crate::containers::volumes::store::{DiskLock, DiskState, DiskStore};
use crate::containers::volumes::{Content, NodeDisks, Storage, failed, hostname_for, volume_error};
use crate::{Error, LaunchSpec};

/// The disks of a start. The caller keeps this until the engine has created the container.
#[derive(Default)]
pub(super) struct ClaimedDisks {
    /// `None` for a start without volumes.
    pub(super) hostname: Option<String>,
    _locks: Vec<DiskLock>,
}

/// Cleans up after the previous run, and then enforces the sizes for ever.
pub(super) async fn maintain(docker: Docker) {
    docker.shared.engine.wait_until_up().await;
    NodeDisks(docker.clone()).remove_incomplete().await;
    usage::enforce(&docker).await;
}

/// Waits for the disks of a start.
pub(super) async fn claim(
    docker: &Docker,
    spec: &LaunchSpec,
    contract: Contract,
) -> Result<ClaimedDisks, Error> {
    if spec.volumes.is_empty() {
        return Ok(ClaimedDisks::default());
    }
    let hostname = hostname_for(docker, spec).await?;
    let mut locks = Vec::new();
    for (lock, state) in NodeDisks(docker.clone()).claim(spec, &hostname).await? {
        let failed = failed(&state.volume, "mounted");
        prepare(docker, &lock, state, &spec.function, contract)
            .await
            .map_err(failed)?;
        locks.push(lock);
    }
    Ok(ClaimedDisks {
        hostname: Some(hostname),
        _locks: locks,
    })
}

/// Checks that a created container will write to its disks. The engine replaces a missing volume with an empty one, and
/// creates an anonymous volume for each `VOLUME` in the image, even inside one of ours.
pub(super) async fn check_mounts(
    docker: &Docker,
    spec: &LaunchSpec,
    id: &InstanceId,
) -> Result<(), Error> {
    for mount in &spec.volumes {
        named::locate(docker, &mount.volume.disk)
            .await
            .map_err(failed(&mount.volume, "mounted"))?;
        let others = docker
            .shared
            .engine
            .inspect(id.as_str())
            .await?
            .mounts
            .into_iter()
            .flatten();
        let mut paths = others
            .filter(|mount| !is_disk(mount))
            .filter_map(|mount| mount.destination);
        if let Some(inner) = paths.find(|path| Path::new(path).starts_with(&mount.path)) {
            return Err(volume_error(format!(
                "volumes.{}.path is {:?}, expected {inner:?}: the image has a VOLUME there, whose files an engine would keep outside of the volume",
                mount.volume.name, mount.path
            )));
        }
    }
    Ok(())
}

async fn prepare(
    docker: &Docker,
    lock: &DiskLock,
    mut state: DiskState,
    function: &Function,
    contract: Contract,
) -> io::Result<()> {
    named::locate(docker, &lock.disk).await?;
    let smaller_mb = state.size_mb.min(state.volume.size_mb);
    if smaller_mb < state.size_mb || docker.used_bytes(&state).await > u64::from(smaller_mb) << 20 {
        usage::measure(docker, std::slice::from_ref(&state)).await;
    }
    let used_mb = docker.used_bytes(&state).await.div_ceil(1 << 20);
    if state.volume.size_mb >= state.size_mb || used_mb <= state.volume.size_mb.into() {
        state.size_mb = state.volume.size_mb;
    } else {
        docker
            .store()
            .log_kept_size(function, &state, &"its content is larger");
    }
    // Allow one-off commands on a full volume, so that they can delete files.
    if used_mb > state.size_mb.into() && contract != Contract::Stdio {
        return Err(io::Error::other(format!(
            "it {}",
            usage::describe_full(&state)
        )));
    }
    docker
        .store()
        .with_lock(lock, move |lock| lock.save(&state))
        .await
}

#[boxed_async]
impl Storage for Docker {
    fn store(&self) -> &DiskStore {
        &self.shared.disks
    }

    fn packages(&self) -> Option<&blob_store::Packages> {
        self.shared.setup.packages.as_ref()
    }

    async fn user_of(&self, function: &protocol::Function) -> io::Result<(u32, u32)> {
        let image = fill::open_image(self, function).await?;
        fill::user_in(self, &image, function).await
    }

    async fn fill(
        &self,
        lock: &DiskLock,
        state: DiskState,
        content: Content,
    ) -> io::Result<DiskState> {
        named::create(self, &state.volume).await?;
        match content {
            Content::Image(function, path) => {
                fill::from_image(self, lock, state.size_mb, &function, &path).await?;
            }
            Content::Archive(archive) => {
                fill::from_archive(self, lock, state.size_mb, archive).await?;
            }
        }
        usage::measure(self, std::slice::from_ref(&state)).await;
        Ok(state)
    }

    async fn discard(&self, disk: &DiskId) -> io::Result<()> {
        self.shared.disk_usage.forget(disk);
        named::remove(self, disk).await
    }

    async fn users(&self, state: &DiskState) -> io::Result<Vec<Option<FunctionId>>> {
        let writers = named::writers(self, &state.volume.disk).await?.into_iter();
        Ok(writers.map(|writer| writer.function_id).collect())
    }

    async fn random_hostname(&self, state: &DiskState) -> io::Result<Option<String>> {
        named::last_hostname(self, &state.volume.disk).await
    }

    async fn is_lost(&self, disk: &DiskId) -> bool {
        matches!(named::inspect(self, disk).await, Ok(None))
    }

    fn inodes(&self, _: &DiskId) -> Option<InodeUsage> {
        None
    }

    fn damage(&self, _: &DiskId) -> Option<DiskDamage> {
        None
    }

    async fn used_bytes(&self, state: &DiskState) -> u64 {
        self.shared
            .disk_usage
            .bytes(&state.volume.disk)
            .unwrap_or(0)
    }

    async fn available_bytes(&self) -> io::Result<u64> {
        let engine = &self.shared.engine;
        let store = self.store();
        engine.stream_client().await?;
        // If the engine's disk is not visible, the node's disk is the best estimate.
        let mut room = match engine.local_dir().and_then(|dir| Disk::of(dir).ok()) {
            Some(disk) => store.room_of(disk),
            None => store.room_bytes()?,
        };
        for state in store.states()?.iter().filter(|state| store.is_own(state)) {
            if self.is_lost(&state.volume.disk).await {
                continue;
            }
            let unused =
                (u64::from(state.size_mb) << 20).saturating_sub(self.used_bytes(state).await);
            room = room.saturating_sub(unused);
        }
        Ok(room)
    }

    fn has_access_to_files(&self) -> bool {
        self.shared.engine.has_plain_volumes() && Tree::has_access_to_all()
    }

    async fn open(&self, disk: &DiskId) -> io::Result<Option<(Tree, CancellationToken)>> {
        let tree = named::locate(self, disk).await?;
        Ok(tree.map(|tree| (tree, CancellationToken::new())))
    }

    async fn snapshot(
        &self,
        states: &[DiskState],
        cancel: CancellationToken,
    ) -> io::Result<DiskSnapshot> {
        snapshot::take(self, states, cancel).await
    }
}
