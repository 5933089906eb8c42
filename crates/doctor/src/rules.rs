//! Turns facts into findings, without I/O. The text of a finding about the cluster is the same on every node, so that it is listed once.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use actors::calls::FunctionKey;
use monitor::api::MissingNode;
use protocol::api::{Finding, Findings, Severity};

pub(crate) use self::schedules::LONG_RUN_MIN;
use crate::facts::{Facts, ResultFacts, ScheduleFacts, WorkloadFacts};

mod containers;
mod domains;
mod executions;
mod functions;
mod machine;
mod maintenance;
mod peers;
#[cfg(test)]
mod prometheus;
mod queue;
mod results;
mod schedules;
mod store;
#[cfg(test)]
mod tests;
mod workflows;
mod workloads;

const BACKGROUND_WORK: &str = "background_work";
const CALLS: &str = "calls";
const RESOURCES: &str = "resources";
const SCHEDULES: &str = "schedules";
pub(crate) const WORKLOADS: &str = "workloads";

/// The checks that each node runs by itself, and their rules.
const NODE_RULES: &[(&str, Rule)] = &[
    ("backup", store::backup),
    ("certificates", machine::certificates),
    ("client_tls", machine::client_tls),
    ("clock", peers::clock),
    ("cluster_secret", store::cluster_secret),
    ("containers", containers::probe),
    ("cpu", machine::cpu),
    ("delayed_executions", executions::delayed),
    ("disk", machine::disk),
    ("domain_certificates", domains::certificates),
    ("domains", domains::serving),
    ("drains", peers::drains),
    ("etcd_members", store::etcd_members),
    ("etcd_quota", store::etcd_quota),
    ("etcd_tls", store::etcd_tls),
    ("failed_jobs", executions::failed_jobs),
    ("firewall", machine::firewall),
    ("groups", executions::groups),
    ("idempotency_keys", executions::idempotency_keys),
    ("job_blobs", executions::job_blobs),
    ("maintenance", maintenance::tasks),
    ("memory", machine::memory),
    ("nodes", peers::nodes),
    ("paused_functions", functions::paused),
    ("ports", peers::ports),
    ("queue", queue::limits),
    ("records", maintenance::records),
    ("settings", peers::settings),
    ("sign_up", machine::sign_up),
    ("user_namespaces", functions::user_namespaces),
    ("versions", peers::versions),
    ("workflow_archives", workflows::archives),
    ("workflow_quota", workflows::quota),
];

/// The checks that need the facts of all nodes together. Their rules are [`apply_to_results`] and [`workload`].
pub(crate) const CLUSTER_CHECKS: &[&str] =
    &[BACKGROUND_WORK, CALLS, RESOURCES, SCHEDULES, WORKLOADS];

/// The names of the checks in [`NODE_RULES`].
pub(crate) const NODE_CHECKS: &[&str] = CHECKS.split_at(NODE_RULES.len()).0;

/// The names of all checks.
pub const CHECKS: &[&str] = &{
    let mut names = [""; NODE_RULES.len() + CLUSTER_CHECKS.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = match index.checked_sub(NODE_RULES.len()) {
            None => NODE_RULES[index].0,
            Some(index) => CLUSTER_CHECKS[index],
        };
        index += 1;
    }
    names
};

/// The maximum number of functions or schedules that a check reports per space, so that one space cannot hide the failures
/// of another.
const LISTED_PER_SPACE_MAX: usize = 20;

