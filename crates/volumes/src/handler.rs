//! Handles volume requests from peers and from this node.

use std::sync::Arc;

use actors::queries::QueryHandler;
use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::FutureExt;
use protocol::api::VolumeOperation;
use protocol::stored::encode;
use protocol::{Space, VolumeName};

use crate::peers::{FAILED, NodeReport, PREFIX, Request, SUCCEEDED, Task};
use crate::{Error, Volumes};

#[boxed_async]
impl QueryHandler for Volumes {
    async fn answer(&self, query: Bytes) -> Option<Bytes> {
        let request = serde_json::from_slice(query.strip_prefix(PREFIX)?).ok()?;
        let (outcome, mut answer) = match Box::pin(self.this.upgrade()?.handle(request)).await {
            Ok(content) => (SUCCEEDED, content),
            Err(error) => (FAILED, encode(&error)),
        };
        answer.insert(0, outcome);
        Some(answer.into())
    }
}

impl Volumes {
    async fn handle(self: Arc<Self>, request: Request) -> Result<Vec<u8>, Error> {
        Ok(match request {
            Request::Report => encode(&self.report().await?),
            Request::Start { space, name, task } => encode(&self.start(&space, &name, task)?),
            Request::Operation { space, id } => encode(&self.operations.find(&space, &id)),
            Request::Backups { space, name, from } => {
                let markers = self
                    .markers(&space, &name, from.as_deref(), usize::MAX)
                    .await?;
                encode(
                    &markers
                        .iter()
                        .map(|(_, marker)| &marker.backup)
                        .collect::<Vec<_>>(),
                )
            }
            Request::FindsBackup {
                space,
                name,
                snapshot,
            } => {
                self.password().await?;
                let newest = self
                    .markers(&space, &name, None, 1)
                    .await
                    .unwrap_or_default();
                encode(
                    &newest
                        .iter()
                        .any(|(_, marker)| marker.backup.snapshot == snapshot),
                )
            }
            Request::FetchPassword => encode(&self.password().await.map(drop)?),
            Request::Password { fingerprint } => {
                encode(&self.password_files.find(&fingerprint).await?)
            }
            Request::FetchImage { volume, operation } => {
                encode(&self.fetch_image(&volume, &operation).await?)
            }
            Request::Import { label, operation } => encode(&self.import(&label, operation).await?),
            Request::Read { disk, offset } => self.transfers.read_chunk(&disk, offset).await?,
            Request::Reconcile => encode(&self.reconcile().await?),
        })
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
