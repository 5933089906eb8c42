//! `hearth execution retry`: runs failed and expired jobs again, each as a new execution. Also ends the backoff of
//! jobs and grouped events.

use clap::Args;
use protocol::execution::{Retried, Status};
use protocol::{ExecutionId, Space, api};
use reqwest::StatusCode;

use super::each::{self, Done, Outcome, Refused, ReportLabels};
use super::events::{self, Target};
use super::filter::{FAILED, FilterArgs, print_dry_run};
use super::reference::Reference;
use crate::api::{Api, paths};
use crate::bulk;
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;

pub(super) const HELP: &str = "You can retry failed and expired executions as long as their payload is stored. Each execution is retried \
 only once, so the command is safe to rerun. A delayed job keeps its due time. \
 A job or grouped event that is waiting for its next attempt runs immediately instead, and keeps its ID and \
 its place in its group; select all of these with `--all --status queued`. For workflows, use `hearth execution resume`.";

const LABELS: ReportLabels = ReportLabels {
    done: "retried",
    skipped: ("alreadyRetried", "already retried"),
};

#[derive(Debug, Clone, Args)]
pub struct RetryArgs {
    /// IDs from `execution list` or `execution list --events`, or `FUNCTION/KEY`
    #[arg(value_name = "ID", required_unless_present_any = FilterArgs::IDS)]
    named: Vec<Target<Reference>>,

    #[command(flatten)]
    filter: FilterArgs,
}

/// Retries the executions that the arguments select.
///
/// # Errors
/// When a request failed, an execution cannot be retried, or the user stopped the command. The report is printed before.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &RetryArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut ids = Vec::new();
    let mut event_ids = Vec::new();
    for target in &args.named {
        match target {
            Target::Execution(named) => ids.push(named.resolve(api, options).await?),
            Target::Event(id) => event_ids.push(id.clone()),
        }
    }
    // IDs sort by the time of acceptance. The groups of named executions are unknown, so they count as one.
    ids.sort_unstable();
    let mut groups = ids.iter().map(|id| (*id, String::new())).collect();
    let mut already_retried = 0;
    if args.named.is_empty() {
        let wanted = args.filter.to_list().status;
        let statuses = match wanted {
            Some(_) => &[Status::Failed, Status::Expired, Status::Queued][..],
            None => &FAILED,
        };
        let mut found = args.filter.find(api, options, statuses, false).await?;
        found.retain(|job| job.status != Status::Queued || job.is_in_backoff());
        let workflows = found
            .iter()
            .filter(|execution| execution.workflow.is_some())
            .count();
        if workflows > 0 {
            writeln!(
                console.err,
                "workflows skipped: {workflows}; continue them with `hearth execution resume`"
            )?;
        }
        already_retried = found
            .iter()
            .filter(|execution| execution.retried_as.is_some())
            .count();
        found.retain(|job| job.workflow.is_none() && job.retried_as.is_none());
        let attempted = find_attempted_events(api, options, &args.filter).await?;
        if args.filter.dry_run {
            return print_dry_run(found, attempted, LABELS.done, options, console);
        }
        event_ids = attempted.into_iter().map(|event| event.id).collect();
        groups = each::groups_of(&found);
        ids = found.into_iter().map(|job| job.id).collect();
    }
    let retried_events = retry_events(api, &options.space, &event_ids, args).await?;
    let request = move |id| retry(api, &options.space, id);
    let mut report = each::send_in_order(LABELS, &ids, &groups, request, console.is_watched).await;
    report.skipped += already_retried;
    report.events = retried_events;
    if !args.named.is_empty() && !options.json {
        for Done { id, retried_as } in &report.done {
            console.text(&match retried_as {
                Some(retried_as) => format!("{id} is retried as {retried_as}"),
                None => format!("{id} skips its backoff"),
            })?;
        }
    }
    report.finish(options, console)
}

/// With `--status queued`, finds the grouped events that have made an attempt.
async fn find_attempted_events(
    api: &Api,
    options: &Options,
    filter: &FilterArgs,
) -> Result<Vec<api::GroupedEvent>, Failure> {
    let filter = filter.to_list();
    if filter.status.is_none() || !filter.may_match_events() {
        return Ok(Vec::new());
    }
    let mut found = events::find(api, options, &filter).await?;
    found.retain(|event| event.started_at_ms.is_some());
    Ok(found)
}

/// Ends the backoff of events, and returns their number. With `--all`, an event that has finished meanwhile is skipped.
async fn retry_events(
    api: &Api,
    space: &Space,
    ids: &[String],
    args: &RetryArgs,
) -> Result<usize, Failure> {
    let mut retried = 0;
    for id in ids {
        let path = paths::retry_grouped_event(space, id);
        let response = bulk::call_with_retries(api, || path.post()).await?;
        let has_changed = [StatusCode::NOT_FOUND, StatusCode::CONFLICT].contains(&response.status);
        if !(has_changed && args.named.is_empty()) {
            response.accept()?;
            retried += 1;
        }
    }
    Ok(retried)
}

async fn retry(api: &Api, space: &Space, id: ExecutionId) -> Result<Outcome, Failure> {
    let path = paths::retry_execution(space, id);
    let response = bulk::call_with_retries(api, || path.post()).await?;
    if let Some(refusal) = Outcome::refusal(id, &response) {
        return Ok(refusal);
    }
    let Retried {
        execution,
        status,
        already_retried,
    } = response.accept()?.json()?;
    if execution == id {
        return Ok(Outcome::done(id));
    }
    if status.is_some_and(|status| FAILED.contains(&status)) {
        let message =
            format!("it was retried as {execution}, which did not succeed: retry that one");
        return Ok(Outcome::Refused(Refused { id, message }));
    }
    if already_retried {
        return Ok(Outcome::Skipped);
    }
    let retried_as = Some(execution);
    Ok(Outcome::Done(Done { id, retried_as }))
}

#[cfg(test)]
mod tests;
