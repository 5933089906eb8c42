//! Reserves file descriptors for calls, readiness checks and the node itself, by limiting client connections.
//!
//! The kernel assigns the lowest free descriptor, so an accepted connection's descriptor is a lower bound on the number
//! of open files. This covers all of the process's files, and only WebSockets need explicit counting.

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use gateway_core::client::counted_address;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::listener::Listener;

mod requests;

pub(crate) use requests::{EndlessResponses, RunningRequests};

/// The largest reserve: a call needs one or two files besides its client's, and `limits.in_flight_max` bounds the calls.
const RESERVE_MAX: usize = 16_384;

/// One in this many idle connections is closed at once, so that not every further client causes a new search.
const CLOSED_SHARE: usize = 16;

/// The minimum number of connections to close at once, since clients tend to arrive in bursts.
const CLOSED_MIN: usize = 4;

/// How long a new client waits for idle connections to close before it is rejected. Further clients wait in the
/// kernel's queue.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);

/// How long a client may be connected before its first request without counting as idle.
const FIRST_REQUEST_DELAY: Duration = Duration::from_secs(1);

/// How long a connection must be idle before a new one can replace it. Closing one in steady use would race with its
/// next request.
const REPLACED_IDLE_MIN: Duration = Duration::from_secs(1);

/// How many files the process may open, and the connections that can be closed to free some.
#[derive(Debug, Clone)]
pub(crate) struct OpenFiles {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    files_max: usize,
    /// Notified when an evicted connection has closed.
    closed: Notify,
    /// Limits the connections that are kept only to respond with 503.
    refused: Arc<Semaphore>,
    connections: Mutex<Connections>,
}

#[derive(Debug, Default)]
struct Connections {
    next_id: u64,
    open: HashMap<u64, Connection>,
    /// The number of connections that were asked to close but are still open. A connection first serves a request that
    /// was already in transit.
    closing: usize,
    last_close_at: Option<Instant>,
}

/// A connection that may be closed while it is idle.
struct Connection {
    listener: Listener,
    from: IpAddr,
    idle: Arc<dyn Idle>,
    close: CancellationToken,
    /// The number of its responses that never end by themselves.
    endless: usize,
}

/// Reports how long a connection has been idle.
pub(crate) trait Idle: Send + Sync {
    /// When the connection became idle, and whether it has served a request. `None` during a request.
    fn idle_since(&self) -> Option<(Instant, bool)>;

    /// The number of requests in progress.
    fn requests(&self) -> usize {
        usize::from(self.idle_since().is_none())
    }
}

/// The decision about a new connection.
#[derive(Debug)]
pub(crate) enum Admission {
    /// Serve the connection.
    Served(TcpStream),
    /// Serve the connection, for which idle ones were closed.
    ServedAfterEviction(TcpStream),
    /// Respond with 503.
    Refused(TcpStream, OwnedSemaphorePermit),
    /// The connection was closed without a response.
    Closed,
}

/// Registers a connection as one that may be closed, until this is dropped.
#[derive(Debug)]
pub(crate) struct Entry {
    files: OpenFiles,
    id: u64,
}

