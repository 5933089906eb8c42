//! `hearth execution retry`: runs failed and expired jobs again, each as a new execution, and jobs in backoff now.

use clap::Args;
use protocol::execution::Status;
use protocol::{ExecutionId, Space, api};

use super::each::{self, Done, Outcome, Refused, ReportLabels};
use super::filter::{FAILED, FilterArgs, print_dry_run};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;

pub(super) const HELP: &str = "You can retry failed and expired executions as long as their payload is stored. Each execution is retried \
 only once, so the command is safe to rerun. An execution that cannot be retried fails the command only if you \
 passed its ID. A job that is waiting for its next attempt runs immediately instead, and keeps its ID and its place in \
 its group; select all such jobs with `--all --status queued`. For workflows, use `hearth execution resume`.";

const LABELS: ReportLabels = ReportLabels {
    done: "retried",
    skipped: ("alreadyRetried", "already retried"),
};

#[derive(Debug, Clone, Args)]
pub struct RetryArgs {
    /// IDs of the executions, as shown by `list`
    #[arg(value_name = "ID", required_unless_present_any = FilterArgs::IDS)]
    named: Vec<ExecutionId>,

    #[command(flatten)]
    filter: FilterArgs,
}

/// Retries the executions that the arguments select.
///
/// # Errors
/// When a request failed, a named execution cannot be retried, or the user stopped the command. The report is printed before.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &RetryArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut ids = args.named.clone();
    // IDs sort by the time of acceptance. The groups of named executions are unknown, so they count as one.
    ids.sort_unstable();
    let mut groups = ids.iter().map(|id| (*id, String::new())).collect();
    let mut already_retried = 0;
    if ids.is_empty() {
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
        if args.filter.dry_run {
            return print_dry_run(found, LABELS.done, options, console);
        }
        groups = each::groups_of(&found);
        ids = found.into_iter().map(|job| job.id).collect();
    }
    let request = move |id| retry(api, &options.space, id);
    let mut report = each::send_in_order(LABELS, &ids, &groups, request, console.is_watched).await;
    report.skipped = already_retried;
    report.fails_on_refusal = !args.named.is_empty();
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

async fn retry(api: &Api, space: &Space, id: ExecutionId) -> Result<Outcome, Failure> {
    let response = api.call(paths::retry_execution(space, id).post()).await?;
    if let Some(refusal) = Outcome::refusal(id, &response) {
        return Ok(refusal);
    }
    let api::Accepted { execution, status } = response.accept()?.json()?;
    if execution == id {
        return Ok(Outcome::done(id));
    }
    if status.is_some_and(|status| FAILED.contains(&status)) {
        let message =
            format!("it was retried as {execution}, which did not succeed: retry that one");
        return Ok(Outcome::Refused(Refused { id, message }));
    }
    let retried_as = Some(execution);
    Ok(Outcome::Done(Done { id, retried_as }))
}

#[cfg(test)]
mod tests;
