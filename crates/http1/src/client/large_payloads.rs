//! Finds out whether an instance keeps its connections after large payloads (docs/adr/0089).
//!
//! A server that has not read one may close the connection without notice, and the next request on it would fail.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Connection;

/// gunicorn skips the unread rest of a smaller payload, and otherwise closes. No answer shows whether it was read.
pub(super) const LARGE_BYTES_MIN: usize = 64 * 1024;

/// One of this many connections is watched before it is closed. A server with one thread accepts no other meanwhile.
pub(super) const PROBE_INTERVAL: u32 = 64;
/// Longer than two periods of a throttled cgroup.
const PROBE_TIME: Duration = Duration::from_millis(250);

/// What is known of one instance.
#[derive(Debug, Default)]
pub(super) struct LargePayloads {
    state: Arc<Mutex<State>>,
    probes: Mutex<JoinSet<()>>,
}

#[derive(Debug, Default)]
struct State {
    /// The largest payload after which a connection stayed open.
    kept_bytes_max: usize,
    /// Whether it ever closed one without notice.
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
