//! Verifies with the store, before each start, that this node owns a volume. If the store is unavailable, a
//! confirmation since the last boot suffices, because a volume is restored elsewhere only while its machine is off.

use std::io;
use std::path::PathBuf;

use catalog::registry::RegisteredFunction;
use protocol::{Deadline, DiskId, Function, Record, Volume};
use providers::{Error, VolumeMount};
use store::retry::{Attempts, STORE_TIMEOUT};
use store::{Entry, Error as StoreError, Precondition};
use tokio::fs;

use super::LocalVolumes;

const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

impl LocalVolumes {
    /// The mounts for an instance or a command of `function`, which is the record of `registered` or derived from it. Creates the
    /// disks of new volumes.
    pub(crate) async fn mounts(
        &self,
        registered: &RegisteredFunction,
        function: &Function,
        deadline: Deadline,
    ) -> Result<Vec<VolumeMount>, Error> {
        let mut mounts = Vec::new();
        for (name, spec) in &function.volumes {
            let failed = |why: &str| Error::StartFailed {
                why: format!("volume {name} on node {}: {why}", self.parts.node_name),
            };
            // The executor may have decided on this start just before the hold began. A command is exempt, since it
            // owns the hold.
            if let Some(reason) = self.hold_reason(function).filter(|_| function.is_pooled()) {
                return Err(failed(reason));
            }
            let known = registered
                .volumes
                .iter()
                .find(|volume| volume.record.name == *name);
            let known =
                known.ok_or_else(|| failed("it has no record, or belongs to another function"))?;
            let mount = Box::pin(self.mount(&known.record, &spec.path, function));
            let mount = tokio::time::timeout_at(deadline.instant().into(), mount).await;
            let mount = mount.map_err(|_| {
                failed("it was not created in time: raise limits.startTimeoutSeconds")
            })?;
            mounts.push(mount.map_err(|why| failed(&why))?);
        }
        Ok(mounts)
    }

    /// Records that an instance has become ready on new volumes, so that later starts have the usual time limit.
    pub(crate) async fn finish_first_start(&self, registered: &RegisteredFunction) {
        let id = &registered.function.function_id;
        let note = async {
            for volume in &registered.volumes {
                if volume.record.first_starts.contains(id) {
                    self.update(&volume.record, |stored| stored.first_starts.remove(id))
                        .await?;
                }
            }
            Ok::<_, String>(())
        };
        let noted = tokio::time::timeout(STORE_TIMEOUT, note).await;
        if let Err(error) = noted.unwrap_or_else(|elapsed| Err(elapsed.to_string())) {
            tracing::debug!(function = %id, %error, "first start not stored; the next start gets as much time");
        }
    }

