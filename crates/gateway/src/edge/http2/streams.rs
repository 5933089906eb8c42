//! Tracks a connection's open streams, idle time and resets.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hyper::rt;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::pace::{READ_PROGRESS, ReadProgress};
use crate::open_files::Idle;

/// By how much a client's reset requests may outnumber those that received a response. Each reset costs a started and
/// cancelled call. Beyond this, the node sends GOAWAY but lets running requests finish, since they may belong to a
/// proxy's other clients.
const RESETS_BEFORE_GOAWAY: usize = 100;

/// The excess of resets at which a client that ignores GOAWAY is disconnected.
pub(super) const RESETS_MAX: usize = 500;

#[derive(Debug)]
pub(super) struct Streams {
    /// How long the connection may wait for the first request, and for each further one.
    first_timeout: Duration,
    idle_timeout: Duration,
    state: Mutex<State>,
    resets_often: CancellationToken,
    flooded: CancellationToken,
}

#[derive(Debug)]
struct State {
    open: usize,
    answered: usize,
    reset: usize,
    /// When the last stream closed, or the connection opened.
    changed_at: Instant,
}

/// Runs the streams of a connection, each in a task of its own.
#[derive(Debug, Clone)]
pub(super) struct Executor {
    streams: Arc<Streams>,
    tasks: TaskTracker,
    write_timeout: Duration,
}

/// Counts a stream as open until dropped.
struct OpenStream {
    streams: Arc<Streams>,
    pace: ReadProgress,
}

impl Streams {
    pub(super) fn new(first_timeout: Duration, idle_timeout: Duration) -> Self {
        Self {
            first_timeout,
            idle_timeout: idle_timeout.max(first_timeout),
            state: Mutex::new(State {
                open: 0,
                answered: 0,
                reset: 0,
                changed_at: Instant::now(),
            }),
            resets_often: CancellationToken::new(),
            flooded: CancellationToken::new(),
        }
    }

    /// Whether several streams are open.
    pub(super) fn are_concurrent(&self) -> bool {
        self.state.lock().open > 1
    }

    /// Waits until the connection's idle timeout expires.
    pub(super) async fn idle_too_long(&self) {
        loop {
            let due = match self.idle_since() {
                Some((since, true)) => since + self.idle_timeout,
                Some((since, false)) => since + self.first_timeout,
                None => Instant::now() + self.first_timeout,
            };
            sleep_until(due).await;
            let timeout = |had_request| {
                if had_request {
                    self.idle_timeout
                } else {
                    self.first_timeout
                }
            };
            let idle = self.idle_since();
            if idle.is_some_and(|(since, had_request)| since.elapsed() >= timeout(had_request)) {
                return;
            }
        }
    }

    /// Waits until no stream has been open for `timeout`, counted from now at the earliest. After a stream closes,
    /// hyper may still buffer the end of its response, so the client is given `write_timeout` to read it.
    pub(super) async fn empty_for(&self, timeout: Duration, write_timeout: Duration) {
        let started_at = Instant::now();
        loop {
            let idle = self.idle_since();
            sleep_until(match idle {
                Some((since, true)) => (started_at.max(since) + timeout).max(since + write_timeout),
                Some((since, false)) => started_at.max(since) + timeout,
                None => Instant::now() + timeout,
            })
            .await;
            if idle.is_some() && self.idle_since() == idle {
                return;
            }
        }
    }

    /// Waits until resets exceed [`RESETS_BEFORE_GOAWAY`].
    pub(super) async fn resets_often(&self) {
        self.resets_often.cancelled().await;
    }

    /// Waits until resets exceed [`RESETS_MAX`].
    pub(super) async fn flooded(&self) {
        self.flooded.cancelled().await;
    }
}

impl Idle for Streams {
    fn idle_since(&self) -> Option<(Instant, bool)> {
        let state = self.state.lock();
        let had_request = state.answered + state.reset > 0;
        (state.open == 0).then_some((state.changed_at, had_request))
    }

    fn requests(&self) -> usize {
        self.state.lock().open
    }
}

impl Executor {
    pub(super) fn new(streams: &Arc<Streams>, tasks: TaskTracker, write_timeout: Duration) -> Self {
        Self {
            streams: Arc::clone(streams),
            tasks,
            write_timeout,
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> rt::Executor<F> for Executor {
    fn execute(&self, stream: F) {
        self.streams.state.lock().open += 1;
        let open = OpenStream {
            streams: Arc::clone(&self.streams),
            pace: ReadProgress::default(),
        };
        let write_timeout = self.write_timeout;
        self.tasks.spawn(async move {
            let pace = open.pace.clone();
            tokio::select! {
                biased;
                () = READ_PROGRESS.scope(pace.clone(), stream) => {}
                // Dropping the stream resets it; others go on.
                () = pace.stalled(write_timeout) => {
                    tracing::debug!(?write_timeout, "client stopped reading its answer (limits.write_timeout)");
                }
            }
        });
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut state = self.streams.state.lock();
        state.open -= 1;
        state.changed_at = Instant::now();
        if self.pace.is_answered() {
            state.answered += 1;
        } else {
            state.reset += 1;
        }
        if state.reset > RESETS_BEFORE_GOAWAY + state.answered {
            self.streams.resets_often.cancel();
        }
        if state.reset > RESETS_MAX + state.answered {
            self.streams.flooded.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(streams: &Arc<Streams>) -> OpenStream {
        streams.state.lock().open += 1;
        OpenStream {
            streams: Arc::clone(streams),
            pace: ReadProgress::default(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_idle_only_without_streams() {
        let first = Duration::from_secs(10);
        let idle = Duration::from_mins(2);
        let streams = Arc::new(Streams::new(first, idle));
        let begun = Instant::now();
        streams.idle_too_long().await;
        assert_eq!(begun.elapsed(), first, "no request came");
        let stream = open(&streams);
        let ending = async {
            tokio::time::sleep(idle * 2).await;
            drop(stream);
        };
        let begun = Instant::now();
        tokio::join!(ending, streams.idle_too_long());
        assert_eq!(begun.elapsed(), idle * 3);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_without_streams_is_kept_for_the_end_of_its_last_answer() {
        let leave = Duration::from_secs(2);
        let write = Duration::from_mins(1);
        let streams = Arc::new(Streams::new(write, write));
        let wait_until_empty = async || {
            let begun = Instant::now();
            streams.empty_for(leave, write).await;
            begun.elapsed()
        };
        assert_eq!(wait_until_empty().await, leave, "there was no request");
        drop(open(&streams));
        assert_eq!(wait_until_empty().await, write);
        assert_eq!(wait_until_empty().await, leave, "the client had its time");
    }

    #[tokio::test]
    async fn client_resetting_most_requests_is_flooding() {
        let streams = Arc::new(Streams::new(Duration::ZERO, Duration::ZERO));
        for count in 0..RESETS_MAX {
            assert_eq!(
                streams.resets_often.is_cancelled(),
                count > RESETS_BEFORE_GOAWAY
            );
            drop(open(&streams));
        }
        assert!(!streams.flooded.is_cancelled());
        drop(open(&streams));
        assert!(streams.flooded.is_cancelled());
    }
}
