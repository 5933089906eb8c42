//! Snapshots of native disks: clones of their images where the node's file system can make them, otherwise copies of their files.

use std::fs::File;
use std::io;

use container::Cgroup;
use container::volume::FileSystem;
use providers::DiskSnapshot;
use tokio_util::sync::CancellationToken;

use super::mounts::Mounted;
use crate::containers::volumes::Storage;
use crate::containers::volumes::snapshot::{
    Copies, archives_of, in_place, lacks_room, lock_all, while_paused,
};
use crate::containers::volumes::store::{DiskLock, DiskState, DiskStore};
use crate::containers::volumes::stream::check_cancelled;

pub(super) async fn take(
    storage: &impl Storage,
    states: &[DiskState],
    mounts: Vec<Mounted>,
    cancel: CancellationToken,
) -> io::Result<DiskSnapshot> {
    let store = storage.store();
    let trees = mounts
        .iter()
        .map(|mounted| mounted.file_system.data())
        .collect::<io::Result<_>>()?;
    // A reflink clone needs as much disk space as a copy if the container rewrites all its files.
    if lacks_room(storage, states).await? {
        return Ok(in_place(store, states, archives_of(store, trees)));
    }
    let dir = store.scratch_dir()?;
    let first = mounts[0].clone();
    let trial = dir.path.join("trial");
    if store
        .tasks
        .spawn_blocking(move || first.file_system.clone_image(&trial))
        .await?
        .is_ok()
    {
        let locked = lock_all(store, states).await?;
        let own = store.clone();
        return store
            .tasks
            .spawn_blocking(move || clone_images(&own, &mounts, locked))
            .await?;
    }
    let cancels = mounts
        .into_iter()
        .map(|mounted| mounted.released)
        .chain([cancel])
        .collect();
    let copies = Copies::begin(store, trees, cancels).await?;
    let locked = copies.lock(states).await?;
    copies.finish(writers(&locked)).await
}

/// Clones the disk images. The clones are unlinked at the end, so dropping their archives frees the disk space.
fn clone_images(
    store: &DiskStore,
    mounts: &[Mounted],
    locked: Vec<(DiskLock, DiskState)>,
) -> io::Result<DiskSnapshot> {
    let dir = store.scratch_dir()?;
    let paths: Vec<_> = (0..mounts.len())
        .map(|index| dir.path.join(index.to_string()))
        .collect();
    let pause = while_paused(writers(&locked), || {
        mounts.iter().zip(&paths).try_for_each(|(mounted, path)| {
            check_cancelled(&mounted.released)?;
            mounted.file_system.clone_image(path)
        })
    })?;
    drop(locked);
    let no_lock = File::open(&dir.path)?;
    let trees = paths
        .iter()
        .map(|path| FileSystem::mount(path, false, &no_lock)?.data());
    Ok(DiskSnapshot {
        archives: archives_of(store, trees.collect::<io::Result<_>>()?),
        pause,
    })
}

fn writers(locked: &[(DiskLock, DiskState)]) -> Vec<Cgroup> {
    let holders = locked.iter().flat_map(|(_, state)| state.running_holders());
    holders.map(|holder| holder.cgroup.clone()).collect()
}
