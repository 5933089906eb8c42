//! Disk management for volumes, shared by both runtimes. See docs/adr/0085.

mod hostname;
mod live_copy;
mod seed;
pub(crate) mod snapshot;
pub(crate) mod store;
pub(crate) mod stream;

use std::io::{self, ErrorKind};
use std::time::Duration;

use boxed_async::boxed_async;
use container::volume::Tree;
use futures_util::future::BoxFuture;
use protocol::{DiskId, Function, FunctionId, Volume};
use providers::{
    DiskArchive, DiskDamage, DiskSnapshot, DiskStatus, Disks, InodeUsage, VolumeMount,
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

pub(crate) use self::hostname::{hostname_for, save_hostnames};
use contracts::ready::ready_until;

use self::store::{DiskLock, DiskState, DiskStore};
use self::stream::check_cancelled;
use crate::{Error, LaunchSpec};

/// How a runtime keeps the content of disks.
#[boxed_async]
pub(crate) trait Storage: Clone + std::fmt::Debug + Send + Sync + 'static {
    fn store(&self) -> &DiskStore;

    /// The blobs of the cluster, if this node stores any.
    fn packages(&self) -> Option<&blob_store::Packages>;

    /// The user and group IDs with which a function's program starts.
    async fn user_of(&self, function: &Function) -> io::Result<(u32, u32)>;

    /// Makes the content of a new disk, and flushes it. Returns the state to save.
    async fn fill(
        &self,
        lock: &DiskLock,
        state: DiskState,
        content: Content,
    ) -> io::Result<DiskState>;

    /// Frees what a disk has outside of its directory.
    async fn discard(&self, disk: &DiskId) -> io::Result<()>;

    /// The function of each container that is using the disk, if it is known. No container can acquire the disk without
    /// its lock.
    async fn users(&self, state: &DiskState) -> io::Result<Vec<Option<FunctionId>>>;

    /// The random host name of the last container that an earlier version of Hearth started on the disk, if it is still
    /// known.
    async fn random_hostname(&self, state: &DiskState) -> io::Result<Option<String>>;

    /// Whether the disk's content is known to be gone, as after `docker volume prune`.
    async fn is_lost(&self, disk: &DiskId) -> bool;

    async fn used_bytes(&self, state: &DiskState) -> u64;

    /// Returns `None` unless the disk has a mounted file system of its own.
    fn inodes(&self, disk: &DiskId) -> Option<InodeUsage>;

    /// Inspects a disk that is in use. Returns `None` if the runtime sees nothing wrong, or cannot look.
    fn damage(&self, disk: &DiskId) -> Option<DiskDamage>;

    async fn available_bytes(&self) -> io::Result<u64>;

    /// Whether this node reads and writes the files of disks itself.
    fn has_access_to_files(&self) -> bool;

    /// Opens the files of a disk, if this node can. The token is cancelled when they must be closed again.
    async fn open(&self, disk: &DiskId) -> io::Result<Option<(Tree, CancellationToken)>>;

    /// Runs in a task of its own, and ends soon after `cancel`.
    async fn snapshot(
        &self,
        states: &[DiskState],
        cancel: CancellationToken,
    ) -> io::Result<DiskSnapshot>;
}

/// The initial content of a new disk.
pub(crate) enum Content {
    /// The directory with this path in the image of a function.
    Image(Box<Function>, String),
    Archive(DiskArchive),
}

/// The disks of a runtime.
#[derive(Debug, Clone)]
pub(crate) struct NodeDisks<S>(pub(crate) S);

