//! Makes a new disk of an archive, on any node. That node reads the archive chunk by chunk from the node of the operation.

use std::io;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::{DiskId, Volume};
use providers::DiskArchive;

use crate::operations::{Operation, node_of};
use crate::peers::Request;
use crate::records::set_aside;
use crate::service::Outgoing;
use crate::{Error, Volumes};

const CHUNK_BYTES: usize = 4 << 20;

/// Drops an archive at the end of its transfer.
struct TransferGuard<'a>(&'a Volumes, &'a DiskId);

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        self.0.outgoing.lock().remove(self.1);
    }
}

impl Volumes {
    /// Creates the disk that a record will name. Until the store has that record, the disk is labelled as a copy.
    pub(crate) async fn transfer(
        &self,
        operation: &Arc<Operation>,
        archive: DiskArchive,
        volume: &Volume,
    ) -> Result<(), Error> {
        let outgoing = Outgoing {
            archive: operation.count(archive).fuse().boxed(),
            offset: 0,
        };
        self.outgoing
            .lock()
            .insert(volume.disk.clone(), Arc::new(outgoing.into()));
        let _guard = TransferGuard(self, &volume.disk);
        self.ask(
            &volume.node_id,
            &Request::Import {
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
        let source = node_of(&operation)
            .ok_or_else(|| Error::Invalid(format!("operation {operation:?} names no node")))?;
        self.incoming.lock().insert(label.disk.clone(), operation);
        let this = Arc::clone(self);
        let disk = label.disk.clone();
        let archive = stream::try_unfold(0, move |offset| {
            let this = Arc::clone(&this);
            let source = source.clone();
            let disk = disk.clone();
            async move {
                let chunk = this
                    .ask_bytes(&source, &Request::Read { disk, offset })
                    .await
                    .map_err(io::Error::other)?;
                let end = offset + chunk.len() as u64;
                Ok((end > offset).then_some((chunk, end)))
            }
        });
        Ok(self.disks()?.import(label, archive.boxed()).await?)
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
            chunk.extend_from_slice(&bytes);
        }
        outgoing.offset = offset + chunk.len() as u64;
        Ok(chunk)
    }
}

/// The label of a new disk until the store has its record.
pub(crate) fn copy_label(volume: &Volume) -> Volume {
    Volume {
        generation: 0,
        ..set_aside(volume, "copy")
    }
}