    /// Deletes a disk's confirmation, so that nothing starts on it while the store is unavailable.
    ///
    /// # Errors
    /// Fails if the data directory is not writable.
    pub async fn revoke(&self, disk: &DiskId) -> io::Result<()> {
        // No flush is needed, because a reboot invalidates all confirmations.
        match fs::remove_file(self.confirmation_path(disk)).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    async fn mount(
        &self,
        known: &Volume,
        path: &str,
        function: &Function,
    ) -> Result<VolumeMount, String> {
        let mut mount = VolumeMount {
            volume: known.clone(),
            path: path.to_owned(),
        };
        let entry = match self
            .parts
            .store
            .get_within(&known.key(), STORE_TIMEOUT)
            .await
        {
            Ok(entry) => entry,
            Err(_) if self.is_confirmed(&known.disk).await => return Ok(mount),
            Err(error) => {
                return Err(format!(
                    "the store has not confirmed since the last boot that the node owns it: {error}"
                ));
            }
        };
        let stored = decode(entry.as_ref())?;
        let is_own = |volume: &Volume| {
            volume.node_id == self.parts.node_id
                && volume.disk == known.disk
                && volume.has_user(&function.function_id)
        };
        let Some(stored) = stored.filter(is_own) else {
            self.revoke(&known.disk)
                .await
                .map_err(|error| error.to_string())?;
            return Err("it was moved, restored or deleted".to_owned());
        };
        mount.volume = stored;
        if !mount.volume.is_initialized {
            self.initialize(&mut mount, function).await?;
        }
        if let Err(error) = self.note_confirmed(&known.disk).await {
            tracing::debug!(volume = %known.name, %error, "confirmation of volume not noted; its next start needs the store");
        }
        Ok(mount)
    }

    /// The store learns of the disk before anything writes to it, so a disk that is lost later is never replaced by an empty one.
    async fn initialize(&self, mount: &mut VolumeMount, function: &Function) -> Result<(), String> {
        let disks = self
            .disks()
            .ok_or("the node's container runtime does not support volumes")?;
        mount.volume.is_initialized = true;
        disks
            .create(mount, function)
            .await
            .map_err(|error| match error {
                Error::StartFailed { why } => why,
                error => error.to_string(),
            })?;
        let mark = |stored: &mut Volume| !std::mem::replace(&mut stored.is_initialized, true);
        self.update(&mount.volume, mark)
            .await
            .map_err(|error| format!("its creation was not stored: {error}"))
    }

    /// Changes the record of a disk, which other functions may be changing too. `change` returns whether it did anything.
    async fn update(
        &self,
        known: &Volume,
        change: impl Fn(&mut Volume) -> bool,
    ) -> Result<(), String> {
        let store = &self.parts.store;
        let key = known.key();
        let mut attempts = Attempts::default();
        while attempts.begin().await {
            let entry = store.get(&key).await.map_err(|error| error.to_string())?;
            let (mut volume, entry) = decode(entry.as_ref())?
                .zip(entry)
                .filter(|(volume, _)| volume.disk == known.disk)
                .ok_or("it was moved, restored or deleted")?;
            if !change(&mut volume) {
                return Ok(());
            }
            let value = protocol::stored::rewrite(&entry.value, &volume);
            let unchanged = Some(Precondition::At(entry.revision));
            match store.put(&key, value.into(), unchanged).await {
                Err(StoreError::Precondition { .. }) => {}
                stored => return stored.map(drop).map_err(|error| error.to_string()),
            }
        }
        Err("its record keeps changing".to_owned())
    }

    async fn is_confirmed(&self, disk: &DiskId) -> bool {
        let read = tokio::try_join!(
            fs::read(BOOT_ID_PATH),
            fs::read(self.confirmation_path(disk))
        );
        read.is_ok_and(|(boot, confirmed)| boot == confirmed)
    }

    async fn note_confirmed(&self, disk: &DiskId) -> io::Result<()> {
        let boot = fs::read(BOOT_ID_PATH).await?;
        fs::create_dir_all(&self.parts.confirmations_dir).await?;
        fs::write(self.confirmation_path(disk), boot).await
    }

    fn confirmation_path(&self, disk: &DiskId) -> PathBuf {
        self.parts.confirmations_dir.join(disk.as_str())
    }
}

/// A damaged record is an error, because it does not show that the volume has left this node.
fn decode(entry: Option<&Entry>) -> Result<Option<Volume>, String> {
    let volume = entry.map(Entry::decode).transpose();
    volume.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use catalog::snapshot::Publisher;
    use cluster::peer::scripted::ScriptedPeer;
    use serde_json::json;
    use store::{MemoryStore, Store};

    use super::*;
    use crate::condition::Condition;
    use crate::fixtures::{FakeMeter, function};
    use crate::volumes::Parts;

    #[tokio::test]
    async fn damaged_record_fails_the_start_but_does_not_revoke_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(MemoryStore::new());
        let volumes = LocalVolumes::new(Parts {
            node_id: "n1".parse().unwrap(),
            node_name: "n1".into(),
            labels: [].into(),
            condition: Condition::new(Arc::new(FakeMeter::default())),
            disks: None,
            store: Arc::clone(&store) as _,
            confirmations_dir: dir.path().to_owned(),
            pools: Publisher::new(Default::default()).reader(),
            peers: cluster::peers(
                tokio::sync::watch::channel(Arc::default()).1,
                Arc::new(ScriptedPeer::default()),
            ),
        });
        let record = json!({
            "space": "default", "name": "data", "sizeMb": 16, "nodeId": "n1", "nodeName": "n1", "disk": DiskId::random(),
            "generation": 1, "isInitialized": true, "createdAtMs": 0,
        });
        let volume: Volume = serde_json::from_value(record).unwrap();
        volumes.note_confirmed(&volume.disk).await.unwrap();
        store.put(&volume.key(), "{".into(), None).await.unwrap();
        let db = function("db", &json!({}));
        let why = volumes.mount(&volume, "/data", &db).await.unwrap_err();
        assert!(why.contains("damaged"), "{why}");
        assert!(volumes.is_confirmed(&volume.disk).await);
    }
}
