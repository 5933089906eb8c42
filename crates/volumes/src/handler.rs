//! Handles volume requests from peers and from this node.

use std::sync::Arc;

use futures_util::FutureExt;
use peer_requests::Raw;
use protocol::api::VolumeOperation;
use protocol::stored::encode;
use protocol::{Space, VolumeName};

use crate::repository::Marker;
use crate::requests::{
    FetchImage, FetchPassword, FindBackup, FindOperation, FindPassword, ImportDisk, ListBackups,
    NodeReport, Outcome, ReadChunk, ReconcileDisks, ReportVolumes, StartOperation, Task,
};
use crate::{Error, Volumes};

impl Volumes {
    pub(crate) fn add_handlers(self: &Arc<Self>) {
        let handlers = self.args.control.handlers.of(self);
        handlers.on(|this, ReportVolumes| async move { Outcome(this.report().await) });
        handlers.on(|this, StartOperation { space, name, task }| async move {
            Outcome(this.start(&space, &name, task))
        });
        handlers.on(|this, FindOperation { space, id }| async move {
            Outcome(Ok(this.operations.find(&space, &id)))
        });
        handlers.on(|this, ListBackups { space, name, from }| async move {
            let markers = this
                .markers(&space, &name, from.as_deref(), usize::MAX)
                .await;
            let backup = |(_, marker): (_, Marker)| marker.backup;
            Outcome(markers.map(|all| all.into_iter().map(backup).collect()))
        });
        handlers.on(|this, request: FindBackup| async move {
            Outcome(this.finds_backup(request).await)
        });
        handlers.on(|this, FetchPassword| async move { Outcome(this.password().await.map(drop)) });
        handlers.on(|this, FindPassword { fingerprint }| async move {
            Outcome(this.password_files.find(&fingerprint).await)
        });
        handlers.on(|this, FetchImage { volume, operation }| async move {
            Outcome(this.fetch_image(&volume, &operation).await)
        });
        handlers.on(|this, ImportDisk { label, operation }| async move {
            Outcome(this.import(&label, operation).await)
        });
        handlers.on(|this, ReadChunk { disk, offset }| async move {
            let chunk = this.transfers.read_chunk(&disk, offset).await;
            Outcome(chunk.map(|chunk| Raw(chunk.into())))
        });
        handlers.on(|this, ReconcileDisks| async move { Outcome(this.reconcile().await) });
    }

    async fn finds_backup(&self, request: FindBackup) -> Result<bool, Error> {
        self.password().await?;
        let newest = self.markers(&request.space, &request.name, None, 1).await;
        let mut newest = newest.into_iter().flatten();
        Ok(newest.any(|(_, marker)| marker.backup.snapshot == request.snapshot))
    }

    async fn report(&self) -> Result<NodeReport, Error> {
        let available_bytes = async { Ok(self.disks()?.available_bytes().await?) }.await;
        let operations = self.operations.pending();
        if operations.is_empty() {
            *self.idle_available_bytes.lock() = available_bytes.as_ref().ok().copied();
        }
        let idle_available_bytes = *self.idle_available_bytes.lock();
        Ok(NodeReport {
            id: self.args.node_id.clone(),
            name: self.node_name().to_owned(),
            labels: self.args.settings.node.labels.clone(),
            disks: self.local_disks().await?,
            available_bytes,
            idle_available_bytes,
            operations,
            fetches_images: true,
            imports_live_copies: self.disks().is_ok_and(|disks| disks.imports_live_copies()),
        })
    }

    fn start(
        self: &Arc<Self>,
        space: &Space,
        name: &VolumeName,
        task: Task,
    ) -> Result<VolumeOperation, Error> {
        // Repeating a command must not fill the queue.
        let request = encode(&task);
        if let Some(queued) = self.operations.find_queued(space, name, &request) {
            return Ok(queued);
        }
        if !matches!(task, Task::Backup) {
            self.operations.mark_awaited(space);
        }
        let operation = self.operations.begin(&self.args.node_id, space, name)?;
        operation.set_request(request);
        let this = Arc::clone(self);
        let begun = operation.view();
        let run = async move {
            let work = match &task {
                Task::Backup => this.run_backup(&operation, true).boxed(),
                Task::Move { node } => this.run_move(&operation, node).boxed(),
                Task::Restore { wanted, is_admin } => {
                    this.run_restore(&operation, wanted, *is_admin).boxed()
                }
            };
            operation.run(work).await;
        };
        self.args
            .tasks
            .spawn(self.args.stop.clone().run_until_cancelled_owned(run));
        Ok(begun)
    }
}
