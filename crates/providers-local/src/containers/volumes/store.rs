//! The directory `volumes` of a node: a directory for each disk, with its state and its lock.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use container::Cgroup;
use container::volume::Owners;
use protocol::{DiskId, Function, FunctionId, Volume};
use serde::{Deserialize, Serialize};
use support::data_dir::create_private;
use support::{Backoff, Disk, files};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Outputs;
use crate::containers::Setup;

#[derive(Debug, Clone)]
pub(crate) struct DiskStore {
    dir: PathBuf,
    /// The value of `containers.runtime` that selects the runtime in use.
    runtime: &'static str,
    reserve_bytes: Option<u64>,
    outputs: Outputs,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

/// The metadata saved once a disk is complete.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DiskState {
    pub(crate) volume: Volume,
    /// The runtime that has its content.
    pub(super) runtime: String,
    /// The current size. The size in the volume's record is applied at the next start, if possible.
    pub(crate) size_mb: u32,
    /// The number of times the disk was assigned to a container.
    pub(crate) mounts: u64,
    /// Native runtime only: the cgroup of the last container. Earlier versions of Hearth know no other.
    holder: Option<Cgroup>,
    /// Native runtime only: the containers that may be using the disk, including the last one.
    #[serde(default)]
    holders: Vec<Holder>,
    /// False if an earlier version of Hearth, whose containers had random host names, has saved this state.
    #[serde(default)]
    pub(super) has_stable_hostname: bool,
    /// Native: `None` while the owners are being converted.
    pub(crate) owners: Option<Owners>,
}

/// A container of the native runtime. It uses its disks while its cgroup has processes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Holder {
    pub(crate) function_id: Option<FunctionId>,
    pub(crate) cgroup: Cgroup,
}

/// The right to change a disk or give it to a container, until all clones are dropped. Its methods block.
#[derive(Debug, Clone)]
pub(crate) struct DiskLock {
    pub(crate) disk: DiskId,
    pub(crate) dir: PathBuf,
    pub(crate) file: Arc<File>,
}

/// A directory for a snapshot. Dropping this removes it, as does the node's next start.
#[derive(Debug)]
pub(crate) struct ScratchDir {
    pub(crate) path: PathBuf,
    tasks: TaskTracker,
}

const STATE_FILE: &str = "disk.json";
/// Read if the state file is damaged. The state cannot be rebuilt from the volume's record, because only the state says
/// which container may still be writing. The copy is written first, so it is never the older of the two.
const STATE_COPY_FILE: &str = "disk.copy.json";
/// Marks a directory that may be removed. A missing state alone is no reason for that.
const INCOMPLETE_FILE: &str = "incomplete";
const SCRATCH_DIR: &str = "tmp";
/// Longer than the pause of a snapshot.
const LOCK_TIMEOUT: Duration = Duration::from_secs(90);
const LOCK_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(2), Duration::from_millis(100));

impl DiskStore {
    pub(crate) fn open(setup: &Setup, runtime: &'static str) -> Self {
        let dir = setup.data_dir.join("volumes");
        let tasks = &setup.tasks;
        for left in fs::read_dir(dir.join(SCRATCH_DIR))
            .into_iter()
            .flatten()
            .flatten()
        {
            drop(ScratchDir {
                path: left.path(),
                tasks: tasks.clone(),
            });
        }
        Self {
            dir: std::path::absolute(&dir).unwrap_or(dir),
            runtime,
            reserve_bytes: setup.containers.disk_reserve.map(|size| size.as_u64()),
            tasks: tasks.clone(),
            outputs: setup.outputs.clone(),
            stop: setup.stop.clone(),
        }
    }

    /// Tells the operator and the function's owner that a disk starts without the size of its record.
    pub(crate) fn log_kept_size(
        &self,
        function: &Function,
        state: &DiskState,
        why: &dyn std::fmt::Display,
    ) {
        let Volume {
            space,
            name,
            size_mb,
            ..
        } = &state.volume;
        tracing::warn!(%space, volume = %name, size_mb = state.size_mb, wanted_mb = size_mb, %why, "volume not resized");
        let text = format!(
            "the volume {name} keeps {} MiB instead of its sizeMb of {size_mb}: {why}",
            state.size_mb
        );
        self.outputs.add_notice(function, None, None, &text);
    }

