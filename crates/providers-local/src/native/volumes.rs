//! Disks of the native runtime: each is a file system in a file.

mod mounts;
mod snapshot;

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, chown};

use boxed_async::boxed_async;
use container::Sandbox;
use container::init::resolve_owner;
use container::volume::{FileSystem, Owners, Tree, unpack};
use protocol::{DiskId, Function, FunctionId};
use providers::{DiskDamage, DiskSnapshot, InodeUsage};
use tokio_util::sync::CancellationToken;

pub(super) use self::mounts::Mounts;
use self::mounts::{IMAGE_FILE, Mounted};
use super::Native;
use super::background::blocking;
use crate::containers::provider;
use crate::containers::volumes::store::{DiskLock, DiskState, DiskStore};
use crate::containers::volumes::stream::ArchiveReader;
use crate::containers::volumes::{Content, NodeDisks, Storage, failed};
use crate::{Error, LaunchSpec};

/// How much of its ID an earlier version of Hearth gave each container as its host name.
const RANDOM_HOSTNAME_LEN: usize = 12;

/// Waits for the disks of a start, and gives them to a sandbox whose image is not mounted yet. Returns the numbers of their devices.
pub(super) async fn give_to(
    native: &Native,
    spec: &LaunchSpec,
    sandbox: &mut Sandbox,
    hostname: &str,
    has_user_namespace: bool,
) -> Result<Vec<u64>, Error> {
    let owners = if has_user_namespace {
        Owners::Shifted
    } else {
        Owners::Plain
    };
    let claimed = NodeDisks(native.clone()).claim(spec, hostname).await?;
    let mut devices = Vec::new();
    for ((lock, state), mount) in claimed.into_iter().zip(&spec.volumes) {
        let shared = native.0.clone();
        let holder = sandbox.container().cgroup().clone();
        let function = spec.function.clone();
        let prepared = native.store().with_lock(&lock, move |lock| {
            shared
                .volumes
                .prepare(lock, state, &function, owners, holder)
        });
        // The disk stays mounted while it has a holder.
        let mounted = prepared.await.map_err(failed(&mount.volume, "mounted"))?;
        devices.push(mounted.file_system.device(&mount.path));
    }
    let numbers = devices.iter().map(|device| device.number).collect();
    sandbox.set_volumes(devices);
    Ok(numbers)
}

#[boxed_async]
impl Storage for Native {
    fn store(&self) -> &DiskStore {
        &self.0.volumes.store
    }

    fn packages(&self) -> Option<&blob_store::Packages> {
        self.0.setup.packages.as_ref()
    }

    async fn user_of(&self, function: &Function) -> io::Result<(u32, u32)> {
        let record = provider(function).map_err(io::Error::other)?;
        let ensured = self.0.images.ensure(&function.space, record).await;
        let (image, _) = ensured.map_err(io::Error::other)?;
        let user = function.user().or_else(|| image.config.user().as_deref());
        let user = user.unwrap_or_default().to_owned();
        let shared = self.0.clone();
        blocking(&self.0.setup.tasks, move || {
            let mut sandbox = shared.runtime.prepare(None).map_err(io::Error::other)?;
            owner_in(
                &sandbox
                    .open_image(&image.layers)
                    .map_err(io::Error::other)?,
                &user,
            )
        })
        .await
    }

    async fn fill(
        &self,
        lock: &DiskLock,
        mut state: DiskState,
        content: Content,
    ) -> io::Result<DiskState> {
        let size_mb = state.size_mb;
        state.owners = Some(match content {
            Content::Image(function, path) => {
                fill_from_image(self, lock, size_mb, function, path).await?;
                Owners::Plain
            }
            Content::Archive(archive) => {
                self.store()
                    .with_lock(lock, move |lock| {
                        let new =
                            FileSystem::create(&lock.dir.join(IMAGE_FILE), size_mb, &lock.file)?;
                        // Most functions need shifted owners, so this saves a conversion at the first start.
                        unpack(
                            ArchiveReader::new(archive),
                            &new.data()?,
                            Owners::Shifted,
                            u64::from(size_mb) << 20,
                        )?;
                        new.limit(size_mb)
                    })
                    .await?;
                Owners::Shifted
            }
        });
        Ok(state)
    }

    async fn discard(&self, disk: &DiskId) -> io::Result<()> {
        let shared = self.0.clone();
        let disk = disk.clone();
        blocking(&self.0.setup.tasks, move || shared.volumes.release(&disk)).await;
        Ok(())
    }

