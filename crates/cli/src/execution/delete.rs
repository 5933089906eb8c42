//! `hearth execution delete`: deletes failed and expired jobs with their payloads.

use clap::Args;
use protocol::{ExecutionId, Space};

use super::each::{self, Outcome, ReportLabels};
use super::filter::{FAILED, FilterArgs, print_dry_run};
use super::reference::Reference;
use crate::api::{Api, paths};
use crate::confirmation;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

pub(super) const HELP: &str = "Failed and expired jobs are kept with their payloads until their retention period is over. Delete those that \
 you will not retry, to free their storage sooner. Their idempotency keys stay. Workflows cannot be deleted.";

const LABELS: ReportLabels = ReportLabels {
    done: "deleted",
    skipped: ("workflows", "workflows skipped"),
};

#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// IDs from `execution list`, or `FUNCTION/KEY`
    #[arg(value_name = "ID", required_unless_present_any = FilterArgs::IDS)]
    named: Vec<Reference>,

    #[command(flatten)]
    filter: FilterArgs,

    /// Confirm --all without a prompt
    #[arg(long, conflicts_with = "named")]
    yes: bool,
}

/// Deletes the jobs that the arguments select.
///
/// # Errors
/// When a request failed, a job cannot be deleted, `--all` was not confirmed, or the user stopped the command.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &DeleteArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    let mut ids = Vec::new();
    for named in &args.named {
        ids.push(named.resolve(api, options).await?);
    }
    let mut workflows = 0;
    if args.named.is_empty() {
        let mut found = args.filter.find(api, options, &FAILED, false).await?;
        workflows = found.extract_if(.., |job| job.workflow.is_some()).count();
        if args.filter.dry_run {
            return print_dry_run(found, Vec::new(), LABELS.done, options, console);
        }
        if !found.is_empty() {
            let count = found.len();
            let message =
                format!("failed jobs to delete in space {space}, with their payloads: {count}");
            confirmation::obtain(Failure::new(Exit::Failed, message), args.yes, console)?;
        }
        // Newest first: otherwise their payloads would move from the queue into the freed storage.
        ids = found.iter().rev().map(|job| job.id).collect();
    }
    let request = move |id| delete(api, space, id);
    let mut report = each::send_all(LABELS, &ids, request, console.is_watched).await;
    report.skipped = workflows;
    report.finish(options, console)
}

async fn delete(api: &Api, space: &Space, id: ExecutionId) -> Result<Outcome, Failure> {
    let response = api.call(paths::delete_execution(space, id).post()).await?;
    if let Some(refusal) = Outcome::refusal(id, &response) {
        return Ok(refusal);
    }
    response.accept()?;
    Ok(Outcome::done(id))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::{Server, check_ok};

    const ID: &str = "01935b9e-7c1a-7000-8000-000000000001";

    #[test]
    fn all_deletes_nothing_without_a_confirmation() {
        let failed = json!({
            "id": ID, "space": "default", "functionId": "f", "status": "failed",
            "acceptedAtMs": 0, "acceptedBy": "n1", "attemptsMade": 1, "attempts": [],
        });
        let page = json!({"executions": [failed]}).to_string();
        let server = || Server::new(&[("200 OK", &[], &page), ("204 No Content", &[], "")]);
        let unconfirmed = server();
        let outcome = unconfirmed.run("execution delete --all --status failed");
        assert_eq!((outcome.code, unconfirmed.requests().len()), (1, 1));
        assert!(outcome.err.contains("--yes"), "{outcome:?}");
        let confirmed = server();
        let outcome = confirmed.run("execution delete --all --status failed --yes");
        check_ok(&outcome, "deleted: 1\n");
        let expected = format!("POST /v1/spaces/default/executions/{ID}/delete");
        assert_eq!(confirmed.requests()[1].line, expected);
    }
}
