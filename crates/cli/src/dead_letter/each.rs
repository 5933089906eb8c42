//! Redrives or purges dead letters, several at once. It stops when all are done, one fails, or the user presses Ctrl-C.

use std::collections::BTreeSet;

use indicatif::ProgressBar;
use protocol::{FunctionId, Space};
use reqwest::StatusCode;

use super::{SelectionArgs, is_forbidden, pages, require_space};
use crate::api::{Api, paths};
use crate::bulk::{self, BatchOutcome};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

pub(super) const EXIT_CODES: &str = "\
A progress bar appears for more than 500 dead letters, if standard error is a terminal. Ctrl-C stops the command after the requests in \
flight. The command always prints how many dead letters it has processed.

Exit codes:
  0 success, 1 rejected, 64 invalid usage, 69 no response, 77 not authorised, 130 stopped by Ctrl-C";

/// The operation on each dead letter.
#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Redrive,
    Purge,
}

/// A selected dead letter.
#[derive(Debug, Clone)]
pub(super) struct Selected {
    pub(super) id: String,
    pub(super) group: Group,
}

/// What is known about the group of a dead letter. Those of one group are redriven one at a time.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Group {
    None,
    Named(Space, FunctionId, String),
    /// The user named the dead letter, so it may share a group with any other.
    Unknown,
}

/// Redrives or purges the dead letters that the arguments name.
///
/// # Errors
/// When a request failed, or the user stopped the command. The number of processed dead letters is printed in any case.
pub(super) async fn run(
    options: &Options,
    action: Action,
    args: &SelectionArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let (ids, spaces) = select_ids(&api, action, args, args.spaces.only(options)?).await?;
    if let Some(space) = options.explicit_space().filter(|_| ids.is_empty()) {
        crate::space::require_existing(options, space).await?;
    }
    for space in &spaces {
        action.announce(space.as_str(), console)?;
    }
    let bar = bulk::progress_bar(action.name(), ids.len(), console.is_watched);
    let tally = process_all(&api, action, &ids, args.all, &bar, bulk::ctrl_c()).await;
    bar.finish_and_clear();
    if let Some(failure) = &tally.failure
        && is_forbidden(failure)
        && tally.outcomes.is_empty()
    {
        // The caller retries as a member, and prints the summary then.
        return Err(failure.clone());
    }
    print_summary(action, ids.len(), tally, console)
}

/// Returns the selection in order of acceptance and, where known, its spaces. The list is complete before the first redrive, because a
/// redriven delivery may fail and be listed again.
async fn select_ids(
    api: &Api,
    action: Action,
    args: &SelectionArgs,
    space: Option<&Space>,
) -> Result<(Vec<Selected>, BTreeSet<Space>), Failure> {
    if !args.all {
        for id in &args.ids {
            require_space(api, id, space).await?;
        }
        let spaces = match (action, space) {
            (Action::Purge, None) => spaces_of(api, &args.ids).await,
            _ => space.into_iter().cloned().collect(),
        };
        let named = args.ids.iter().map(|id| Selected {
            id: id.clone(),
            group: Group::Unknown,
        });
        return Ok((named.collect(), spaces));
    }
    let mut letters = Vec::new();
    let mut spaces = BTreeSet::new();
    pages(api, space, |page| {
        spaces.extend(page.iter().map(|letter| letter.space.clone()));
        letters.extend(page.into_iter().map(|letter| {
            let group = match letter.group {
                Some(name) => Group::Named(letter.space, letter.function_id, name),
                None => Group::None,
            };
            (
                letter.accepted_at_ms,
                Selected {
                    id: letter.id,
                    group,
                },
            )
        }));
    })
    .await?;
    letters.sort_by_key(|(accepted_at_ms, _)| *accepted_at_ms);
    let selected = letters.into_iter().map(|(_, selected)| selected);
    Ok((selected.collect(), spaces))
}

/// Looks up the spaces of dead letters. It ignores errors, because the purge that follows reports them.
async fn spaces_of(api: &Api, ids: &[String]) -> BTreeSet<Space> {
    let mut spaces = BTreeSet::new();
    for id in ids {
        match api.fetch(paths::dead_letter(id).get()).await {
            Ok(letter) => {
                spaces.insert(letter.space);
            }
            Err(failure) if matches!(failure.exit, Exit::Unauthorised | Exit::Unreachable) => break,
            Err(_) => {}
        }
    }
    spaces
}

/// Sends a request for each dead letter until `stop` resolves. An outcome is false for a dead letter that expired, or that
/// somebody else redrove or purged, after it was listed.
pub(super) async fn process_all(
    api: &Api,
    action: Action,
    letters: &[Selected],
    may_be_gone: bool,
    bar: &ProgressBar,
    stop: impl Future<Output = ()>,
) -> BatchOutcome<bool> {
    let is_ordered = matches!(action, Action::Redrive);
    bulk::send_all(
        letters,
        |letter| (is_ordered && letter.group != Group::None).then_some(&letter.group),
        move |letter| action.call(api, &letter.id, may_be_gone),
        bar,
        stop,
    )
    .await
}

/// Prints how many dead letters were processed, and returns an error if the run stopped early.
pub(super) fn print_summary(
    action: Action,
    count: usize,
    tally: BatchOutcome<bool>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let done = tally.outcomes.iter().filter(|is_done| **is_done).count();
    let gone = tally.outcomes.len() - done;
    let name = action.name();
    console.text(&format!("{name}: {done}"))?;
    if gone > 0 {
        writeln!(console.err, "no longer there: {gone}")?;
    }
    let failure = match (tally.failure, tally.is_stopped) {
        (Some(failure), _) => failure,
        (None, true) if done + gone < count => {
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
        _ => failure.hint("the remaining dead letters were not changed"),
    })
}

impl Action {
    /// Prints the name of a space before purging its dead letters.
    pub(super) fn announce(self, space: &str, console: &mut Console<'_>) -> std::io::Result<()> {
        match self {
            Self::Redrive => Ok(()),
            Self::Purge => writeln!(console.err, "purging dead letters in space {space}"),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Redrive => "redriven",
            Self::Purge => "purged",
        }
    }

    /// Sends the request for one ID. Returns false if the dead letter no longer exists and `may_be_gone` is set.
    async fn call(self, api: &Api, id: &str, may_be_gone: bool) -> Result<bool, Failure> {
        let call = || match self {
            Self::Redrive => paths::redrive_dead_letter(id).post(),
            Self::Purge => paths::delete_dead_letter(id).delete(),
        };
        // A request that timed out may have succeeded, and its repetition would then report a missing dead letter.
        let response = if may_be_gone {
            bulk::call_with_retries(api, call).await?
        } else {
            api.call(call()).await?
        };
        if may_be_gone && response.status == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        response.accept()?;
        Ok(true)
    }
}
