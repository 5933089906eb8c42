//! A container runtime with in-memory disks. Like a database, each instance writes to its disks when it starts and stops.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use protocol::{
    DiskId, Function, FunctionId, InstanceId, Invocation, NodeId, Phases, Reply, Volume,
};
use providers::fake::FakeProvider;
use providers::{
    DiskArchive, DiskSnapshot, DiskStatus, Disks, Error, FoundInstance, Invoke, Launch, LaunchSpec,
    LaunchedInstance, ProviderEvent, VolumeMount,
};
use tokio::sync::mpsc;

/// The disks of all nodes, and what has happened to them.
#[derive(Debug, Default)]
pub(super) struct DiskTable {
    pub(super) disks: BTreeMap<DiskId, Disk>,
    /// Every line that was written, with the name of its volume.
    pub(super) writes: Vec<(String, String)>,
    pub(super) had_two_writers: bool,
    /// Imports fail for the volume with this name.
    pub(super) failing_import: Option<&'static str>,
    pub(super) fails_snapshots: bool,
    pub(super) has_fingerprints: bool,
    /// Whether all mounted disks are written just before the next snapshot.
    pub(super) writes_before_snapshot: bool,
    /// The disk space of each node, if it is scarce.
    pub(super) available_mb: Option<u64>,
    pub(super) snapshot_failed_at_ms: u64,
}

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) label: Volume,
    pub(super) content: String,
    /// The instances that have mounted the disk, each with its function.
    pub(super) writers: BTreeMap<InstanceId, FunctionId>,
}

impl Disk {
    pub(super) fn is_in_use(&self) -> bool {
        !self.writers.is_empty()
    }
}

impl DiskTable {
    pub(super) fn insert(&mut self, volume: &Volume, content: String) {
        let disk = Disk {
            label: volume.clone(),
            content,
            writers: BTreeMap::new(),
        };
        assert!(self.disks.insert(volume.disk.clone(), disk).is_none());
    }

    /// Appends a unique line to each mounted disk.
    pub(super) fn write(&mut self) {
        for disk in self.disks.values_mut().filter(|disk| disk.is_in_use()) {
            let line = format!("write {}\n", self.writes.len());
            disk.content.push_str(&line);
            self.writes.push((disk.label.name.to_string(), line));
        }
    }
}

/// One node's part of the [`DiskTable`].
#[derive(Debug, Clone)]
pub(super) struct FakeDisks {
    pub(super) node: NodeId,
    pub(super) table: Arc<Mutex<DiskTable>>,
}

impl FakeDisks {
    fn with_disk<T>(&self, id: &DiskId, access: impl FnOnce(&mut Disk) -> T) -> Result<T, Error> {
        match self.table.lock().disks.get_mut(id) {
            Some(disk) if disk.label.node_id == self.node => Ok(access(disk)),
            _ => Err(Error::unreachable("the disk is missing")),
        }
    }
}

#[boxed_async]
impl Disks for FakeDisks {
    async fn create(&self, mount: &VolumeMount, _: &Function) -> Result<(), Error> {
        if self.with_disk(&mount.volume.disk, |_| ()).is_err() {
            self.table.lock().insert(&mount.volume, String::new());
        }
        Ok(())
    }

    async fn import(&self, volume: &Volume, archive: DiskArchive) -> Result<(), Error> {
        let chunks: Vec<Bytes> =
            archive
                .try_collect()
                .await
                .map_err(|error| Error::StartFailed {
                    why: error.to_string(),
                })?;
        let mut table = self.table.lock();
        if table
            .failing_import
            .is_some_and(|name| volume.name.as_str().starts_with(name))
        {
            return Err(Error::unreachable("the import failed"));
        }
        table.insert(volume, String::from_utf8(chunks.concat()).unwrap());
        Ok(())
    }

    async fn snapshot(&self, disks: &[DiskId]) -> Result<DiskSnapshot, Error> {
        if self.table.lock().fails_snapshots {
            // The schedule uses the wall clock, on which the attempt must finish later than it began.
            std::thread::sleep(Duration::from_millis(5));
            self.table.lock().snapshot_failed_at_ms = support::clock::now_ms();
            return Err(Error::unreachable("the snapshot timed out"));
        }
        if std::mem::take(&mut self.table.lock().writes_before_snapshot) {
            self.table.lock().write();
        }
        let mut archives = Vec::new();
        for id in disks {
            let content = self.with_disk(id, |disk| Bytes::from(disk.content.clone()))?;
            archives.push(stream::iter([Ok(content)]).boxed());
        }
        Ok(DiskSnapshot {
            archives,
            pause: Duration::ZERO,
        })
    }

