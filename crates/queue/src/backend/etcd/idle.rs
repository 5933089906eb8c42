//! Replaces the polling of the cluster's view with a watch, while no node writes to the queue. A busy queue is polled,
//! because a watch would send every delivery to every node.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{WatchOptions, WatchStream};
use store::etcd::Member;
use tokio::time::{Instant, timeout};

use super::cluster_view::{EVERY, View};
use super::keys::Range;
use super::shared::Shared;

/// How long the queue must be unchanged before it is watched.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// The view is read at least this often, because compaction needs a recent revision.
const VIEW_AGE_MAX: Duration = Duration::from_secs(10);

/// Knows whether the last view is still current.
#[derive(Debug)]
pub(super) struct IdleWatch {
    /// The changes since a view, and the member that sends them.
    watch: Option<(Arc<Member>, WatchStream)>,
    /// [`View::written_at`] of the last view.
    written_at: i64,
    unchanged_since: Instant,
    read_at: Instant,
}

impl IdleWatch {
    pub(super) fn new() -> Self {
        Self {
            watch: None,
            written_at: 0,
            unchanged_since: Instant::now(),
            read_at: Instant::now(),
        }
    }

    /// Whether a round can use the last view.
    pub(super) fn is_view_current(&mut self, shared: &Shared) -> bool {
        // The renewals of the session leave a member that hangs, whose watch would stay silent.
        let responsive = shared.members.at(shared.members.preferred());
        self.watch
            .take_if(|(member, _)| !Arc::ptr_eq(member, &responsive));
        // After a suspension, only a new view confirms the session.
        let has_session = shared.state.lock().current().is_some();
        self.watch.is_some() && has_session && self.read_at.elapsed() < VIEW_AGE_MAX
    }

    /// Notes a view that was just read, and starts the watch if the queue is idle.
    pub(super) async fn observe(&mut self, shared: &Shared, view: &View) {
        self.read_at = Instant::now();
        if self.written_at != view.written_at() {
            self.written_at = view.written_at();
            self.unchanged_since = Instant::now();
        }
        if self.watch.is_some() || self.unchanged_since.elapsed() < IDLE_AFTER {
            return;
        }
        // This also delays the next attempt after a failure.
        self.unchanged_since = Instant::now();
        let member = shared.members.at(shared.members.preferred());
        let Range { from, end } = shared.keys.all();
        let options = WatchOptions::new()
            .with_range(end)
            .with_start_revision(view.revision + 1);
        let open = async { member.watches().await?.watch(from, Some(options)).await };
        if let Ok(Ok(stream)) = timeout(EVERY, open).await {
            self.watch = Some((member, stream));
        }
    }

    /// Resolves when the watch reports a change or fails, which ends it. Stays pending without a watch.
    ///
    /// # Cancel safety
    /// Safe: no change is lost.
    pub(super) async fn changed(&mut self) {
        let Some((_, stream)) = &mut self.watch else {
            return std::future::pending().await;
        };
        while let Ok(Some(response)) = stream.message().await
            && !response.canceled()
            && response.events().is_empty()
        {}
        self.watch = None;
    }
}
