//! Sends one request per item with bounded concurrency, stopping at the first failure or Ctrl-C.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use protocol::ErrorCode;
use support::Backoff;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use crate::api::{Api, ApiResponse, Call};
use crate::failure::Failure;

/// Maximum requests in flight. Each one waits for the node's disk, etcd or NATS, which batch concurrent requests.
const CONCURRENCY: usize = 8;

/// How long to wait for the requests in flight after Ctrl-C or a failure.
const STOP_TIME: Duration = Duration::from_secs(5);

/// Batches up to this size finish too quickly to need a progress bar.
const QUIET_COUNT_MAX: usize = 500;

/// How often a request is repeated while the store is unavailable. The pauses add up to about 4 s, which outlasts an election in
/// etcd.
const STORE_RETRIES_MAX: usize = 4;
const STORE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));

/// The outcome of a batch of requests.
pub(crate) struct BatchOutcome<T> {
    /// The results of the requests that did not fail, in the order of the items.
    pub(crate) outcomes: Vec<T>,
    /// Number of requests that never received a response.
    pub(crate) open: usize,
    /// The first failure, after which no request is sent.
    pub(crate) failure: Option<Failure>,
    pub(crate) is_stopped: bool,
}

/// Sends a request for each item until `stop` resolves. Items of the same group are sent one at a time and in order, so
/// that the node accepts them in that order.
pub(crate) async fn send_all<'a, Item, Group, T, Request>(
    items: &'a [Item],
    group_of: impl Fn(&'a Item) -> Option<Group>,
    request: impl Fn(&'a Item) -> Request,
    bar: &ProgressBar,
    stop: impl Future<Output = ()>,
) -> BatchOutcome<T>
where
    Group: Eq + Hash,
    Request: Future<Output = Result<T, Failure>>,
{
    let mut ready = BTreeSet::new();
    let mut successors = HashMap::new();
    let mut last_of_group = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        if let Some(previous) = group_of(item).and_then(|group| last_of_group.insert(group, index))
        {
            successors.insert(previous, index);
        } else {
            ready.insert(index);
        }
    }
    let mut outcomes = BTreeMap::new();
    let mut tally = BatchOutcome {
        outcomes: Vec::new(),
        open: 0,
        failure: None,
        is_stopped: false,
    };
    let mut stop = pin!(stop);
    let mut deadline = None;
    let mut in_flight = FuturesUnordered::new();
    loop {
        while in_flight.len() < CONCURRENCY && deadline.is_none() {
            let Some(index) = ready.pop_first() else {
                break;
            };
            in_flight.push(request(&items[index]).map(move |ended| (index, ended)));
        }
        if in_flight.is_empty() {
            break;
        }
        tokio::select! {
            biased;
            Some((index, ended)) = in_flight.next() => {
                bar.inc(1);
                match ended {
                    Ok(outcome) => {
                        outcomes.insert(index, outcome);
                        ready.extend(successors.remove(&index));
                    }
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
                break;
            }
        }
    }
    tally.outcomes.extend(outcomes.into_values());
    tally
}

/// Sends a request that is safe to repeat, and repeats it while the store is unavailable, so that one timeout does not stop a
/// whole batch. Returns the last response, whatever its status.
pub(crate) async fn call_with_retries<T>(
    api: &Api,
    call: impl Fn() -> Call<T>,
) -> Result<ApiResponse, Failure> {
    let mut backoff = STORE_BACKOFF;
    for _ in 0..STORE_RETRIES_MAX {
        let response = api.call(call()).await?;
        if response.code() != ErrorCode::StoreUnavailable.as_str() {
            return Ok(response);
        }
        backoff.sleep().await;
    }
    api.call(call()).await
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
    counting_bar(label, count, is_watched && count > QUIET_COUNT_MAX)
}

/// A progress bar that counts up to `count`.
pub(crate) fn counting_bar(label: &'static str, count: usize, is_visible: bool) -> ProgressBar {
    if !is_visible {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{msg}: {pos} of {len} [{bar:40}] {eta} left");
    let style = style.expect("the template has only known keys");
    ProgressBar::with_draw_target(Some(count as u64), ProgressDrawTarget::stderr())
        .with_style(style.progress_chars("=> "))
        .with_message(label)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::pending;

    use super::*;
    use crate::failure::Exit;

    /// Sends `(group, number)` items whose earlier requests take longer. Returns them in the order of their responses.
    async fn send(items: &[(Option<char>, u64)], failing: u64) -> (Vec<u64>, BatchOutcome<u64>) {
        let answered = RefCell::new(Vec::new());
        let log = &answered;
        let request = |&(_, number): &(Option<char>, u64)| async move {
            for _ in number..10 {
                tokio::task::yield_now().await;
            }
            log.borrow_mut().push(number);
            if number == failing {
                return Err(Failure::new(Exit::Failed, "rejected"));
            }
            Ok(number)
        };
        let bar = ProgressBar::hidden();
        let tally = send_all(items, |item| item.0, request, &bar, pending()).await;
        (answered.take(), tally)
    }

    #[tokio::test]
    async fn group_is_sent_in_order_while_other_items_overtake_it() {
        let items = [
            (Some('a'), 1),
            (Some('a'), 2),
            (None, 3),
            (Some('b'), 8),
            (Some('a'), 9),
        ];
        let (answered, tally) = send(&items, 0).await;
        assert_eq!(answered, [8, 3, 1, 2, 9]);
        assert_eq!(tally.outcomes, [1, 2, 3, 8, 9]);
    }

    #[tokio::test]
    async fn nothing_overtakes_a_failed_request_of_its_group() {
        let (answered, tally) = send(&[(Some('a'), 1), (Some('a'), 2), (Some('a'), 3)], 2).await;
        assert_eq!(answered, [1, 2]);
        assert!(tally.failure.is_some());
    }
}
