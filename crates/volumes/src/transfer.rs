//! Creates a disk from an archive on any node. The target node pulls the archive in chunks from the operation's node.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use peer_requests::Raw;
use protocol::{DiskId, Volume};
use providers::DiskArchive;

use crate::operations::{Operation, node_of};
use crate::records::set_aside;
use crate::requests::{ImportDisk, ReadChunk};
use crate::{Error, Volumes};

const CHUNK_BYTES: usize = 4 << 20;

/// The transfers that this node takes part in, keyed by the disk that each creates.
#[derive(Default)]
pub(crate) struct Transfers {
    outgoing: Mutex<HashMap<DiskId, Arc<tokio::sync::Mutex<Outgoing>>>>,
    /// The ID of the operation that imports each disk.
    incoming: Mutex<HashMap<DiskId, String>>,
}

struct Outgoing {
    archive: DiskArchive,
    /// The number of bytes read so far.
    offset: u64,
}

impl Transfers {
    /// Keeps reconciliation from registering `disk` as an unknown disk while `operation` runs.
    pub(crate) fn begin_import(&self, disk: DiskId, operation: String) {
        self.incoming.lock().insert(disk, operation);
    }

    pub(crate) fn finish_import(&self, disk: &DiskId) {
        self.incoming.lock().remove(disk);
    }

    pub(crate) fn importing_operation(&self, disk: &DiskId) -> Option<String> {
        self.incoming.lock().get(disk).cloned()
    }

    pub(crate) async fn read_chunk(&self, disk: &DiskId, offset: u64) -> Result<Vec<u8>, Error> {
        let interrupted =
            || Error::Conflict("the transfer of the volume was interrupted".to_owned());
        let outgoing = self
            .outgoing
            .lock()
            .get(disk)
            .cloned()
            .ok_or_else(interrupted)?;
        let mut outgoing = outgoing.lock().await;
        // If this read fails or is dropped, no later one may succeed.
        if std::mem::replace(&mut outgoing.offset, u64::MAX) != offset {
            return Err(interrupted());
        }
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES
            && let Some(bytes) = outgoing.archive.try_next().await?
        {
            // An empty piece asks that the receiver gets what there is.
            if bytes.is_empty() && !chunk.is_empty() {
                break;
            }
            chunk.extend_from_slice(&bytes);
        }
        outgoing.offset = offset + chunk.len() as u64;
        Ok(chunk)
    }

    /// Lets the target node read `archive` until the guard is dropped.
    fn serve<'a>(&'a self, disk: &'a DiskId, archive: DiskArchive) -> TransferGuard<'a> {
        let outgoing = Outgoing {
            archive: archive.fuse().boxed(),
            offset: 0,
        };
        self.outgoing
            .lock()
            .insert(disk.clone(), Arc::new(outgoing.into()));
        TransferGuard(self, disk)
    }
}

/// Drops an archive at the end of its transfer.
struct TransferGuard<'a>(&'a Transfers, &'a DiskId);

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        self.0.outgoing.lock().remove(self.1);
    }
}

impl Volumes {
    /// Creates the disk for a new record. The disk is labelled as a copy until that record is committed.
    pub(crate) async fn transfer(
        &self,
        operation: &Arc<Operation>,
        archive: DiskArchive,
        volume: &Volume,
    ) -> Result<(), Error> {
        let _guard = self.transfers.serve(&volume.disk, operation.count(archive));
        self.ask(
            &volume.node_id,
            &ImportDisk {
                label: copy_label(volume),
                operation: operation.view().id,
            },
        )
        .await
    }

    pub(crate) async fn import(
        self: &Arc<Self>,
        label: &Volume,
        operation: String,
    ) -> Result<(), Error> {
        let source = node_of(&operation).ok_or_else(|| {
            Error::Invalid(format!(
                "operation ID {operation:?} does not contain a node ID"
            ))
        })?;
        self.transfers.begin_import(label.disk.clone(), operation);
        let this = Arc::clone(self);
        let disk = label.disk.clone();
        let archive = stream::try_unfold(0, move |offset| {
            let this = Arc::clone(&this);
            let source = source.clone();
            let disk = disk.clone();
            async move {
                let Raw(chunk) = this
                    .ask(&source, &ReadChunk { disk, offset })
                    .await
                    .map_err(io::Error::other)?;
                let end = offset + chunk.len() as u64;
                Ok((end > offset).then_some((chunk, end)))
            }
        });
        Ok(self.disks()?.import(label, archive.boxed()).await?)
    }
}

/// The label of a new disk until the store has its record.
pub(crate) fn copy_label(volume: &Volume) -> Volume {
    Volume {
        generation: 0,
        ..set_aside(volume, "copy")
    }
}
