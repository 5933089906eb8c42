//! Rules about the storage quota and archives of workflows.

use protocol::api::Severity::{Error, Warning};

use super::{Outcome, Problem};
use crate::facts::{Facts, WorkflowQuota};

/// The maximum number of spaces to report.
const LISTED_MAX: usize = 20;

pub(super) fn quota(facts: &Facts<'_>) -> Outcome {
    let WorkflowQuota { full, nearly_full } = &facts.workflow_quota;
    let spaces = full.iter().chain(nearly_full.difference(full));
    let problems = spaces.take(LISTED_MAX).map(|space| {
        let remedy = format!(
            "raise workflows.bytes_max, or stop some of the workflows listed by `hearth execution list --space \
             {space} --status running`. Workflow names and failed workflows are kept for their full retention \
             period; lowering durable.retentionDays affects only new workflows"
        );
        if full.contains(space) {
            let text = format!("no workflow can start in space {space}, because its storage quota for workflows is full");
            return Problem::new(Error, text, remedy).in_space(space);
        }
        let percent = WorkflowQuota::WARNING_PERCENT;
        let text = format!("workflows in space {space} use over {percent}% of their storage quota; new workflows are rejected at 100%");
        Problem::new(Warning, text, remedy).in_space(space)
    });
    Some(problems.collect())
}

pub(super) fn archives(facts: &Facts<'_>) -> Outcome {
    let problems = facts.lacking_archives.iter().map(|(space, id)| {
        let text = format!("workflow {id} in space {space} cannot continue, because one of its large checkpoints is not on any running node");
        let remedy = format!(
            "start the nodes that are down. If their disks are lost, cancel the workflow with `hearth \
             execution cancel {id} --space {space}`"
        );
        let problem = Problem::new(Error, text, remedy);
        problem.in_space(space).about(format!("workflow/{id}"))
    });
    Some(problems.collect())
}
