//! Keeps the file systems of disks mounted, and resizes them. Functions that take a lock perform blocking I/O.

use std::collections::HashMap;
use std::sync::Arc;
use std::{fs, io};

use container::Cgroup;
use container::volume::{FileSystem, Owners};
use parking_lot::Mutex;
use protocol::{DiskId, Function};
use tokio_util::sync::CancellationToken;

use crate::containers::Setup;
use crate::containers::volumes::store::{DiskLock, DiskState, DiskStore};

#[derive(Debug)]
pub(in crate::native) struct Mounts {
    pub(super) store: DiskStore,
    mounted: Mutex<HashMap<DiskId, Mounted>>,
}

#[derive(Debug, Clone)]
pub(in crate::native) struct Mounted {
    pub(super) file_system: Arc<FileSystem>,
    /// Tells a snapshot that the disk is being resized or deleted.
    pub(super) released: CancellationToken,
}

pub(super) const IMAGE_FILE: &str = "image";
const RESIZED_FILE: &str = "resized";
/// A smaller disk grows by a copy, which gives it a journal for its new size.
const GROW_IN_PLACE_MB_MIN: u32 = 256;

impl Mounts {
    pub(in crate::native) fn open(setup: &Setup) -> Self {
        Self {
            store: DiskStore::open(setup, "native"),
            mounted: Mutex::default(),
        }
    }

    pub(super) fn find(&self, disk: &DiskId) -> Option<Mounted> {
        self.mounted.lock().get(disk).cloned()
    }

    pub(super) fn mount(&self, lock: &DiskLock) -> io::Result<Mounted> {
        if let Some(mounted) = self.find(&lock.disk) {
            return Ok(mounted);
        }
        // A killed node may have left it.
        let _ = fs::remove_file(lock.dir.join(RESIZED_FILE));
        let is_in_use = self
            .store
            .load_own(&lock.disk)?
            .running_holders()
            .next()
            .is_some();
        let mounted = Mounted {
            file_system: Arc::new(FileSystem::mount(
                &lock.dir.join(IMAGE_FILE),
                is_in_use,
                &lock.file,
            )?),
            released: CancellationToken::new(),
        };
        self.mounted
            .lock()
            .insert(lock.disk.clone(), mounted.clone());
        Ok(mounted)
    }

    pub(super) fn release(&self, disk: &DiskId) {
        let removed = self.mounted.lock().remove(disk);
        if let Some(mounted) = removed {
            mounted.released.cancel();
        }
    }

    /// Gives a disk to a container. If no other function is using the disk, it first gets its size and owners.
    pub(super) fn prepare(
        &self,
        lock: &DiskLock,
        mut state: DiskState,
        function: &Function,
        owners: Owners,
        holder: Cgroup,
    ) -> io::Result<Mounted> {
        let is_in_use = state.running_holders().next().is_some();
        if is_in_use && state.owners != Some(owners) {
            return Err(io::Error::other(
                "a function with another sandbox.userNamespace is using it",
            ));
        }
        if self
            .find(&lock.disk)
            .is_some_and(|mounted| !mounted.file_system.is_intact())
        {
            if is_in_use {
                return Err(io::Error::other(
                    "its file system is damaged, and can only be checked once all functions that share it have stopped",
                ));
            }
            self.release(&lock.disk);
        }
        let size_mb = state.volume.size_mb;
        if size_mb != state.size_mb {
            let resized = if is_in_use {
                Err(io::Error::other("another function is using it"))
            } else {
                self.resize(lock, state.size_mb, size_mb)
            };
            match resized {
                Ok(()) => state.size_mb = size_mb,
                Err(error) => self.store.log_kept_size(function, &state, &error),
            }
        }
        let mounted = self.mount(lock)?;
        if state.owners.take() != Some(owners) {
            lock.save(&state)?;
            mounted.file_system.data()?.convert_owners(owners)?;
        }
        state.owners = Some(owners);
        state.add_holder(function.function_id.clone(), holder);
        lock.save(&state)?;
        Ok(mounted)
    }

    fn resize(&self, lock: &DiskLock, old_mb: u32, new_mb: u32) -> io::Result<()> {
        let image = lock.dir.join(IMAGE_FILE);
        let resized = lock.dir.join(RESIZED_FILE);
        let is_in_place = (GROW_IN_PLACE_MB_MIN..new_mb).contains(&old_mb);
        let reused_bytes = if is_in_place {
            image.metadata()?.len()
        } else {
            0
        };
        if FileSystem::image_bytes(new_mb) > self.store.room_bytes()? + reused_bytes {
            return Err(io::Error::other(
                "node.data_dir does not have enough disk space",
            ));
        }
        if is_in_place {
            self.release(&lock.disk);
            FileSystem::grow(&image, new_mb, &lock.file)?;
            return self.mount(lock)?.file_system.limit(new_mb);
        }
        // Shrinking in place would not survive a crash.
        let old = self.mount(lock)?.file_system;
        if old.used_bytes()? > u64::from(new_mb) << 20 {
            return Err(io::Error::other("its content is larger"));
        }
        let copied = FileSystem::create(&resized, new_mb, &lock.file).and_then(|new| {
            new.copy_from(&old.data()?, &lock.file)?;
            new.limit(new_mb)
        });
        // The next mount removes a copy that failed.
        self.release(&lock.disk);
        copied.and_then(|()| support::files::rename(&resized, &image))
    }
}
