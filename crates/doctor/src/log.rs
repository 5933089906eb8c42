//! Logs when one of the node's resources runs low and when it recovers, for operators who watch only the log.

use std::collections::BTreeMap;

use protocol::api::{Finding, Severity};

/// The checks whose findings are logged. Other problems are logged where they happen.
const LOGGED_CHECKS: [&str; 3] = ["disk", "memory", "queue"];

/// The findings that were logged and still last, by check and subject.
#[derive(Debug, Default)]
pub(crate) struct FindingLog(BTreeMap<(String, Option<String>), Severity>);

impl FindingLog {
    /// Logs the findings that are new, have changed their severity or are gone.
    pub(crate) fn update(&mut self, findings: &[Finding]) {
        let mut earlier = std::mem::take(&mut self.0);
        for finding in findings {
            let check = finding.check.as_str();
            if !LOGGED_CHECKS.contains(&check) {
                continue;
            }
            let key = (check.to_owned(), finding.subject.clone());
            if earlier.remove(&key) != Some(finding.severity) {
                let severity = finding.severity.as_str();
                tracing::warn!(check, severity, problem = %finding.problem, remedy = %finding.remedy, "resource is running out");
            }
            self.0.insert(key, finding.severity);
        }
        for (check, subject) in earlier.into_keys() {
            tracing::info!(check, subject, "resource has recovered");
        }
    }
}