/// How often a start looks whether the previous container has ended.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl<S: Storage> NodeDisks<S> {
    /// Waits until the disks of a start are free for its function, and returns them locked, in the order of `spec.volumes`. The caller
    /// saves each state, and keeps the locks until its container counts as their user. `hostname` is from [`hostname_for`].
    pub(crate) async fn claim(
        &self,
        spec: &LaunchSpec,
        hostname: &str,
    ) -> Result<Vec<(DiskLock, DiskState)>, Error> {
        let until = ready_until(Instant::from_std(spec.deadline.instant()));
        loop {
            let mut claimed = Vec::new();
            for VolumeMount { volume, .. } in &spec.volumes {
                match self.try_claim(volume, &spec.function, hostname).await {
                    Err(error)
                        if error.kind() == ErrorKind::ResourceBusy && Instant::now() < until =>
                    {
                        break;
                    }
                    outcome => claimed.push(outcome.map_err(failed(volume, "mounted"))?),
                }
            }
            if claimed.len() == spec.volumes.len() {
                return Ok(claimed);
            }
            drop(claimed);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes the disks whose creation or deletion was interrupted.
    pub(crate) async fn remove_incomplete(self) {
        let store = self.0.store();
        for disk in store.ids().unwrap_or_default() {
            if store.is_incomplete(&disk)
                && let Ok(lock) = store.lock(&disk).await
                && store.is_incomplete(&disk)
                && let Err(error) = self.remove(&lock).await
            {
                tracing::warn!(%disk, %error, "incomplete disk not removed");
            }
        }
    }

    async fn try_claim(
        &self,
        volume: &Volume,
        function: &Function,
        hostname: &str,
    ) -> io::Result<(DiskLock, DiskState)> {
        let lock = self.0.store().try_lock(&volume.disk)?;
        let mut state = self.0.store().load_own(&volume.disk)?;
        if volume.generation < state.volume.generation {
            return Err(io::Error::other(
                "a move or a restore has replaced this disk, and the store has an older record",
            ));
        }
        // All functions of a shared volume restart after a resize, and the first of them applies it.
        let is_resized = volume.shared_resizes > state.volume.shared_resizes;
        let may_stay =
            |id: &FunctionId| !is_resized && *id != function.function_id && volume.has_user(id);
        self.require_only(&state, may_stay).await?;
        state.set_volume(volume);
        // The function keeps an inherited name even if it later drops the volume that the name came from.
        if hostname != function.default_hostname() {
            let hostnames = &mut state.volume.hostnames;
            hostnames.insert(function.function_id.clone(), hostname.to_owned());
        }
        state.mounts += 1;
        Ok((lock, state))
    }

    /// Fails if a container is using the disk, unless its function `may_stay`.
    async fn require_only(
        &self,
        state: &DiskState,
        may_stay: impl Fn(&FunctionId) -> bool,
    ) -> io::Result<()> {
        let users = self.0.users(state).await?;
        if !users
            .iter()
            .all(|user| user.as_ref().is_some_and(&may_stay))
        {
            return Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "a container is still using it",
            ));
        }
        Ok(())
    }

    /// Returns whether the disk is new. The task cleans up even if the caller leaves.
    async fn add(
        &self,
        volume: &Volume,
        content: Content,
        cancel: CancellationToken,
    ) -> io::Result<bool> {
        let disks = self.clone();
        let volume = volume.clone();
        let task = self.0.store().tasks.spawn(async move {
            let store = disks.0.store();
            let Some(lock) = store.begin(&volume.disk).await? else {
                return Ok(false);
            };
            let outcome = disks.fill(&lock, volume, content, &cancel).await;
            if outcome.is_err()
                && let Err(error) = disks.remove(&lock).await
            {
                tracing::warn!(disk = %lock.disk, %error, "incomplete disk not removed");
            }
            outcome.map(|()| true)
        });
        task.await?
    }

    async fn fill(
        &self,
        lock: &DiskLock,
        volume: Volume,
        content: Content,
        cancel: &CancellationToken,
    ) -> io::Result<()> {
        let store = self.0.store();
        let size_mb = volume.size_mb;
        self.0.discard(&lock.disk).await?;
        let available_mb = self.0.available_bytes().await? >> 20;
        if available_mb < size_mb.into() {
            return Err(io::Error::other(format!(
                "sizeMb is {size_mb}, but the node has room for only {available_mb} MiB on disk"
            )));
        }
        let filled = self.0.fill(lock, store.new_state(volume), content).await;
        let state = filled.map_err(|error| match error.kind() {
            ErrorKind::StorageFull => io::Error::other(format!(
                "sizeMb is {size_mb}, which is less than its content ({error})"
            )),
            _ => error,
        })?;
        stream::check_cancelled(cancel)?;
        store
            .with_lock(lock, move |lock| lock.complete(&state))
            .await
    }

    async fn remove(&self, lock: &DiskLock) -> io::Result<()> {
        self.0.discard(&lock.disk).await?;
        self.0.store().with_lock(lock, DiskLock::remove).await
    }
}

#[boxed_async]
impl<S: Storage> Disks for NodeDisks<S> {
    async fn create(&self, mount: &VolumeMount, function: &Function) -> Result<(), Error> {
        let seed = function
            .volumes
            .get(&mount.volume.name)
            .and_then(|volume| volume.seed);
        let content = match seed {
            Some(seed) => Content::Archive(seed::archive(self.0.clone(), function.clone(), seed)),
            None => Content::Image(Box::new(function.clone()), mount.path.clone()),
        };
        let added = self
            .add(&mount.volume, content, self.0.store().stop.clone())
            .await;
        added.map(drop).map_err(failed(&mount.volume, "created"))
    }

    async fn import(&self, volume: &Volume, archive: DiskArchive) -> Result<(), Error> {
        let cancel = self.0.store().stop.child_token();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let content = Content::Archive(stream::until_cancelled(archive, cancel.clone()));
        let added = self.add(volume, content, cancel).await;
        added
            .and_then(|is_new| is_new.ok_or_else(|| io::Error::other("the disk already exists")))
            .map_err(failed(volume, "imported"))
    }

