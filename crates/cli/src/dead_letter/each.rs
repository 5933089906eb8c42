//! Redrives or purges dead letters, several at once. It stops when all are done, one fails, or the user presses Ctrl-C.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use protocol::Space;
use reqwest::{Method, StatusCode};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use super::{ChosenArgs, PAGE_LEN, pages, require_space};
use crate::api::{Api, Call};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

pub(super) const EXIT_CODES: &str = "\
A progress bar appears for more than 500 dead letters, if standard error is a terminal. Ctrl-C stops the command after the requests in \
flight. The command always prints how many dead letters it has processed.

Exit codes:
  0 success, 1 refused, 64 invalid usage, 69 no response, 77 not authorised, 130 stopped by Ctrl-C";

/// Requests in flight. Each waits for the node's disk, etcd or NATS, which handle several requests together.
const AT_ONCE: usize = 8;

/// How long to wait for the requests in flight after Ctrl-C or a failure.
const STOP_TIME: Duration = Duration::from_secs(5);

/// The operation on each dead letter.
#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Redrive,
    Purge,
}

/// The progress of the operation.
#[derive(Default)]
pub(super) struct Tally {
    done: usize,
    /// Dead letters that expired, or that somebody else redrove or purged, after they were listed.
    gone: usize,
    /// Requests without a response at the end.
    open: usize,
    /// The first failure, after which no request is sent.
    failure: Option<Failure>,
    is_stopped: bool,
}

/// Redrives or purges the dead letters that the arguments name.
///
/// # Errors
/// When a request failed, or the user stopped the command. The number of processed dead letters is printed in any case.
pub(super) async fn run(
    options: &Options,
    what: Action,
    args: &ChosenArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let ids = chosen(&api, args, args.spaces.only(options)?).await?;
    let bar = bar(what, ids.len(), console.is_watched);
    // Installed before the first request: an earlier Ctrl-C would end the process without a message.
    let interrupts = signal(SignalKind::interrupt());
    let stop = async {
        match interrupts {
            Ok(mut interrupts) => drop(interrupts.recv().await),
            // Without a handler, Ctrl-C ends the process as usual.
            Err(_) => std::future::pending().await,
        }
    };
    let tally = process_all(&api, what, &ids, args.all, &bar, stop).await;
    bar.finish_and_clear();
    print_summary(what, ids.len(), tally, console)
}

/// The given IDs, or those of the node's dead letters in the space. They are listed before the first redrive, because a redriven one may fail again.
async fn chosen(
    api: &Api,
    args: &ChosenArgs,
    space: Option<&Space>,
) -> Result<Vec<String>, Failure> {
    if !args.all {
        for id in &args.ids {
            require_space(api, id, space).await?;
        }
        return Ok(args.ids.clone());
    }
    let mut ids = Vec::new();
    pages(api, space, |page| {
        ids.extend(page.into_iter().map(|letter| letter.id));
    })
    .await?;
    Ok(ids)
}

/// Sends a request for each ID, in order, until `stop` resolves.
pub(super) async fn process_all(
    api: &Api,
    what: Action,
    ids: &[String],
    may_be_gone: bool,
    bar: &ProgressBar,
    stop: impl Future<Output = ()>,
) -> Tally {
    let mut tally = Tally::default();
    let mut stop = pin!(stop);
    let mut over = None;
    let mut waiting = ids.iter();
    let mut asked = FuturesOrdered::new();
    loop {
        while asked.len() < AT_ONCE && over.is_none() {
            let Some(id) = waiting.next() else { break };
            asked.push_back(what.call(api, id, may_be_gone));
        }
        if asked.is_empty() {
            return tally;
        }
        tokio::select! {
            biased;
            Some(ended) = asked.next() => {
                bar.inc(1);
                match ended {
                    Ok(true) => tally.done += 1,
                    Ok(false) => tally.gone += 1,
                    Err(failure) => {
                        tally.failure.get_or_insert(failure);
                        over.get_or_insert_with(|| Instant::now() + STOP_TIME);
                    }
                }
            }
            () = &mut stop, if !tally.is_stopped => {
                tally.is_stopped = true;
                over.get_or_insert_with(|| Instant::now() + STOP_TIME);
            }
            () = sleep_until(over.unwrap_or_else(Instant::now)), if over.is_some() => {
                tally.open = asked.len();
                return tally;
            }
        }
    }
}

/// Prints the number of processed dead letters, and returns why some are left.
pub(super) fn print_summary(
    what: Action,
    count: usize,
    tally: Tally,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let (done, name) = (tally.done, what.name());
    console.text(&format!("{name}: {done}"))?;
    if tally.gone > 0 {
        writeln!(console.err, "no longer there: {}", tally.gone)?;
    }
    let failure = match (tally.failure, tally.is_stopped) {
        (Some(failure), _) => failure,
        (None, true) if done + tally.gone < count => {
            let message = format!("stopped by Ctrl-C: {name} {done} of {count}");
            Failure::new(Exit::Interrupted, message)
        }
        _ => return Ok(()),
    };
    let failure = match tally.open {
        0 => failure,
        open => failure.hint(format!(
            "{open} more requests got no response: these dead letters may be {name} as well"
        )),
    };
    Err(match count {
        1 => failure,
        _ => failure.hint("the others remain dead letters"),
    })
}

impl Action {
    fn name(self) -> &'static str {
        match self {
            Self::Redrive => "redriven",
            Self::Purge => "purged",
        }
    }

    /// Sends the request for one ID. Returns false if the dead letter no longer exists and `may_be_gone` is set.
    async fn call(self, api: &Api, id: &str, may_be_gone: bool) -> Result<bool, Failure> {
        let path = ["v1", "dead-letters", id, "redrive"];
        let call = match self {
            Self::Redrive => Call::new(Method::POST, &path, None),
            Self::Purge => Call::new(Method::DELETE, &path[..3], None),
        };
        let answer = api.call(call).await?;
        if may_be_gone && answer.status == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        answer.accept()?;
        Ok(true)
    }
}

/// A progress bar for more than one page, if standard error is a terminal.
fn bar(what: Action, count: usize, is_watched: bool) -> ProgressBar {
    if !is_watched || count <= PAGE_LEN {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{msg}: {pos} of {len} [{bar:40}] {eta} left");
    let style = style.expect("the template has only known keys");
    ProgressBar::with_draw_target(Some(count as u64), ProgressDrawTarget::stderr())
        .with_style(style.progress_chars("=> "))
        .with_message(what.name())
}
