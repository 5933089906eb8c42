//! Snapshots of the engine's volumes.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Read};
use std::sync::Arc;
use std::time::Duration;

use container::Cgroup;
use protocol::InstanceId;
use providers::{DiskArchive, DiskSnapshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::helper::{DISK_DIR, Helper};
use super::named;
use crate::containers::volumes::snapshot::{
    Copies, PAUSE_MAX, archives_of, check_room, in_place, lacks_room, lock_all, pause_too_long,
};
use crate::containers::volumes::store::{DiskState, DiskStore};
use crate::containers::volumes::stream::{ArchiveReader, until_cancelled, written_by};
use crate::containers::volumes::{POLL_INTERVAL, Storage};
use crate::docker::Docker;
use crate::docker::disk::cgroup_of;

/// How much of an archive is written between checks of free disk space.
const STEP_BYTES: u64 = 4 << 20;
const THAW_INTERVAL: Duration = Duration::from_secs(1);

/// How often a snapshot is attempted while instances start or stop, as those of a crashing function do.
const ATTEMPTS_MAX: u32 = 3;

#[derive(Debug, thiserror::Error)]
#[error("the instance was started or stopped during the copy; try again")]
struct InstanceChanged;

pub(super) async fn take(
    docker: &Docker,
    states: &[DiskState],
    cancel: CancellationToken,
) -> io::Result<DiskSnapshot> {
    repeat_on_change(|| Box::pin(attempt(docker, states, cancel.clone()))).await
}

async fn repeat_on_change<T, F>(attempt: impl Fn() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let is_change = |error: &io::Error| {
        error
            .get_ref()
            .is_some_and(|cause| cause.is::<InstanceChanged>())
    };
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(error) if is_change(&error) => sleep(POLL_INTERVAL).await,
            outcome => return outcome,
        }
    }
    attempt().await
}

async fn attempt(
    docker: &Docker,
    states: &[DiskState],
    cancel: CancellationToken,
) -> io::Result<DiskSnapshot> {
    let store = &docker.shared.disks;
    let mut trees = Vec::new();
    for state in states {
        trees.extend(named::locate(docker, &state.volume.disk).await?);
    }
    if trees.len() < states.len() || cgroups(docker, states).await?.is_none() {
        return Box::pin(download(docker, states, cancel)).await;
    }
    if lacks_room(docker, states).await? {
        return Ok(in_place(store, states, archives_of(store, trees)));
    }
    let copies = Copies::begin(store, trees, vec![cancel]).await?;
    let _locked = copies.lock(states).await?;
    copies
        .finish(cgroups(docker, states).await?.ok_or_else(changed)?)
        .await
}

/// Has the engine read all files while their containers are paused.
async fn download(
    docker: &Docker,
    states: &[DiskState],
    cancel: CancellationToken,
) -> io::Result<DiskSnapshot> {
    let store = &docker.shared.disks;
    let mut archives = Vec::new();
    for state in states {
        let helper = Helper::of_disk(docker, &state.volume.disk).await?;
        archives.push(helper.download(&format!("/{DISK_DIR}/.")).await?);
    }
    if lacks_room(docker, states).await? {
        return Ok(in_place(store, states, archives));
    }
    let _locked = lock_all(store, states).await?;
    let saving = async {
        let mut saved = Vec::new();
        for (archive, state) in archives.into_iter().zip(states) {
            let archive = until_cancelled(archive, cancel.clone());
            let own = store.clone();
            let size_mb =
                u64::from(state.size_mb).max(docker.used_bytes(state).await.div_ceil(1 << 20));
            saved.push(
                store
                    .tasks
                    .spawn_blocking(move || save(&own, archive, size_mb))
                    .await??,
            );
        }
        Ok(saved)
    };
    let writers = writers(docker, states).await?;
    if writers.is_empty() {
        return Ok(DiskSnapshot {
            archives: saving.await?,
            pause: Duration::ZERO,
        });
    }
    while_paused(docker, &writers, saving).await
}