/// The problems that a rule found; `None` if the check does not apply, or lacks its facts.
type Outcome = Option<Vec<Problem>>;
type Rule = fn(&Facts<'_>) -> Outcome;

/// The end of the year 9999, the latest time that can be formatted.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

/// A finding without its check.
#[derive(Debug)]
struct Problem {
    severity: Severity,
    node: Option<String>,
    space: Option<String>,
    subject: Option<String>,
    text: String,
    remedy: String,
    caused_by: Option<String>,
}

pub(crate) fn apply(facts: &Facts<'_>) -> Findings {
    let mut report = Findings::default();
    for &(check, rule) in NODE_RULES {
        let Some(problems) = rule(facts) else {
            continue;
        };
        report.checks.push(check.to_owned());
        let findings = problems
            .into_iter()
            .map(|problem| problem.into_finding(check));
        report.findings.extend(findings);
    }
    report
}

/// Returns the finding for a function that is down or keeps crashing.
pub(crate) fn workload(facts: &WorkloadFacts<'_>) -> Option<Finding> {
    workloads::find(facts).map(|problem| problem.into_finding(WORKLOADS))
}

/// Judges the results of functions, and the schedules if they are known.
pub(crate) fn apply_to_results(
    functions: &BTreeMap<FunctionKey, ResultFacts>,
    schedules: Option<&[ScheduleFacts]>,
) -> Findings {
    let mut report = Findings::default();
    let mut add = |check: &str, problems: Vec<Problem>| {
        let mut counts = BTreeMap::<Option<String>, usize>::new();
        for problem in problems {
            let count = counts.entry(problem.space.clone()).or_default();
            *count += 1;
            if *count <= LISTED_PER_SPACE_MAX {
                report.findings.push(problem.into_finding(check));
            }
        }
        report.checks.push(check.to_owned());
    };
    let watched = || {
        functions
            .iter()
            .filter(|(_, facts)| facts.alerting.is_enabled())
    };
    add(
        BACKGROUND_WORK,
        watched()
            .filter_map(|(name, facts)| results::background_work(name, facts))
            .collect(),
    );
    add(
        CALLS,
        watched()
            .filter_map(|(name, facts)| results::calls(name, facts))
            .collect(),
    );
    add(
        RESOURCES,
        watched()
            .filter_map(|(name, facts)| results::resources(name, facts))
            .collect(),
    );
    if let Some(all) = schedules {
        add(SCHEDULES, all.iter().filter_map(schedules::find).collect());
    }
    report
}

/// Returns the finding for a live node that did not report its checks.
pub(crate) fn unreported(missing: &MissingNode) -> Finding {
    let text = format!("the node was not checked: {}", missing.error);
    let remedy = "run `hearth doctor` on its machine";
    let problem = Problem::new(Severity::Warning, text, remedy);
    let problem = problem.on(&missing.node).about("checks");
    problem.into_finding("nodes")
}

impl Problem {
    /// A problem of the cluster.
    fn new(severity: Severity, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            severity,
            node: None,
            space: None,
            subject: None,
            text: text.into(),
            remedy: remedy.into(),
            caused_by: None,
        }
    }

    /// Attributes the problem to a node.
    fn on(mut self, node: &str) -> Self {
        self.node = Some(node.to_owned());
        self
    }

    /// Attributes the problem to the node that gathered the facts.
    fn here(self, facts: &Facts<'_>) -> Self {
        self.on(&facts.settings.node.name)
    }

    /// Names the space that has the problem.
    fn in_space(mut self, space: &impl ToString) -> Self {
        self.space = Some(space.to_string());
        self
    }

    /// Names what has the problem, which tells apart the problems of one check.
    fn about(mut self, subject: impl Into<String>) -> Self {
        self.subject = Some(subject.into());
        self
    }

    /// Names the dead or drained node that causes the problem.
    fn caused_by(mut self, node: Option<&str>) -> Self {
        self.caused_by = node.map(str::to_owned);
        self
    }

    fn into_finding(self, check: &str) -> Finding {
        Finding {
            severity: self.severity,
            check: check.to_owned(),
            node: self.node,
            space: self.space,
            subject: self.subject,
            problem: self.text,
            remedy: self.remedy,
            caused_by: self.caused_by,
            silenced_until_ms: None,
        }
    }
}

fn format_time(ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Puts an error on one line. It may contain a function's output.
fn format_error(error: &str) -> String {
    support::printable::last_line_first(error)
}

/// Formats a duration in whole seconds.
fn format_duration(duration: Duration) -> String {
    protocol::time::format_duration(Duration::from_secs(duration.as_secs()))
}

/// How to replace a managed machine.
fn replace_machine(name: &str) -> String {
    format!(
        "run `hearth cluster remove {name}`, then run `hearth cluster join` on a new machine with a token from `hearth cluster token`"
    )
}