    async fn fingerprint(&self, id: &DiskId) -> Option<u64> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let hash = self.with_disk(id, |disk| hasher.hash_one(&disk.content));
        hash.ok().filter(|_| self.table.lock().has_fingerprints)
    }

    async fn relabel(&self, volume: &Volume) -> Result<(), Error> {
        self.with_disk(&volume.disk, |disk| disk.label = volume.clone())
    }

    async fn delete(&self, id: &DiskId) -> Result<(), Error> {
        if let Ok(is_in_use) = self.with_disk(id, |disk| disk.is_in_use()) {
            if is_in_use {
                return Err(Error::unreachable("the disk is in use"));
            }
            self.table.lock().disks.remove(id);
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<DiskStatus>, Error> {
        let status = |disk: &Disk| DiskStatus {
            volume: disk.label.clone(),
            used_bytes: disk.content.len() as u64,
            is_in_use: disk.is_in_use(),
            users: disk.writers.values().cloned().collect(),
            inodes: None,
            damage: None,
        };
        let table = self.table.lock();
        Ok(table
            .disks
            .values()
            .filter(|disk| disk.label.node_id == self.node)
            .map(status)
            .collect())
    }

    async fn available_bytes(&self) -> Result<u64, Error> {
        Ok(self.table.lock().available_mb.unwrap_or(1 << 20) << 20)
    }
}

#[derive(Debug)]
pub(super) struct FakeRuntime {
    pub(super) provider: FakeProvider,
    pub(super) disks: FakeDisks,
}

#[boxed_async]
impl Launch for FakeRuntime {
    async fn start(&self, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
        let instance = self.provider.start(spec.clone()).await?;
        let id = &spec.function.function_id;
        // Only another function may be running, and only on this node and on the same copy of each volume.
        let is_conflict = |disk: &Disk| {
            let label = &disk.label;
            let mut mounts = spec.volumes.iter().map(|mount| &mount.volume);
            disk.writers.values().any(|writer| writer == id)
                || label.node_id != self.disks.node
                || mounts.any(|volume| volume.name == label.name && volume.disk != label.disk)
        };
        let has_writer = {
            let table = self.disks.table.lock();
            table
                .disks
                .values()
                .filter(|disk| disk.is_in_use())
                .any(is_conflict)
        };
        for VolumeMount { volume, .. } in &spec.volumes {
            self.disks.with_disk(&volume.disk, |disk| {
                disk.label = volume.clone();
                disk.writers.insert(instance.id.clone(), id.clone());
            })?;
        }
        let mut table = self.disks.table.lock();
        table.had_two_writers |= has_writer;
        table.write();
        Ok(instance)
    }

    async fn stop(&self, id: &InstanceId) -> Result<(), Error> {
        self.provider.stop(id).await?;
        let mut table = self.disks.table.lock();
        table.write();
        for disk in table.disks.values_mut() {
            if disk.label.node_id == self.disks.node {
                disk.writers.remove(id);
            }
        }
        Ok(())
    }

    fn disks(&self) -> Option<Arc<dyn Disks>> {
        Some(Arc::new(self.disks.clone()))
    }

    async fn run(
        &self,
        spec: LaunchSpec,
        invocation: &Invocation,
    ) -> (Phases, Result<Reply, Error>) {
        self.provider.run(spec, invocation).await
    }

    async fn list(&self) -> Result<Vec<FoundInstance>, Error> {
        self.provider.list().await
    }

    async fn adopt(
        &self,
        found: &FoundInstance,
        function: Arc<Function>,
    ) -> Result<Arc<dyn Invoke>, Error> {
        self.provider.adopt(found, function).await
    }

    fn watch(&self) -> mpsc::Receiver<ProviderEvent> {
        self.provider.watch()
    }

    fn images(&self) -> Arc<Vec<String>> {
        self.provider.images()
    }

    fn is_available(&self) -> bool {
        true
    }

    async fn resolve_present(&self, image: &str) -> Result<Option<String>, Error> {
        self.provider.resolve_present(image).await
    }

    async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        self.provider.resolve_remote(image).await
    }
}
