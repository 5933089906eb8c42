//! Rules about the storage quota and archives of workflows.

use protocol::api::Severity::{Error, Warning};

use super::{Outcome, Problem};
use crate::doctor::facts::{Facts, WorkflowQuota};

/// The maximum number of spaces to report.
const LISTED_MAX: usize = 20;

pub(super) fn quota(facts: &Facts<'_>) -> Outcome {
    let WorkflowQuota { full, nearly_full } = &facts.workflow_quota;
    let spaces = full.iter().chain(nearly_full.difference(full));
    let problems = spaces.take(LISTED_MAX).map(|space| {
        let remedy = format!(
            "raise workflows.bytes_max, or stop executions of `hearth execution list --space {space} --status running`. Names and failed workflows stay for their whole retention; a lower durable.retentionDays applies to new workflows"
        );
        if full.contains(space) {
            let text = format!("no workflow can start in space {space}, which has used its share of the store");
            return Problem::new(Error, text, remedy);
        }
        let percent = WorkflowQuota::WARNING_PERCENT;
        let text = format!("the workflows of space {space} use over {percent}% of its share of the store, and new ones are refused at 100%");
        Problem::new(Warning, text, remedy)
    });
    Some(problems.collect())
}

pub(super) fn archives(facts: &Facts<'_>) -> Outcome {
    let problems = facts.lacking_archives.iter().map(|(space, id)| {
        let text = format!("workflow {id} of space {space} cannot go on, since no live node has a large checkpoint of it");
        let remedy = format!(
            "start the nodes that are down. If their disks are lost, end it with `hearth execution cancel {id} --space {space}`"
        );
        Problem::new(Error, text, remedy)
    });
    Some(problems.collect())
}