    async fn users(&self, state: &DiskState) -> io::Result<Vec<Option<FunctionId>>> {
        let holders = state.running_holders();
        Ok(holders.map(|holder| holder.function_id.clone()).collect())
    }

    async fn random_hostname(&self, state: &DiskState) -> io::Result<Option<String>> {
        let id = state.last_holder().and_then(|cgroup| cgroup.name());
        Ok(id
            .and_then(|id| id.get(..RANDOM_HOSTNAME_LEN))
            .map(str::to_owned))
    }

    async fn is_lost(&self, disk: &DiskId) -> bool {
        let image = self.store().dir_of(disk).join(IMAGE_FILE);
        matches!(image.try_exists(), Ok(false))
    }

    fn inodes(&self, disk: &DiskId) -> Option<InodeUsage> {
        let (used, total) = self.0.volumes.find(disk)?.file_system.inodes().ok()?;
        Some(InodeUsage { used, total })
    }

    fn damage(&self, disk: &DiskId) -> Option<DiskDamage> {
        let file_system = self.0.volumes.find(disk)?.file_system;
        if file_system.has_image() {
            file_system.is_read_only().then_some(DiskDamage::ReadOnly)
        } else {
            Some(DiskDamage::ImageDeleted)
        }
    }

    async fn used_bytes(&self, state: &DiskState) -> u64 {
        let disk = &state.volume.disk;
        let mounted = async {
            match self.0.volumes.find(disk) {
                Some(mounted) => Ok(mounted),
                None => mount(self, &self.store().try_lock(disk)?).await,
            }
        };
        // A start or a snapshot reports why it cannot be mounted.
        mounted
            .await
            .and_then(|mounted| mounted.file_system.used_bytes())
            .unwrap_or(0)
    }

    async fn available_bytes(&self) -> io::Result<u64> {
        FileSystem::check_machine()?;
        Ok(FileSystem::size_within(self.store().room_bytes()?))
    }

    fn has_access_to_files(&self) -> bool {
        true
    }

    async fn open(&self, disk: &DiskId) -> io::Result<Option<(Tree, CancellationToken)>> {
        let mounted = mount(self, &self.store().lock(disk).await?).await?;
        Ok(Some((mounted.file_system.data()?, mounted.released)))
    }

    async fn snapshot(
        &self,
        states: &[DiskState],
        cancel: CancellationToken,
    ) -> io::Result<DiskSnapshot> {
        let mut mounts = Vec::new();
        for state in states {
            mounts.push(mount(self, &self.store().lock(&state.volume.disk).await?).await?);
        }
        snapshot::take(self, states, mounts, cancel).await
    }
}

async fn mount(native: &Native, lock: &DiskLock) -> io::Result<Mounted> {
    let shared = native.0.clone();
    native
        .store()
        .with_lock(lock, move |lock| shared.volumes.mount(lock))
        .await
}

async fn fill_from_image(
    native: &Native,
    lock: &DiskLock,
    size_mb: u32,
    function: Box<Function>,
    path: String,
) -> io::Result<()> {
    let record = provider(&function).map_err(io::Error::other)?;
    let ensured = native.0.images.ensure(&function.space, record).await;
    let (image, _) = ensured.map_err(io::Error::other)?;
    let shared = native.0.clone();
    let fill = move |lock: &DiskLock| {
        let mut sandbox = shared.runtime.prepare(None).map_err(io::Error::other)?;
        let root = sandbox
            .open_image(&image.layers)
            .map_err(io::Error::other)?;
        let new = FileSystem::create(&lock.dir.join(IMAGE_FILE), size_mb, &lock.file)?;
        match root.resolve_dir(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let user = function.user().or_else(|| image.config.user().as_deref());
                give_to_user(&new.data()?, &root, user.unwrap_or_default())?;
            }
            dir => new.copy_from(&dir?, &lock.file)?,
        }
        if new.used_bytes()? > u64::from(size_mb) << 20 {
            return Err(ErrorKind::StorageFull.into());
        }
        new.limit(size_mb)
    };
    native.store().with_lock(lock, fill).await
}

fn owner_in(image: &Tree, user: &str) -> io::Result<(u32, u32)> {
    resolve_owner(
        user,
        &image.read_text("/etc/passwd"),
        &image.read_text("/etc/group"),
    )
    .map_err(io::Error::other)
}

fn give_to_user(dir: &Tree, image: &Tree, user: &str) -> io::Result<()> {
    let (uid, gid) = owner_in(image, user)?;
    chown(dir.path(), Some(uid), Some(gid))?;
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))
}
