//! Tracks this node's operations in memory. Operations in the same space run one at a time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use protocol::api::{VolumeBackup, VolumeOperation};
use protocol::{NodeId, Space, VolumeName};
use providers::DiskArchive;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::Error;

/// The time limit of an operation. Each copy also fails when it stalls.
pub(crate) const TIME_MAX: Duration = Duration::from_hours(24);
/// How many operations of a space may run or wait.
const PENDING_MAX: usize = 4;
/// How many finished operations of a space can still be queried.
const FINISHED_MAX: usize = 32;

/// The pending and recently finished operations, oldest first.
#[derive(Default)]
pub(crate) struct Operations(Mutex<Vec<Arc<Operation>>>);

pub(crate) struct Operation {
    pub(crate) space: Space,
    pub(crate) name: VolumeName,
    state: Mutex<VolumeOperation>,
    /// Shared by the operations of a space.
    exclusive: Arc<Semaphore>,
    /// The encoded request, until the operation starts to run.
    request: Mutex<Option<Vec<u8>>>,
    /// Cancelled when a restore or move is queued behind this operation.
    awaited: CancellationToken,
}

impl Operations {
    pub(crate) fn begin(
        &self,
        node: &NodeId,
        space: &Space,
        name: &VolumeName,
    ) -> Result<Arc<Operation>, Error> {
        let mut all = self.0.lock();
        let of_space = all
            .iter()
            .filter(|operation| operation.space == *space)
            .cloned();
        let (ended, pending): (Vec<_>, Vec<_>) =
            of_space.partition(|operation| operation.state.lock().has_ended);
        if pending.len() >= PENDING_MAX {
            return Err(Error::Conflict(format!(
                "{PENDING_MAX} operations on volumes of space {space} are pending on this node: try again when one has finished"
            )));
        }
        if ended.len() >= FINISHED_MAX {
            all.retain(|operation| !Arc::ptr_eq(operation, &ended[0]));
        }
        let operation = Arc::new(Operation {
            space: space.clone(),
            name: name.clone(),
            state: Mutex::new(VolumeOperation {
                id: format!("{node}.{:016x}", rand::random::<u64>()),
                step: if pending.is_empty() {
                    "preparing"
                } else {
                    "waiting for an earlier operation"
                }
                .to_owned(),
                ..VolumeOperation::default()
            }),
            exclusive: pending.first().map_or_else(
                || Arc::new(Semaphore::new(1)),
                |operation| Arc::clone(&operation.exclusive),
            ),
            request: Mutex::default(),
            awaited: CancellationToken::new(),
        });
        all.push(Arc::clone(&operation));
        Ok(operation)
    }

    /// Finds an operation that was queued for the same request, and has not started yet.
    pub(crate) fn find_queued(
        &self,
        space: &Space,
        name: &VolumeName,
        request: &[u8],
    ) -> Option<VolumeOperation> {
        let all = self.0.lock();
        let same = all.iter().find(|operation| {
            (&operation.space, &operation.name) == (space, name)
                && operation.request.lock().as_deref() == Some(request)
        });
        same.map(|operation| operation.view())
    }

    /// Tells the space's pending operations to skip the work that can wait.
    pub(crate) fn mark_awaited(&self, space: &Space) {
        for operation in self.0.lock().iter() {
            if operation.space == *space {
                operation.awaited.cancel();
            }
        }
    }

    pub(crate) fn find(&self, space: &Space, id: &str) -> Option<VolumeOperation> {
        let all = self.0.lock();
        all.iter()
            .filter(|operation| operation.space == *space)
            .map(|operation| operation.view())
            .find(|operation| operation.id == id)
    }

    pub(crate) fn pending(&self) -> Vec<(Space, VolumeName, VolumeOperation)> {
        let all = self.0.lock();
        let pending = all
            .iter()
            .filter(|operation| !operation.state.lock().has_ended);
        pending
            .map(|operation| {
                (
                    operation.space.clone(),
                    operation.name.clone(),
                    operation.view(),
                )
            })
            .collect()
    }
}

impl Operation {
    pub(crate) fn view(&self) -> VolumeOperation {
        self.state.lock().clone()
    }

    pub(crate) fn set_request(&self, request: Vec<u8>) {
        *self.request.lock() = Some(request);
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.awaited.is_cancelled()
    }

    /// Runs `work`, but abandons it as soon as a restore or move is waiting for this operation.
    pub(crate) async fn unless_awaited<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.awaited.run_until_cancelled(work).await
    }

    /// Waits for the space's earlier operations, runs `work`, and records the result.
    pub(crate) async fn run(&self, work: impl Future<Output = Result<(), Error>> + Unpin) {
        let _permit = self.exclusive.acquire().await;
        *self.request.lock() = None;
        let outcome = timeout(TIME_MAX, work).await;
        let outcome = outcome.unwrap_or_else(|_| {
            Err(Error::Storage(
                "the operation timed out after 24 hours".to_owned(),
            ))
        });
        let mut state = self.state.lock();
        let space = &self.space;
        let volume = &self.name;
        match &outcome {
            Ok(()) => {
                tracing::info!(%space, %volume, result = state.notes.join("; "), "volume operation succeeded");
            }
            Err(error) => {
                tracing::warn!(%space, %volume, step = state.step, %error, "volume operation failed");
            }
        }
        state.error = outcome.err().map(|error| error.to_string());
        state.has_ended = true;
    }

    pub(crate) fn step(&self, step: impl Into<String>, total_bytes: u64) {
        let mut state = self.state.lock();
        state.step = step.into();
        state.done_bytes = 0;
        state.total_bytes = total_bytes;
    }

    /// Records the backup that was taken or restored. For a group, the first volume's backup is reported.
    pub(crate) fn record_backup(&self, backup: &VolumeBackup) {
        self.state
            .lock()
            .backup
            .get_or_insert_with(|| backup.clone());
    }

    pub(crate) fn note(&self, note: String) {
        self.state.lock().notes.push(note);
    }

    /// Counts the bytes of an archive as the progress of the step.
    pub(crate) fn count(self: &Arc<Self>, archive: DiskArchive) -> DiskArchive {
        let operation = Arc::clone(self);
        archive
            .inspect_ok(move |chunk| operation.state.lock().done_bytes += chunk.len() as u64)
            .boxed()
    }
}

/// The node that runs the operation with this ID.
pub(crate) fn node_of(id: &str) -> Option<NodeId> {
    id.rsplit_once('.')?.0.parse().ok()
}
