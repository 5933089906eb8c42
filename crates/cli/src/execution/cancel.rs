//! `hearth execution cancel`: cancels waiting or running executions, and events that wait in groups.

use std::collections::HashSet;
use std::time::SystemTime;

use clap::Args;
use protocol::execution::Status;
use protocol::time::unix_ms;
use protocol::{Execution, ExecutionId, Space, api};
use reqwest::{Method, StatusCode};

use super::each::{self, Done, Outcome, ReportLabels};
use super::events::Target;
use super::filter::FilterArgs;
use super::{ListArgs, Reference, events, print_list, request_execution};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

pub(super) const HELP: &str = "You can cancel executions that are accepted, queued, running or waiting. A cancelled execution cannot be retried or resumed. \
 A running job keeps its status until its code has stopped. \
 --all also cancels the events that wait in the selected groups, and starts nothing in those groups while it works.";

const LABELS: ReportLabels = ReportLabels {
    done: "cancelled",
    skipped: ("alreadyEnded", "already ended"),
};

/// Listed in lifecycle order, so that the search still finds an execution that advances meanwhile.
const UNFINISHED: [Status; 3] = [Status::Accepted, Status::Queued, Status::Running];

#[derive(Debug, Clone, Args)]
pub struct CancelArgs {
    /// Execution ID from `invoke --async` or `execution list`, a workflow's `FUNCTION/NAME`, or an ID from
    /// `execution list --events`
    #[arg(value_name = "ID", required_unless_present_any = FilterArgs::IDS)]
    named: Option<Target<Reference>>,

    #[command(flatten)]
    filter: FilterArgs,

    /// Select only executions that are waiting for their start time, or only the others with `--delayed=false`
    /// (requires --all)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", conflicts_with_all = ["named", "events"])]
    delayed: Option<bool>,

    /// Confirm --all; without this flag, the matching executions are only counted
    #[arg(long, conflicts_with = "named")]
    yes: bool,

    /// Cancel only the events in groups (requires --all)
    #[arg(long, conflicts_with_all = ["named", "status"])]
    events: bool,
}

/// Cancels the executions and events that the arguments select.
///
/// # Errors
/// When a request failed, the named execution has ended, `--all` lacks `--yes`, or the user stopped the command.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &CancelArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    let (id, response) = match &args.named {
        None => return cancel_all(api, options, args, console).await,
        Some(Target::Execution(named)) => {
            let id = named.resolve(api, options).await?;
            writeln!(console.err, "cancelling execution {id} in space {space}")?;
            let response = request_execution(api, options, Method::DELETE, id).await?;
            (id.to_string(), response)
        }
        Some(Target::Event(id)) => {
            writeln!(console.err, "cancelling an event in space {space}")?;
            let response = api
                .request(paths::grouped_event(space, id).delete())
                .await?;
            (id.clone(), response)
        }
    };
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    // The response for an event is not an execution.
    if response
        .json::<Execution>()
        .is_ok_and(|job| job.is_cancelling())
    {
        writeln!(
            console.err,
            "the job's code is still running; `hearth execution wait {id}` waits until it has stopped"
        )?;
        return Ok(console.text(&format!("cancelling {id}"))?);
    }
    Ok(console.text(&format!("cancelled {id}"))?)
}

async fn cancel_all(
    api: &Api,
    options: &Options,
    args: &CancelArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    let filter_args = args.filter.with_delayed(args.delayed);
    let filter = filter_args.to_list();
    let statuses = if args.events { &[][..] } else { &UNFINISHED };
    let found = filter_args.find(api, options, statuses, true).await?;
    let mut waiting = Vec::new();
    if filter.may_match_events() {
        waiting = events::find(api, options, &filter).await?;
    }
    let count = found.len();
    let selected = events::format_counts(count, waiting.len());
    if args.filter.dry_run {
        // With `--json`, the output is one list.
        if args.events || !options.json {
            events::print(waiting, options, console)?;
        }
        if !args.events {
            print_list(found, options, console)?;
        }
        return Ok(writeln!(console.err, "would be cancelled: {selected}")?);
    }
    if !args.yes && count + waiting.len() > 0 {
        let message = format!(
            "nothing was cancelled: the filter selects {selected} in space {space}, whose work would be lost"
        );
        let hint = "list them with --dry-run, and confirm with --yes";
        return Err(Failure::new(Exit::Failed, message).hint(hint));
    }
    writeln!(
        console.err,
        "executions to cancel in space {space}: {count}"
    )?;
    let has_groups = !waiting.is_empty() || found.iter().any(|execution| execution.group.is_some());
    let mut in_groups = api::GroupsCancelled::default();
    if has_groups && filter.may_match_events() {
        let cancelling = cancel_groups(api, space, selection(&filter, args.events), &mut in_groups);
        if let Err(failure) = cancelling.await {
            if failure.exit == Exit::Unauthorised {
                return Err(failure);
            }
            let executions = in_groups.executions.len();
            let events = in_groups.events;
            return Err(failure.hint(format!(
                "at least {executions} executions and {events} events were cancelled: repeat the command, or the groups continue in 30 s"
            )));
        }
    }
    let done: HashSet<_> = in_groups.executions.iter().collect();
    // Newest first: otherwise each cancellation would let the next selected execution start.
    let ids = found.iter().rev().map(|execution| execution.id);
    let ids: Vec<_> = ids.filter(|id| !done.contains(id)).collect();
    let request = move |id| cancel(api, space, id);
    let mut report = each::send_all(LABELS, &ids, request, console.is_watched).await;
    let retried_as = None;
    report.done.extend(
        in_groups
            .executions
            .iter()
            .map(|&id| Done { id, retried_as }),
    );
    report.events = in_groups.events;
    report.finish(options, console)
}

fn selection(filter: &ListArgs, events_only: bool) -> api::CancelGroups {
    let since = |period| SystemTime::now().checked_sub(period).map_or(0, unix_ms);
    api::CancelGroups {
        function: filter.function.clone(),
        group: filter.group.clone(),
        since_ms: filter.since.map(since),
        until_ms: None,
        events_only,
        keep_running: filter.status.is_some(),
        after: None,
    }
}

/// Has the node cancel the work in groups, which keeps their next members from starting. Adds the results to `total`.
async fn cancel_groups(
    api: &Api,
    space: &Space,
    mut request: api::CancelGroups,
    total: &mut api::GroupsCancelled,
) -> Result<(), Failure> {
    loop {
        let call = paths::cancel_groups(space).post().json(&request);
        let part = api.fetch(call).await?;
        total.executions.extend(part.executions);
        total.events += part.events;
        if part.next.is_none() {
            return Ok(());
        }
        request.after = part.next;
    }
}

async fn cancel(api: &Api, space: &Space, id: ExecutionId) -> Result<Outcome, Failure> {
    let response = api.call(paths::execution(space, id).delete()).await?;
    if matches!(
        response.status,
        StatusCode::NOT_FOUND | StatusCode::CONFLICT
    ) {
        return Ok(Outcome::Skipped);
    }
    response.accept()?;
    Ok(Outcome::done(id))
}
