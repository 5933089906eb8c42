//! `hearth execution resume`: continues workflows at the operation that failed.

use clap::Args;
use protocol::execution::Status;
use protocol::workflow::Resume;
use protocol::{Execution, ExecutionId};
use reqwest::{Method, StatusCode};

use super::each::{self, Outcome, ReportLabels};
use super::filter::{FAILED, FilterArgs, print_dry_run};
use super::{Reference, accept, request_execution};
use crate::api::{Api, ApiResponse, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::function::invoke::space_option;
use crate::options::Options;

pub(super) const HELP: &str = "You can resume workflows that failed or timed out. With --latest, you can also select `--status waiting`. \
 Completed steps do not run again. The command returns without waiting for the workflow to finish. For jobs, \
 use `hearth execution retry`.";

const LABELS: ReportLabels = ReportLabels {
    done: "resumed",
    skipped: ("alreadyResumed", "already resumed"),
};

#[derive(Debug, Clone, Args)]
pub struct ResumeArgs {
    /// Workflow ID from `invoke --async` or `execution list`, or its `FUNCTION/NAME`
    #[arg(value_name = "ID", required_unless_present_any = FilterArgs::IDS)]
    named: Option<Reference>,

    /// Switch the workflow to the currently deployed code, if its history is compatible
    #[arg(long)]
    latest: bool,

    /// Resume even if steps ran after the failure, or an at-most-once step has no known outcome
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    filter: FilterArgs,
}

/// Resumes the workflows that the arguments select.
///
/// # Errors
/// When a request failed, a workflow cannot be resumed, or the user stopped the command.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &ResumeArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if let Some(named) = &args.named {
        let id = named.resolve(api, options).await?;
        let response = accept(send(api, options, args, id).await?)?;
        if options.json {
            return Ok(console.json(&response.text())?);
        }
        if response.status == StatusCode::ACCEPTED {
            let space = space_option(options);
            return Ok(console.text(&format!(
                "{id} waits for the check of the live code; follow it with `hearth execution show {id}{space}`"
            ))?);
        }
        return Ok(console.text(&format!("resumed {id}"))?);
    }
    let mut found = args.filter.find(api, options, &FAILED, args.latest).await?;
    let is_job =
        |execution: &&Execution| execution.workflow.is_none() && execution.retried_as.is_none();
    let jobs = found.iter().filter(is_job).count();
    if jobs > 0 {
        writeln!(
            console.err,
            "jobs skipped: {jobs}; run them again with `hearth execution retry`"
        )?;
    }
    found.retain(|execution| execution.workflow.is_some());
    if args.filter.dry_run {
        return print_dry_run(found, Vec::new(), LABELS.done, options, console);
    }
    let had_failed = found.iter().all(|execution| execution.status.is_end());
    let groups = each::groups_of(&found);
    let ids: Vec<_> = found.into_iter().map(|execution| execution.id).collect();
    let request = move |id| resume(api, options, args, id, had_failed);
    let report = each::send_in_order(LABELS, &ids, &groups, request, console.is_watched).await;
    report.finish(options, console)
}

/// Returns the hint for resuming a failed workflow, or `None` for any other execution.
pub(super) fn hint(execution: &Execution, options: &Options) -> Option<String> {
    let id = execution.id;
    let space = space_option(options);
    let is_settled = execution
        .workflow
        .as_ref()
        .is_some_and(|workflow| !workflow.is_moving);
    (is_settled && FAILED.contains(&execution.status)).then(|| {
        format!(
            "continue it with `hearth execution resume {id}{space}`; add --latest once a fix is deployed"
        )
    })
}

async fn resume(
    api: &Api,
    options: &Options,
    args: &ResumeArgs,
    id: ExecutionId,
    had_failed: bool,
) -> Result<Outcome, Failure> {
    let response = send(api, options, args, id).await?;
    if response.status == StatusCode::ACCEPTED {
        return Ok(Outcome::Pending(id));
    }
    // Resuming a parent workflow also resumes its children, and both may be selected.
    if had_failed && response.status == StatusCode::CONFLICT && is_resumed(api, options, id).await {
        return Ok(Outcome::Skipped);
    }
    if let Some(refusal) = Outcome::refusal(id, &response) {
        return Ok(refusal);
    }
    response.accept()?;
    Ok(Outcome::done(id))
}

async fn is_resumed(api: &Api, options: &Options, id: ExecutionId) -> bool {
    let response = request_execution(api, options, Method::GET, id).await;
    let execution = response.and_then(|response| response.json::<Execution>());
    execution.is_ok_and(|execution| matches!(execution.status, Status::Running | Status::Succeeded))
}

async fn send(
    api: &Api,
    options: &Options,
    args: &ResumeArgs,
    id: ExecutionId,
) -> Result<ApiResponse, Failure> {
    let path = paths::resume_execution(&options.space, id);
    let force = args.force;
    let latest = args.latest;
    api.call(path.post().json(&Resume { force, latest })).await
}
