//! The steps of a snapshot.

use std::io;
use std::time::Duration;

use container::Cgroup;
use container::volume::{Mirror, Pause, Tree, write_archive};
use futures_util::future::select_all;
use providers::{DiskArchive, DiskSnapshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Storage;
use super::store::{DiskLock, DiskState, DiskStore, ScratchDir};
use super::stream::{check_cancelled, ending_with, interrupted, written_by};

/// A snapshot that would pause an instance for longer fails.
pub(crate) const PAUSE_MAX: Duration = Duration::from_mins(1);
/// The first pass copies all. The second catches up with what changed meanwhile, and has the busy files cached for the pause.
const LIVE_PASSES: usize = 2;

/// Copies of disks that lack only the latest writes.
pub(crate) struct Copies {
    store: DiskStore,
    disks: Vec<(Tree, Mirror, ScratchDir)>,
    /// Cancelling any of these tokens aborts the copy.
    cancels: Vec<CancellationToken>,
}

impl Copies {
    /// Copies the trees while containers may write.
    pub(crate) async fn begin(
        store: &DiskStore,
        trees: Vec<Tree>,
        cancels: Vec<CancellationToken>,
    ) -> io::Result<Self> {
        let mut copies = Self {
            store: store.clone(),
            disks: Vec::new(),
            cancels,
        };
        for tree in trees {
            let dir = store.scratch_dir()?;
            copies
                .disks
                .push((tree, Mirror::new(dir.path.clone()), dir));
        }
        let copy = move || {
            (0..LIVE_PASSES).try_for_each(|_| copies.update(true, None))?;
            Ok(copies)
        };
        store.tasks.spawn_blocking(copy).await?
    }

    /// Like [`lock_all`]. It gives up when cancelled, since a resize that has a lock waits for these trees.
    pub(crate) async fn lock(
        &self,
        states: &[DiskState],
    ) -> io::Result<Vec<(DiskLock, DiskState)>> {
        let cancelled = select_all(
            self.cancels
                .iter()
                .map(|cancel| Box::pin(cancel.cancelled())),
        );
        tokio::select! {
            locked = lock_all(&self.store, states) => locked,
            _ = cancelled => Err(interrupted()),
        }
    }

    /// Completes the copies while `writers` are paused. The caller must hold the disk locks.
    pub(crate) async fn finish(mut self, writers: Vec<Cgroup>) -> io::Result<DiskSnapshot> {
        let tasks = self.store.tasks.clone();
        let finish = move || {
            let until = (!writers.is_empty()).then(|| Instant::now() + PAUSE_MAX);
            let pause = while_paused(writers, || self.update(false, until))?;
            let archives = self.disks.into_iter().map(|(_, mirror, dir)| {
                written_by(&self.store.tasks, move |out| {
                    let _dir = dir;
                    mirror.write_archive(out)
                })
            });
            Ok(DiskSnapshot {
                archives: archives.collect(),
                pause,
            })
        };
        tasks.spawn_blocking(finish).await?
    }

    fn update(&mut self, is_changing: bool, until: Option<Instant>) -> io::Result<()> {
        let check = || {
            self.cancels.iter().try_for_each(check_cancelled)?;
            if until.is_some_and(|until| Instant::now() > until) {
                return Err(pause_too_long());
            }
            check_room(&self.store)
        };
        self.disks
            .iter_mut()
            .try_for_each(|(tree, mirror, _)| mirror.update(tree, is_changing, &check))
    }
}

/// Returns whether the disks must be read in place because there is no disk space for a copy. In that case, fails if a
/// container is using one of them.
pub(crate) async fn lacks_room(storage: &impl Storage, states: &[DiskState]) -> io::Result<bool> {
    let mut needed: u64 = 0;
    for state in states {
        needed = needed.saturating_add(storage.used_bytes(state).await);
    }
    let room = storage.store().room_bytes()?;
    if needed < room {
        return Ok(false);
    }
    for (_lock, state) in lock_all(storage.store(), states).await? {
        if !storage.users(&state).await?.is_empty() {
            return Err(io::Error::other(format!(
                "the copy needs {} MiB, but node.data_dir has {} MiB free beyond containers.disk_reserve",
                needed.div_ceil(1 << 20),
                room >> 20
            )));
        }
    }
    Ok(true)
}

/// The snapshot of disks that are read in place. An archive fails if a container has got its disk since `states` were read.
pub(crate) fn in_place(
    store: &DiskStore,
    states: &[DiskState],
    archives: Vec<DiskArchive>,
) -> DiskSnapshot {
    let archives = archives.into_iter().zip(states).map(|(archive, state)| {
        let store = store.clone();
        let disk = state.volume.disk.clone();
        let mounts = state.mounts;
        ending_with(archive, async move {
            if store.load(&disk)?.mounts == mounts {
                return Ok(());
            }
            Err(io::Error::other("the volume's instance started while the volume was being read, and the node lacks the disk space for a copy"))
        })
    });
    DiskSnapshot {
        archives: archives.collect(),
        pause: Duration::ZERO,
    }
}

/// The archives of trees that do not change.
pub(crate) fn archives_of(store: &DiskStore, trees: Vec<Tree>) -> Vec<DiskArchive> {
    let archive = |tree| written_by(&store.tasks, move |out| write_archive(&tree, out));
    trees.into_iter().map(archive).collect()
}

/// Locks the disks so that no new container can mount them, and reloads their states.
pub(crate) async fn lock_all(
    store: &DiskStore,
    states: &[DiskState],
) -> io::Result<Vec<(DiskLock, DiskState)>> {
    let mut disks: Vec<_> = states.iter().map(|state| &state.volume.disk).collect();
    disks.sort_unstable();
    let mut locked = Vec::new();
    for disk in disks {
        locked.push((store.lock(disk).await?, store.load(disk)?));
    }
    Ok(locked)
}

/// Runs a blocking function while containers are frozen, and returns for how long they were.
pub(crate) fn while_paused(
    writers: Vec<Cgroup>,
    work: impl FnOnce() -> io::Result<()>,
) -> io::Result<Duration> {
    let began = (!writers.is_empty()).then(Instant::now);
    let mut distinct = Vec::new();
    for writer in writers {
        if !distinct.contains(&writer) {
            distinct.push(writer);
        }
    }
    let pauses: Vec<_> = distinct
        .into_iter()
        .map(Pause::begin)
        .collect::<io::Result<_>>()?;
    work()?;
    pauses.into_iter().try_for_each(Pause::end)?;
    Ok(began.map(|began| began.elapsed()).unwrap_or_default())
}

pub(crate) fn check_room(store: &DiskStore) -> io::Result<()> {
    if store.room_bytes()? == 0 {
        return Err(io::Error::other(
            "node.data_dir lacks the disk space for the copy, after subtracting containers.disk_reserve",
        ));
    }
    Ok(())
}

pub(crate) fn pause_too_long() -> io::Error {
    io::Error::other(format!(
        "the instance would be paused for more than {PAUSE_MAX:?}; to avoid the pause, use the native runtime \
         with node.data_dir on XFS or Btrfs"
    ))
}