async fn while_paused(
    docker: &Docker,
    ids: &[InstanceId],
    saving: impl Future<Output = io::Result<Vec<DiskArchive>>>,
) -> io::Result<DiskSnapshot> {
    let engine = &docker.shared.engine;
    let instances = &docker.shared.instances;
    let mut writers = Vec::new();
    for id in ids {
        let found = instances.freezer(id).ok().zip(instances.end(id));
        let (freezer, end) = found.ok_or_else(changed)?;
        writers.push((id, freezer, end));
    }
    let began = Instant::now();
    let saved = async {
        for (id, freezer, _) in &writers {
            freezer.freeze(engine, id).await.map_err(io::Error::other)?;
        }
        timeout(PAUSE_MAX, saving)
            .await
            .unwrap_or_else(|_| Err(pause_too_long()))
    };
    let saved = saved.await;
    let mut were_frozen = true;
    for (id, freezer, end) in &writers {
        // A stop, a kill and an adoption thaw it.
        let is_same =
            || end.why().is_none() && instances.end(id).is_some_and(|now| Arc::ptr_eq(&now, end));
        were_frozen &= is_same();
        while freezer.thaw(engine, id).await.is_err()
            && is_same()
            && !docker.shared.setup.stop.is_cancelled()
        {
            sleep(THAW_INTERVAL).await;
        }
    }
    let snapshot = DiskSnapshot {
        archives: saved?,
        pause: began.elapsed(),
    };
    were_frozen.then_some(snapshot).ok_or_else(changed)
}

/// Writes an archive to a temporary file, and returns the stream of that file.
fn save(store: &DiskStore, archive: DiskArchive, size_mb: u64) -> io::Result<DiskArchive> {
    let dir = store.scratch_dir()?;
    let mut input = ArchiveReader::new(archive);
    let path = dir.path.join("archive");
    let mut file = BufWriter::with_capacity(1 << 20, File::create(&path)?);
    // The engine sends holes as zeros. An archive with more content than the volume's size could not be imported.
    let mut bytes_left = size_mb << 20;
    container::volume::read_archive(
        Tee {
            input: &mut input,
            copy: &mut file,
        },
        |entry, _, _| {
            bytes_left = bytes_left.checked_sub(entry.size()).ok_or_else(|| {
            io::Error::other(format!("with the holes of sparse files, the volume has more than {size_mb} MiB: raise its sizeMb"))
        })?;
            while io::copy(&mut entry.take(STEP_BYTES), &mut io::sink())? > 0 {
                check_room(store)?;
            }
            Ok(())
        },
    )?;
    file.into_inner()?;
    Ok(written_by(&store.tasks, move |out| {
        let _dir = dir;
        io::copy(&mut File::open(path)?, out).map(drop)
    }))
}

/// Keeps a copy of all that is read.
struct Tee<'a> {
    input: &'a mut dyn Read,
    copy: &'a mut dyn io::Write,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.copy.write_all(&buffer[..count]).map(|()| count)
    }
}

/// The containers that have the disks, once all of them have started.
async fn writers(docker: &Docker, states: &[DiskState]) -> io::Result<Vec<InstanceId>> {
    let until = Instant::now() + docker.shared.engine.call_timeout();
    while Instant::now() < until {
        let mut writers = BTreeSet::new();
        for state in states {
            let found = named::writers(docker, &state.volume.disk)
                .await?
                .into_iter();
            writers.extend(found.map(|writer| (writer.id, writer.has_started)));
        }
        if writers.iter().all(|(_, has_started)| *has_started) {
            return Ok(writers.into_iter().map(|(id, _)| id).collect());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(changed())
}

/// Returns the cgroups of the containers that use the disks, or `None` unless this node can freeze them all.
async fn cgroups(docker: &Docker, states: &[DiskState]) -> io::Result<Option<Vec<Cgroup>>> {
    let mut cgroups = Vec::new();
    for id in writers(docker, states).await? {
        let inspected = docker.shared.engine.inspect(id.as_str()).await?;
        cgroups.push(cgroup_of(&inspected).filter(Cgroup::can_freeze));
    }
    Ok(cgroups.into_iter().collect())
}

fn changed() -> io::Error {
    io::Error::other(InstanceChanged)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_changed_instance_repeats_a_snapshot() {
        let attempts_of = async |failures: u32, error: fn() -> io::Error| {
            let attempts = Cell::new(0);
            let attempt = || async {
                attempts.set(attempts.get() + 1);
                (attempts.get() > failures).ok_or_else(error)
            };
            (repeat_on_change(attempt).await.is_ok(), attempts.get())
        };
        assert_eq!(attempts_of(2, changed).await, (true, 3));
        assert_eq!(attempts_of(9, changed).await, (false, ATTEMPTS_MAX));
        assert_eq!(attempts_of(1, pause_too_long).await, (false, 1));
    }
}
