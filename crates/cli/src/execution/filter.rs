//! The executions that `cancel`, `retry`, `delete` and `resume` select with `--all`.

use std::time::Duration;

use clap::Args;
use protocol::api::GroupedEvent;
use protocol::execution::Status;
use protocol::{Execution, FunctionId};

use super::{ListArgs, StatusFilter, WAITING, events, group, print_list, status};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::{self, Options};

/// The statuses of executions that can be retried or resumed.
pub(super) const FAILED: [Status; 2] = [Status::Failed, Status::Expired];

/// Filters that select executions in place of a command's `named` argument.
#[derive(Debug, Clone, Args)]
pub(super) struct FilterArgs {
    /// Select all eligible executions in the space
    #[arg(long, conflicts_with = "named")]
    all: bool,

    /// Filter by function (requires --all)
    #[arg(long, value_name = "ID", conflicts_with = "named")]
    function: Option<FunctionId>,

    /// Filter by group (requires --all)
    #[arg(long, value_name = "NAME", value_parser = group, conflicts_with = "named")]
    group: Option<String>,

    /// Filter by status (requires --all)
    #[arg(long, value_name = "STATUS", value_parser = status, conflicts_with = "named")]
    status: Option<StatusFilter>,

    /// Select executions accepted within this period, such as `1h` (requires --all)
    #[arg(long, value_name = "DURATION", value_parser = options::duration, conflicts_with = "named")]
    since: Option<Duration>,

    /// List the matching executions without changing them (requires --all)
    #[arg(long, conflicts_with = "named")]
    pub(super) dry_run: bool,

    /// Set by `cancel`, the only command that can act on a delayed execution.
    #[arg(skip)]
    delayed: Option<bool>,
}

impl FilterArgs {
    /// The clap IDs of the filters. Any of them makes the execution ID optional, so that [`Self::find`] can ask for
    /// `--all`.
    pub(super) const IDS: [&'static str; 6] =
        ["all", "function", "group", "status", "since", "dry_run"];

    /// Lists all matching executions, oldest first. Commands do this before their first change, because an execution may fail
    /// again and match once more. `--status` names one of `statuses`, or `waiting` if `allows_waiting` is set.
    ///
    /// # Errors
    /// When `--all` is missing, `--status` names another status, the function is unknown, or a request fails.
    pub(super) async fn find(
        &self,
        api: &Api,
        options: &Options,
        statuses: &[Status],
        allows_waiting: bool,
    ) -> Result<Vec<Execution>, Failure> {
        if !self.all {
            let message = "a filter or --dry-run needs --all: add it, or give an ID instead";
            return Err(Failure::usage(message));
        }
        let mut found = Vec::new();
        for status in self.statuses(statuses, allows_waiting)? {
            let list = ListArgs {
                status: Some(status),
                ..self.to_list()
            };
            found.extend(super::all(api, options, &list).await?);
        }
        if let Some(function) = &self.function
            && found.is_empty()
        {
            // Report a misspelled function name instead of an empty result.
            let path = paths::function(&options.space, function);
            api.request(path.get()).await?;
        }
        found.sort_by_key(|execution| execution.id);
        // An execution whose status changed meanwhile may be in two lists.
        found.dedup_by_key(|execution| execution.id);
        Ok(found)
    }

    /// The same filters, limited to the executions that are or are not delayed.
    pub(super) fn with_delayed(&self, delayed: Option<bool>) -> Self {
        Self {
            delayed,
            ..self.clone()
        }
    }

    /// The same filters for a listing without a limit.
    pub(super) fn to_list(&self) -> ListArgs {
        ListArgs {
            search: None,
            function: self.function.clone(),
            group: self.group.clone(),
            status: self.status,
            delayed: self.delayed,
            since: self.since,
            limit: usize::MAX,
            events: false,
        }
    }

    fn statuses(
        &self,
        statuses: &[Status],
        allows_waiting: bool,
    ) -> Result<Vec<StatusFilter>, Failure> {
        let Some(wanted) = self.status else {
            return Ok(statuses.iter().copied().map(StatusFilter::from).collect());
        };
        let mut names: Vec<_> = statuses.iter().copied().map(Status::as_str).collect();
        names.extend(allows_waiting.then_some(WAITING));
        let name = if wanted.is_waiting {
            WAITING
        } else {
            wanted.status.as_str()
        };
        if names.contains(&name) {
            return Ok(vec![wanted]);
        }
        let names = names.join(", ");
        let message = format!("--status is {name}, expected one of: {names}");
        Err(Failure::usage(message))
    }
}

/// Prints what `--dry-run` has selected. `done` is a word such as `cancelled`.
pub(super) fn print_dry_run(
    found: Vec<Execution>,
    found_events: Vec<GroupedEvent>,
    done: &str,
    options: &Options,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let count = events::format_counts(found.len(), found_events.len());
    // With `--json`, the output is one list.
    if !options.json {
        events::print(found_events, options, console)?;
    }
    print_list(found, options, console)?;
    Ok(writeln!(console.err, "would be {done}: {count}")?)
}
