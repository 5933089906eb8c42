//! `hearth execution cancel`: cancels waiting or running executions.

use clap::Args;
use protocol::execution::Status;
use protocol::{ExecutionId, Space};
use reqwest::{Method, StatusCode};

use super::each::{self, Outcome, ReportLabels};
use super::filter::{FilterArgs, print_dry_run};
use super::{Reference, request_execution};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

pub(super) const HELP: &str = "You can cancel executions that are accepted, queued, running or waiting. A cancelled execution cannot be retried or resumed.";

const LABELS: ReportLabels = ReportLabels {
    done: "cancelled",
    skipped: ("alreadyEnded", "already ended"),
};

/// Listed in lifecycle order, so that the search still finds an execution that advances meanwhile.
const UNFINISHED: [Status; 3] = [Status::Accepted, Status::Queued, Status::Running];

#[derive(Debug, Clone, Args)]
pub struct CancelArgs {
    /// Execution ID from `invoke --async` or `execution list`, or a workflow's `FUNCTION/NAME`
    #[arg(value_name = "ID", required_unless_present_any = FilterArgs::IDS)]
    named: Option<Reference>,

    #[command(flatten)]
    filter: FilterArgs,

    /// Confirm --all; without this flag, the matching executions are only counted
    #[arg(long, conflicts_with = "named")]
    yes: bool,
}

impl CancelArgs {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.filter.dry_run
    }
}

/// Cancels the executions that the arguments select.
///
/// # Errors
/// When a request failed, the named execution has ended, `--all` lacks `--yes`, or the user stopped the command.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &CancelArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if let Some(named) = &args.named {
        let id = named.resolve(api, options).await?;
        writeln!(
            console.err,
            "cancelling execution {id} in space {}",
            options.space
        )?;
        let response = request_execution(api, options, Method::DELETE, id).await?;
        if options.json {
            return Ok(console.json(&response.text())?);
        }
        return Ok(console.text(&format!("cancelled {id}"))?);
    }
    let found = args.filter.find(api, options, &UNFINISHED, true).await?;
    if args.filter.dry_run {
        return print_dry_run(found, LABELS.done, options, console);
    }
    if !args.yes && !found.is_empty() {
        let count = found.len();
        let space = &options.space;
        let message = format!(
            "nothing was cancelled: the filter selects {count} in space {space}, whose work would be lost"
        );
        let hint = "list them with --dry-run, and confirm with --yes";
        return Err(Failure::new(Exit::Failed, message).hint(hint));
    }
    writeln!(
        console.err,
        "executions to cancel in space {}: {}",
        options.space,
        found.len()
    )?;
    // Newest first: otherwise each cancellation would let the next selected execution start.
    let ids: Vec<_> = found
        .into_iter()
        .rev()
        .map(|execution| execution.id)
        .collect();
    let request = move |id| cancel(api, &options.space, id);
    let report = each::send_all(LABELS, &ids, request, console.is_watched).await;
    report.finish(options, console)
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