    /// The free bytes beyond `containers.disk_reserve`.
    pub(crate) fn room_bytes(&self) -> io::Result<u64> {
        let disk = Disk::of(&self.dir).or_else(|_| Disk::of(files::parent(&self.dir)))?;
        Ok(self.room_of(disk))
    }

    pub(crate) fn room_of(&self, disk: Disk) -> u64 {
        disk.free_bytes
            .saturating_sub(disk.reserve_bytes(self.reserve_bytes))
    }

    pub(crate) fn scratch_dir(&self) -> io::Result<ScratchDir> {
        let path = self.dir.join(SCRATCH_DIR).join(DiskId::random().as_str());
        create_private(&path)?;
        Ok(ScratchDir {
            path,
            tasks: self.tasks.clone(),
        })
    }

    /// The complete disks. One whose state is damaged fails its own starts, and no others.
    pub(crate) fn states(&self) -> io::Result<Vec<DiskState>> {
        let states = self.ids()?.into_iter().map(|disk| self.load(&disk));
        let is_skipped = |error: &io::Error| {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData)
        };
        states
            .filter(|state| !state.as_ref().is_err_and(is_skipped))
            .collect()
    }

    pub(crate) fn is_own(&self, state: &DiskState) -> bool {
        state.runtime == self.runtime
    }

    /// Reads the state of a disk of the runtime in use.
    pub(crate) fn load_own(&self, disk: &DiskId) -> io::Result<DiskState> {
        let state = self.load(disk)?;
        if self.is_own(&state) {
            return Ok(state);
        }
        Err(io::Error::other(format!(
            "the disk {disk} was made with containers.runtime = {:?}, and the node now uses {:?}: change it back, or restore a backup",
            state.runtime, self.runtime
        )))
    }

    pub(crate) async fn lock(&self, disk: &DiskId) -> io::Result<DiskLock> {
        let until = Instant::now() + LOCK_TIMEOUT;
        let mut backoff = LOCK_BACKOFF;
        loop {
            match self.try_lock(disk) {
                Err(error) if error.kind() == ErrorKind::ResourceBusy && Instant::now() < until => {
                    backoff.sleep().await;
                }
                outcome => return outcome,
            }
        }
    }

    pub(crate) fn try_lock(&self, disk: &DiskId) -> io::Result<DiskLock> {
        let dir = self.dir_of(disk);
        let file = File::open(&dir).map_err(|error| explain_missing(disk, error))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::new(
                ErrorKind::ResourceBusy,
                "the disk is still being copied or resized",
            ),
            TryLockError::Error(error) => error,
        })?;
        Ok(DiskLock {
            disk: disk.clone(),
            dir,
            file: Arc::new(file),
        })
    }

    /// Runs a blocking function, which keeps the lock even if the future is dropped.
    pub(crate) async fn with_lock<T: Send + 'static>(
        &self,
        lock: &DiskLock,
        work: impl FnOnce(&DiskLock) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let lock = lock.clone();
        self.tasks.spawn_blocking(move || work(&lock)).await?
    }

    pub(crate) fn dir_of(&self, disk: &DiskId) -> PathBuf {
        self.dir.join(disk.as_str())
    }

    pub(super) fn load(&self, disk: &DiskId) -> io::Result<DiskState> {
        let path = self.dir_of(disk).join(STATE_FILE);
        let json = fs::read(&path).map_err(|error| explain_missing(disk, error))?;
        let mut state: DiskState = serde_json::from_slice(&json).or_else(|error| {
            let copy = fs::read(path.with_file_name(STATE_COPY_FILE)).unwrap_or_default();
            serde_json::from_slice(&copy).map_err(|_| {
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("{}: {error}", path.display()),
                )
            })
        })?;
        if let (Some(cgroup), []) = (&state.holder, state.holders.as_slice()) {
            state.holders = vec![Holder {
                function_id: state.volume.function_id.clone(),
                cgroup: cgroup.clone(),
            }];
        }
        Ok(state)
    }

    pub(super) fn ids(&self) -> io::Result<Vec<DiskId>> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        Ok(entries
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
            .collect())
    }

    pub(super) fn is_incomplete(&self, disk: &DiskId) -> bool {
        self.dir_of(disk).join(INCOMPLETE_FILE).exists()
    }

    pub(super) fn new_state(&self, volume: Volume) -> DiskState {
        DiskState {
            runtime: self.runtime.to_owned(),
            size_mb: volume.size_mb,
            mounts: 0,
            holder: None,
            holders: Vec::new(),
            has_stable_hostname: true,
            owners: None,
            volume,
        }
    }

    /// Makes the directory of a new disk. `None` if the disk exists.
    pub(super) async fn begin(&self, disk: &DiskId) -> io::Result<Option<DiskLock>> {
        create_private(&self.dir_of(disk))?;
        let lock = self.lock(disk).await?;
        if !self.is_incomplete(disk) && fs::read_dir(&lock.dir)?.next().is_some() {
            return self.load(disk).map(|_| None);
        }
        self.with_lock(&lock, |lock| {
            File::create(lock.dir.join(INCOMPLETE_FILE))?;
            lock.remove_content()?;
            lock.file.sync_all()?;
            lock.dir
                .ancestors()
                .take(2)
                .try_for_each(files::sync_parent)
        })
        .await?;
        Ok(Some(lock))
    }
}

