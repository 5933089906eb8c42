//! The sending side of a move that copies a disk while its function runs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use container::volume::{KEEPALIVE, Mirror, Tree, write_start};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use protocol::DiskId;
use providers::DiskArchive;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Storage;
use super::snapshot::check_room;
use super::store::{DiskState, DiskStore, ScratchDir};
use super::stream::{check_cancelled, until_cancelled, written_by};

/// The first pass sends everything. Each later one sends what changed during the previous one, and so is shorter.
const LIVE_PASSES: usize = 3;
/// The receiver gives up on a stream that is silent for minutes, but a pass or the stop of a database can take longer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// A local copy of a disk, which shows what has changed.
struct LiveCopy {
    store: DiskStore,
    tree: Tree,
    mirror: Mutex<Mirror>,
    /// The receiver's staging directory.
    staging: String,
    /// Cancelling any of these tokens aborts the copy.
    cancels: [CancellationToken; 2],
    _dir: ScratchDir,
}

/// See [`providers::Disks::copy_live`].
pub(super) async fn begin(
    storage: &impl Storage,
    state: &DiskState,
    stopped: BoxFuture<'static, io::Result<()>>,
) -> io::Result<Option<DiskArchive>> {
    let store = storage.store();
    if storage.used_bytes(state).await >= store.room_bytes()? {
        return Ok(None);
    }
    let Some((tree, released)) = storage.open(&state.volume.disk).await? else {
        return Ok(None);
    };
    let dir = store.scratch_dir()?;
    let mut start = Vec::new();
    let cancel = store.stop.child_token();
    let copy = Arc::new(LiveCopy {
        store: store.clone(),
        tree,
        mirror: Mutex::new(Mirror::followed(dir.path.clone())),
        staging: write_start(&mut start, &DiskId::random().to_string())?,
        cancels: [cancel.clone(), released.clone()],
        _dir: dir,
    });
    let last = Arc::clone(&copy);
    let live = stream::iter(0..LIVE_PASSES)
        .flat_map(move |_| kept_alive(Box::pin(Arc::clone(&copy).pass(false))));
    let cancel_on_drop = cancel.clone().drop_guard();
    let last = kept_alive(Box::pin(async move {
        stopped.await?;
        let rest = last.pass(true).await;
        cancel_on_drop.disarm();
        rest
    }));
    let archive = stream::iter([Ok(start.into())])
        .chain(live)
        .chain(last)
        .boxed();
    Ok(Some(until_cancelled(
        until_cancelled(archive, released),
        cancel,
    )))
}

impl LiveCopy {
    /// Updates the local copy, and returns the changes.
    async fn pass(self: Arc<Self>, is_last: bool) -> io::Result<DiskArchive> {
        let tasks = self.store.tasks.clone();
        let this = Arc::clone(&self);
        let update = move || {
            let check = || {
                this.cancels.iter().try_for_each(check_cancelled)?;
                check_room(&this.store)
            };
            this.mirror.lock().update(&this.tree, !is_last, &check)
        };
        tasks.spawn_blocking(update).await??;
        let changes = written_by(&tasks, move |out| {
            let mirror = self.mirror.lock();
            mirror.write_changes(out)?;
            if is_last {
                mirror.write_names(out, &self.staging)
            } else {
                Ok(())
            }
        });
        // The next pass must not start before the receiver has stored this one.
        Ok(changes.chain(stream::iter([Ok(Bytes::new())])).boxed())
    }
}

/// The stream that `part` returns, preceded by records without effect while it is pending.
fn kept_alive(part: BoxFuture<'static, io::Result<DiskArchive>>) -> DiskArchive {
    let parts = stream::unfold(Some(part), |part| async move {
        let mut part = part?;
        Some(match timeout(KEEPALIVE_INTERVAL, &mut part).await {
            Ok(Ok(archive)) => (archive, None),
            Ok(Err(error)) => (stream::iter([Err(error)]).boxed(), None),
            Err(_) => (
                stream::iter([Ok(Bytes::from_static(&KEEPALIVE)), Ok(Bytes::new())]).boxed(),
                Some(part),
            ),
        })
    });
    parts.flatten().boxed()
}