impl OpenFiles {
    /// Creates the tracker for a process that may open `files_max` files.
    pub(crate) fn new(files_max: usize) -> Self {
        let reserve = reserve(files_max, 0);
        let shared = Shared {
            files_max,
            closed: Notify::new(),
            refused: Arc::new(Semaphore::new((reserve / 16).max(1))),
            connections: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// How many files the process may open.
    pub(crate) fn files_max(&self) -> usize {
        self.shared.files_max
    }

    /// Admits or rejects an accepted connection. If descriptors are scarce, closes idle connections first.
    pub(crate) async fn admit(
        &self,
        listener: Listener,
        mut stream: TcpStream,
        websockets: usize,
    ) -> Admission {
        let descriptors_max = self.descriptors_max(listener, websockets);
        let is_over_limit = |stream: &TcpStream| {
            usize::try_from(stream.as_raw_fd()).is_ok_and(|number| number >= descriptors_max)
        };
        if !is_over_limit(&stream) {
            return Admission::Served(stream);
        }
        let deadline = Instant::now() + EVICTION_TIMEOUT;
        while self.close_idle() > 0
            && timeout_at(deadline, self.shared.closed.notified())
                .await
                .is_ok()
        {
            stream = match renumber(stream) {
                Ok(stream) => stream,
                Err(_) => return Admission::Closed,
            };
            if !is_over_limit(&stream) {
                return Admission::ServedAfterEviction(stream);
            }
        }
        match Arc::clone(&self.shared.refused).try_acquire_owned() {
            Ok(permit) => Admission::Refused(stream, permit),
            Err(_) => Admission::Closed,
        }
    }

    /// The first descriptor number that clients of a listener may not use. Readiness checks and calls by functions may use part
    /// of the reserve, since other clients may have taken all other files.
    fn descriptors_max(&self, listener: Listener, websockets: usize) -> usize {
        let files_max = self.shared.files_max;
        let reserve = reserve(files_max, websockets);
        let more = match listener {
            Listener::Functions | Listener::Events | Listener::Http | Listener::Https => 0,
            Listener::Config | Listener::Inner => reserve / 4,
        };
        files_max - reserve + more
    }

    /// Registers a connection. Cancelling `close` must close it as soon as it is idle.
    pub(crate) fn enter(
        &self,
        (listener, from): (Listener, IpAddr),
        idle: Arc<dyn Idle>,
        close: CancellationToken,
    ) -> Entry {
        let mut connections = self.shared.connections.lock();
        let id = connections.next_id;
        connections.next_id += 1;
        let from = counted_address(from);
        connections.open.insert(
            id,
            Connection {
                listener,
                from,
                idle,
                close,
                endless: 0,
            },
        );
        drop(connections);
        Entry {
            files: self.clone(),
            id,
        }
    }

    /// Closes the connections that have been idle longest. Returns how many are about to end.
    pub(crate) fn close_idle(&self) -> usize {
        let mut connections = self.shared.connections.lock();
        let now = Instant::now();
        let is_recent = |at| now.duration_since(at) < EVICTION_TIMEOUT;
        if connections.closing > 0 && connections.last_close_at.is_some_and(is_recent) {
            return connections.closing;
        }
        let idle = connections.open.iter().filter_map(|(id, connection)| {
            let (since, had_request) = connection.idle.idle_since()?;
            let is_idle = had_request || now.duration_since(since) >= FIRST_REQUEST_DELAY;
            is_idle.then_some((since, *id))
        });
        let mut idle: Vec<_> = idle.collect();
        idle.sort_unstable();
        idle.truncate((idle.len() / CLOSED_SHARE).max(CLOSED_MIN));
        for (_, id) in &idle {
            if let Some(connection) = connections.open.remove(id) {
                connection.close.cancel();
                connections.closing += 1;
            }
        }
        connections.last_close_at = Some(now);
        idle.len()
    }

    /// Closes the connection of a listener that has been idle longest, for a new client. With `from`, it must be of that address and
    /// have had a request. Returns whether there was one.
    pub(crate) fn replace_idle(&self, listener: Listener, from: Option<IpAddr>) -> bool {
        let now = Instant::now();
        let from = from.map(counted_address);
        let mut connections = self.shared.connections.lock();
        let open = connections.open.iter();
        let open = open.filter(|(_, connection)| {
            connection.listener == listener && from.is_none_or(|from| connection.from == from)
        });
        let idle = open.filter_map(|(id, connection)| {
            let (since, had_request) = connection.idle.idle_since()?;
            let is_idle = now.duration_since(since) >= REPLACED_IDLE_MIN;
            (is_idle && (had_request || from.is_none())).then_some((since, *id))
        });
        let longest = idle.min();
        let Some(connection) = longest.and_then(|(_, id)| connections.open.remove(&id)) else {
            return false;
        };
        connection.close.cancel();
        connections.closing += 1;
        true
    }
}

/// Moves a connection to the lowest descriptor number that is free now.
fn renumber(stream: TcpStream) -> io::Result<TcpStream> {
    let stream = stream.into_std()?;
    TcpStream::from_std(stream.try_clone()?)
}

/// The files reserved for other uses than clients: half of all, since each client's call may need another one.
///
/// An open WebSocket has both of its files already, so they need no reserve. A quarter stays reserved however many are open.
fn reserve(files_max: usize, websockets: usize) -> usize {
    let half = files_max.saturating_sub(2 * websockets) / 2;
    half.max(files_max / 4).min(RESERVE_MAX)
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut connections = self.files.shared.connections.lock();
        if connections.open.remove(&self.id).is_none() {
            connections.closing -= 1;
            self.files.shared.closed.notify_one();
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Since(Option<(Instant, bool)>);

    impl Idle for Since {
        fn idle_since(&self) -> Option<(Instant, bool)> {
            self.0
        }
    }

    fn enter(files: &OpenFiles, since: Option<(Instant, bool)>) -> (Entry, CancellationToken) {
        let close = CancellationToken::new();
        let client = (Listener::Config, IpAddr::from([192, 0, 2, 1]));
        (
            files.enter(client, Arc::new(Since(since)), close.clone()),
            close,
        )
    }

    #[test]
    fn file_reserve_is_kept_for_config_listener() {
        for (files_max, listener, expected) in [
            (1024, Listener::Functions, 512),
            (1024, Listener::Events, 512),
            (1024, Listener::Config, 640),
            (1024, Listener::Inner, 640),
            (1 << 20, Listener::Events, (1 << 20) - RESERVE_MAX),
        ] {
            let descriptors_max = OpenFiles::new(files_max).descriptors_max(listener, 0);
            assert_eq!(descriptors_max, expected, "{files_max} {listener:?}");
        }
    }

    #[test]
    fn open_websockets_lower_the_reserve_to_a_quarter_at_most() {
        let files = OpenFiles::new(20_000);
        for (websockets, expected) in [(1_000, 11_000), (5_000, 15_000), (7_000, 15_000)] {
            let descriptors_max = files.descriptors_max(Listener::Events, websockets);
            assert_eq!(descriptors_max, expected, "{websockets}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_client_replaces_only_idle_connection_of_its_listener_or_address() {
        let files = OpenFiles::new(256);
        let (_busy, busy) = enter(&files, None);
        let (_silent, silent) = enter(&files, Some((Instant::now(), false)));
        let (_used, used) = enter(&files, Some((Instant::now(), true)));
        assert!(!files.replace_idle(Listener::Config, None));
        tokio::time::advance(REPLACED_IDLE_MIN).await;
        let from = |last| Some(IpAddr::from([192, 0, 2, last]));
        assert!(!files.replace_idle(Listener::Events, None));
        assert!(!files.replace_idle(Listener::Config, from(2)));
        assert!(files.replace_idle(Listener::Config, from(1)) && used.is_cancelled());
        assert!(!files.replace_idle(Listener::Config, from(1)));
        assert!(files.replace_idle(Listener::Config, None) && silent.is_cancelled());
        assert!(!files.replace_idle(Listener::Config, None) && !busy.is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn longest_idle_connections_are_closed_first() {
        let files = OpenFiles::new(256);
        let start = Instant::now();
        let mut idle: Vec<_> = (1..=CLOSED_MIN as u64 + 1)
            .rev()
            .map(|seconds| enter(&files, Some((start + Duration::from_secs(seconds), true))))
            .collect();
        let (_busy, busy) = enter(&files, None);
        tokio::time::advance(Duration::from_mins(1)).await;
        let (_new, new) = enter(&files, Some((Instant::now(), false)));
        assert_eq!(files.close_idle(), CLOSED_MIN);
        let closed: Vec<_> = idle.iter().map(|(_, close)| close.is_cancelled()).collect();
        assert_eq!(closed, [false, true, true, true, true]);
        assert_eq!(files.close_idle(), CLOSED_MIN, "no more while these end");
        idle.truncate(1);
        assert_eq!(files.close_idle(), 1);
        assert!(idle[0].1.is_cancelled());
        idle.clear();
        assert_eq!(
            files.close_idle(),
            0,
            "a new connection is about to send its request"
        );
        tokio::time::advance(FIRST_REQUEST_DELAY).await;
        assert_eq!(files.close_idle(), 1);
        assert!(new.is_cancelled() && !busy.is_cancelled());
    }
}
