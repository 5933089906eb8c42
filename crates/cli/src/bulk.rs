//! Sends one request per ID with bounded concurrency, stopping at the first failure or Ctrl-C.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use crate::failure::Failure;

/// Maximum requests in flight. Each one waits for the node's disk, etcd or NATS, which batch concurrent requests.
const CONCURRENCY: usize = 8;

/// How long to wait for the requests in flight after Ctrl-C or a failure.
const STOP_TIME: Duration = Duration::from_secs(5);

/// Batches up to this size finish too quickly to need a progress bar.
const QUIET_COUNT_MAX: usize = 500;

/// The outcome of a batch of requests.
pub(crate) struct BatchOutcome<T> {
    /// The results of the requests that did not fail, in the order of the IDs.
    pub(crate) outcomes: Vec<T>,
    /// Number of requests that never received a response.
    pub(crate) open: usize,
    /// The first failure, after which no request is sent.
    pub(crate) failure: Option<Failure>,
    pub(crate) is_stopped: bool,
}

/// Sends a request for each ID, in order, until `stop` resolves.
pub(crate) async fn send_all<'a, Id, T, Request>(
    ids: &'a [Id],
    request: impl Fn(&'a Id) -> Request,
    bar: &ProgressBar,
    stop: impl Future<Output = ()>,
) -> BatchOutcome<T>
where
    Request: Future<Output = Result<T, Failure>>,
{
    let mut tally = BatchOutcome {
        outcomes: Vec::new(),
        open: 0,
        failure: None,
        is_stopped: false,
    };
    let mut stop = pin!(stop);
    let mut deadline = None;
    let mut waiting = ids.iter();
    let mut in_flight = FuturesOrdered::new();
    loop {
        while in_flight.len() < CONCURRENCY && deadline.is_none() {
            let Some(id) = waiting.next() else { break };
            in_flight.push_back(request(id));
        }
        if in_flight.is_empty() {
            return tally;
        }
        tokio::select! {
            biased;
            Some(ended) = in_flight.next() => {
                bar.inc(1);
                match ended {
                    Ok(outcome) => tally.outcomes.push(outcome),
                    Err(failure) => {
                        tally.failure.get_or_insert(failure);
                        deadline.get_or_insert_with(|| Instant::now() + STOP_TIME);
                    }
                }
            }
            () = &mut stop, if !tally.is_stopped => {
                tally.is_stopped = true;
                deadline.get_or_insert_with(|| Instant::now() + STOP_TIME);
            }
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                tally.open = in_flight.len();
                return tally;
            }
        }
    }
}

/// Resolves on Ctrl-C. The handler is installed by this call; before it, Ctrl-C silently kills the process.
pub(crate) fn ctrl_c() -> impl Future<Output = ()> {
    let interrupts = signal(SignalKind::interrupt());
    async move {
        match interrupts {
            Ok(mut interrupts) => drop(interrupts.recv().await),
            // Without a handler, Ctrl-C ends the process as usual.
            Err(_) => std::future::pending().await,
        }
    }
}

/// A progress bar for many requests, if standard error is a terminal.
pub(crate) fn progress_bar(label: &'static str, count: usize, is_watched: bool) -> ProgressBar {
    if !is_watched || count <= QUIET_COUNT_MAX {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{msg}: {pos} of {len} [{bar:40}] {eta} left");
    let style = style.expect("the template has only known keys");
    ProgressBar::with_draw_target(Some(count as u64), ProgressDrawTarget::stderr())
        .with_style(style.progress_chars("=> "))
        .with_message(label)
}