    async fn snapshot(&self, disks: &[DiskId]) -> Result<DiskSnapshot, Error> {
        let storage = self.0.clone();
        let store = self.0.store();
        let states: io::Result<Vec<_>> = disks.iter().map(|disk| store.load_own(disk)).collect();
        let states = states.map_err(volume_error)?;
        let Some(volume) = states.first().map(|state| state.volume.clone()) else {
            return Ok(DiskSnapshot {
                archives: Vec::new(),
                pause: Duration::ZERO,
            });
        };
        let cancel = store.stop.child_token();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let task = store
            .tasks
            .spawn(async move { storage.snapshot(&states, cancel).await });
        task.await
            .map_err(volume_error)?
            .map_err(failed(&volume, "copied"))
    }

    async fn fingerprint(&self, disk: &DiskId) -> Option<u64> {
        // Errors are ignored, because a concurrent write can cause them, and the snapshot reports any other.
        let store = self.0.store();
        store.load_own(disk).ok()?;
        let (tree, released) = self.0.open(disk).await.ok()??;
        let cancels = [store.stop.child_token(), released];
        let _cancel_on_drop = cancels[0].clone().drop_guard();
        let read = move || tree.fingerprint(&|| cancels.iter().try_for_each(check_cancelled));
        store.tasks.spawn_blocking(read).await.ok()?.ok()?
    }

    async fn copy_live(
        &self,
        disk: &DiskId,
        stopped: BoxFuture<'static, io::Result<()>>,
    ) -> Result<Option<DiskArchive>, Error> {
        let state = self.0.store().load_own(disk).map_err(volume_error)?;
        let copy = live_copy::begin(&self.0, &state, stopped).await;
        copy.map_err(failed(&state.volume, "copied"))
    }

    fn imports_live_copies(&self) -> bool {
        self.0.has_access_to_files()
    }

    async fn relabel(&self, volume: &Volume) -> Result<(), Error> {
        let store = self.0.store();
        let relabelled = async {
            let lock = store.lock(&volume.disk).await?;
            let mut state = store.load(&volume.disk)?;
            state.set_volume(volume);
            store.with_lock(&lock, move |lock| lock.save(&state)).await
        };
        relabelled.await.map_err(failed(volume, "changed"))
    }

    async fn delete(&self, disk: &DiskId) -> Result<(), Error> {
        let store = self.0.store();
        let lock = match store.lock(disk).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            lock => lock.map_err(volume_error)?,
        };
        let state = match store.load_own(disk) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return self.remove(&lock).await.map_err(volume_error);
            }
            state => state.map_err(volume_error)?,
        };
        let deleted = async {
            self.require_only(&state, |_| false).await?;
            store.with_lock(&lock, DiskLock::mark_deleted).await?;
            self.remove(&lock).await
        };
        deleted.await.map_err(failed(&state.volume, "deleted"))
    }

    async fn list(&self) -> Result<Vec<DiskStatus>, Error> {
        save_hostnames(&self.0).await;
        let mut listed = Vec::new();
        for state in self.0.store().states().map_err(volume_error)? {
            let is_own = self.0.store().is_own(&state);
            let disk = &state.volume.disk;
            let containers = if is_own {
                // If the engine does not respond, assume that its containers are still running.
                self.0.users(&state).await.unwrap_or_else(|_| vec![None])
            } else {
                Vec::new()
            };
            let is_in_use = !containers.is_empty();
            let users = containers.into_iter().collect::<Option<Vec<_>>>();
            if is_own && !is_in_use && self.0.is_lost(disk).await {
                continue;
            }
            listed.push(DiskStatus {
                used_bytes: if is_own {
                    self.0.used_bytes(&state).await
                } else {
                    0
                },
                inodes: self.0.inodes(disk),
                damage: is_in_use.then(|| self.0.damage(disk)).flatten(),
                is_in_use,
                users: users.unwrap_or_else(|| state.volume.users().cloned().collect()),
                volume: Volume {
                    size_mb: state.size_mb,
                    ..state.volume
                },
            });
        }
        Ok(listed)
    }

    async fn available_bytes(&self) -> Result<u64, Error> {
        self.0.available_bytes().await.map_err(volume_error)
    }
}

/// Names the volume in an error. `action` is a participle, such as "mounted".
pub(crate) fn failed(
    volume: &Volume,
    action: &'static str,
) -> impl FnOnce(io::Error) -> Error + use<> {
    let name = volume.name.clone();
    move |error| volume_error(format!("the volume {name} cannot be {action}: {error}"))
}

pub(crate) fn volume_error(why: impl ToString) -> Error {
    Error::Volume {
        why: why.to_string(),
    }
}
