//! The state that all operations of a node share.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use actors::Control;
use backups::Backups;
use cluster::Members;
use config::Settings;
use parking_lot::Mutex;
use protocol::{Function, NodeId, Volume};
use providers::{DiskStatus, Disks};
use store::Store;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Error;
use crate::capture::SavedDisks;
use crate::operations::Operations;
use crate::password::PasswordFiles;
use crate::transfer::Transfers;

/// The volume service of one node.
pub struct Volumes {
    pub(crate) args: Args,
    pub(crate) operations: Operations,
    pub(crate) transfers: Transfers,
    pub(crate) password_files: PasswordFiles,
    pub(crate) saved_disks: SavedDisks,
    /// Allows one manual backup at a time in addition to the scheduled one, because each may need disk space for a
    /// copy.
    pub(crate) manual_backups: Semaphore,
    pub(crate) reconciling: Semaphore,
    /// See [`crate::requests::NodeReport::idle_available_bytes`].
    pub(crate) idle_available_bytes: Mutex<Option<u64>>,
}

/// The dependencies of [`Volumes`].
#[derive(Debug)]
pub struct Args {
    pub settings: Arc<Settings>,
    pub node_id: NodeId,
    pub store: Arc<dyn Store>,
    /// The node's disks, records and peers.
    pub control: Control,
    /// The other nodes.
    pub members: watch::Receiver<Arc<Members>>,
    /// The backup schedule and destination; `None` in a recovery drill.
    pub backups: Option<Backups>,
    /// Removes machines. Only clusters created by `hearth cluster init` have an agent.
    pub agent: Option<Arc<machines::Agent>>,
    /// Runs the operations.
    pub tasks: TaskTracker,
    /// Cancels the operations.
    pub stop: CancellationToken,
}

impl Volumes {
    /// Creates the service and starts handling peer requests. Scheduled backups start with [`Volumes::run`].
    pub fn new(args: Args) -> Arc<Self> {
        let volumes = Arc::new(Self {
            password_files: PasswordFiles::new(&args.settings.node.data_dir),
            args,
            operations: Operations::default(),
            transfers: Transfers::default(),
            saved_disks: SavedDisks::default(),
            manual_backups: Semaphore::new(1),
            reconciling: Semaphore::new(1),
            idle_available_bytes: Mutex::default(),
        });
        volumes.add_handlers();
        volumes
    }

    pub(crate) fn node_name(&self) -> &str {
        &self.args.settings.node.name
    }

    pub(crate) fn disks(&self) -> Result<Arc<dyn Disks>, Error> {
        let disks = self.args.control.volumes.disks();
        disks.ok_or_else(|| {
            Error::Conflict(format!(
                "node {} cannot store volumes, because it does not run containers",
                self.node_name()
            ))
        })
    }

    pub(crate) async fn local_disks(&self) -> Result<Vec<DiskStatus>, Error> {
        match self.args.control.volumes.disks() {
            Some(disks) => Ok(disks.list().await?),
            None => Ok(Vec::new()),
        }
    }

    pub(crate) fn backups(&self) -> Result<&Backups, Error> {
        let backups = self.args.backups.as_ref();
        backups.ok_or_else(|| {
            Error::Invalid(
                "this node is a recovery drill, so it cannot take or restore backups".to_owned(),
            )
        })
    }

    /// The records in this node's registry.
    pub(crate) fn registered(&self) -> Vec<Volume> {
        let registry = self.args.control.registry.get();
        registry
            .table::<Volume>()
            .iter()
            .map(|stored| Volume::clone(&stored.record))
            .collect()
    }

    /// Returns the currently deployed functions that mount any of these volumes, each once.
    pub(crate) fn functions_of(&self, volumes: &[Volume]) -> Vec<Arc<Function>> {
        let registry = self.args.control.registry.get();
        let mut functions = BTreeMap::new();
        for volume in volumes {
            let users = volume.users();
            for registered in users.filter_map(|id| registry.in_service(&volume.space, id)) {
                let function = &registered.function;
                if function.volumes.contains_key(&volume.name) {
                    functions.insert(&function.function_id, Arc::clone(function));
                }
            }
        }
        functions.into_values().collect()
    }
}

impl fmt::Debug for Volumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Volumes").finish_non_exhaustive()
    }
}

/// Finds a record's disk. A disk with a later generation is ignored, because it was replaced by a change that the store
/// has lost.
pub(crate) fn disk_of<'a>(disks: &'a [DiskStatus], volume: &Volume) -> Option<&'a DiskStatus> {
    disks
        .iter()
        .find(|disk| disk.volume.disk == volume.disk && disk.volume.generation <= volume.generation)
}

/// Returns the record with a size large enough to import its disk. With Docker or Podman, the content can exceed the
/// configured size.
pub(crate) fn sized_for_content(volume: &Volume, disks: &[DiskStatus]) -> Volume {
    let used_mb = disk_of(disks, volume).map_or(0, |disk| disk.used_bytes.div_ceil(1 << 20));
    Volume {
        size_mb: volume.size_mb.max(used_mb.try_into().unwrap_or(u32::MAX)),
        ..volume.clone()
    }
}
