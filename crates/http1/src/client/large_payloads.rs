//! Detects whether an instance keeps connections open after large payloads (docs/adr/0035).
//!
//! A server that did not read the payload may silently close the connection, which would fail the next request on it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Connection;

/// gunicorn discards an unread payload below this size, and closes the connection for a larger one. The response does
/// not reveal whether the payload was read.
pub(super) const LARGE_BYTES_MIN: usize = 64 * 1024;

/// One in this many connections is probed before closing. Probes are rare because they block a single-threaded server.
pub(super) const PROBE_INTERVAL: u32 = 64;
/// Longer than two periods of a throttled cgroup.
const PROBE_TIME: Duration = Duration::from_millis(250);

/// Tracks one instance's behaviour after large payloads.
#[derive(Debug, Default)]
pub(super) struct LargePayloads {
    state: Arc<Mutex<State>>,
    probes: Mutex<JoinSet<()>>,
}

#[derive(Debug, Default)]
struct State {
    /// The largest payload after which a connection stayed open.
    kept_bytes_max: usize,
    /// Whether the instance has ever silently closed such a connection.
    has_closed: bool,
    unkept_count: u32,
}

impl LargePayloads {
    /// Returns a connection that has carried a large payload if it can be reused, and otherwise closes it.
    pub(super) fn keep(&self, connection: Box<Connection>) -> Option<Box<Connection>> {
        let mut state = self.state.lock();
        if state.has_closed {
            return None;
        }
        if connection.payload_len <= state.kept_bytes_max {
            return Some(connection);
        }
        state.unkept_count = (state.unkept_count + 1) % PROBE_INTERVAL;
        if state.unkept_count == 0 {
            drop(state);
            self.probe(connection);
        }
        None
    }

    /// Notes that the instance closed a connection without notice.
    pub(super) fn note_close(&self) {
        self.state.lock().has_closed = true;
    }

    /// Closes the watched connection without a result.
    pub(super) fn cancel_probe(&self) {
        self.probes.lock().abort_all();
    }

    fn probe(&self, connection: Box<Connection>) {
        let mut probes = self.probes.lock();
        let state = Arc::clone(&self.state);
        if probes.is_empty() || probes.try_join_next().is_some() {
            probes.spawn(async move {
                sleep(PROBE_TIME).await;
                let is_open = connection.is_open(Instant::now());
                let mut state = state.lock();
                state.has_closed |= !is_open;
                state.kept_bytes_max = state.kept_bytes_max.max(connection.payload_len);
            });
        }
    }
}