impl DiskState {
    /// Replaces the record. The disk's own host names stay, because the store may not have them yet.
    pub(super) fn set_volume(&mut self, volume: &Volume) {
        let previous = std::mem::replace(&mut self.volume, volume.clone());
        self.volume.hostnames.extend(previous.hostnames);
    }

    /// The containers of the native runtime that are using the disk.
    pub(crate) fn running_holders(&self) -> impl Iterator<Item = &Holder> {
        let holders = self.holders.iter();
        holders.filter(|holder| holder.cgroup.is_populated())
    }

    /// The cgroup of the last container of the native runtime, even if it has exited.
    pub(crate) fn last_holder(&self) -> Option<&Cgroup> {
        self.holder.as_ref()
    }

    pub(crate) fn add_holder(&mut self, function_id: FunctionId, cgroup: Cgroup) {
        self.holders.retain(|holder| holder.cgroup.is_populated());
        self.holder = Some(cgroup.clone());
        self.holders.push(Holder {
            function_id: Some(function_id),
            cgroup,
        });
    }
}

impl DiskLock {
    pub(crate) fn save(&self, state: &DiskState) -> io::Result<()> {
        self.write_state(STATE_FILE, state)
    }

    /// Renames the incomplete marker to the state file, so that a disk never has both.
    pub(super) fn complete(&self, state: &DiskState) -> io::Result<()> {
        self.write_state(INCOMPLETE_FILE, state)?;
        files::rename(&self.dir.join(INCOMPLETE_FILE), &self.dir.join(STATE_FILE))
    }

    pub(super) fn mark_deleted(&self) -> io::Result<()> {
        files::rename(&self.dir.join(STATE_FILE), &self.dir.join(INCOMPLETE_FILE))
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        self.remove_content()?;
        fs::remove_dir_all(&self.dir)
    }

    fn write_state(&self, name: &str, state: &DiskState) -> io::Result<()> {
        let json = serde_json::to_vec(state)?;
        files::replace(&self.dir.join(STATE_COPY_FILE), json.clone())?;
        files::replace(&self.dir.join(name), json)
    }

    fn remove_content(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if !path.ends_with(INCOMPLETE_FILE) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            self.tasks
                .spawn_blocking_on(move || fs::remove_dir_all(path), &runtime);
        }
    }
}

fn explain_missing(disk: &DiskId, error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::NotFound => io::Error::new(
            ErrorKind::NotFound,
            format!(
                "the disk {disk} is missing in node.data_dir; restore a backup with `hearth volume restore`"
            ),
        ),
        _ => error,
    }
}
