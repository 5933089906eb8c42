//! The rules about domains and their certificates.

use catalog::registry::{ClosedCause, ClosedRecord};
use protocol::api::Severity::{Error, Warning};
use protocol::certificate::{CertificateSource, CertificateState, CertificateStatus};
use protocol::domain::pattern;

use super::{Outcome, Problem, format_time};
use crate::facts::Facts;

/// How long before expiry a certificate without automatic renewal is reported.
const NOTICE_MS: u64 = 14 * 24 * 60 * 60 * 1000;
/// The maximum number of hosts to report.
const REPORTED_MAX: usize = 20;

pub(super) fn certificates(facts: &Facts<'_>) -> Outcome {
    if facts.domain_certificates.is_empty() {
        return None;
    }
    let all = facts.domain_certificates.iter();
    let mut problems: Vec<_> = all
        .filter_map(|status| {
            let problem = problem(status, facts.now_ms)?;
            Some(problem.about(format!("host/{}", status.host)))
        })
        .collect();
    problems.sort_by_key(|problem| matches!(problem.severity, Warning));
    problems.truncate(REPORTED_MAX);
    Some(problems)
}

pub(super) fn serving(facts: &Facts<'_>) -> Outcome {
    let settings = facts.settings;
    let statuses = &facts.domain_certificates;
    if statuses.is_empty() && facts.closed_records.is_empty() {
        return None;
    }
    let is_reserved = |host: &str| {
        let mut patterns = settings
            .node
            .advertise
            .iter()
            .chain(&settings.domains.reserved);
        patterns.any(|reserved| pattern::matches(reserved, host))
    };
    let closed = facts.closed_records.iter().take(REPORTED_MAX);
    let mut problems: Vec<_> = closed.map(|record| closed_problem(record, facts)).collect();
    let hosts = statuses.iter().map(|status| status.host.as_str());
    for host in hosts.filter(|host| is_reserved(host)).take(REPORTED_MAX) {
        let text = format!(
            "domains on {host} are not served, because that host name is reserved for the cluster"
        );
        let remedy = "delete these domains, or remove the host from the domains.reserved and node.advertise settings";
        let problem = Problem::new(Warning, text, remedy).here(facts);
        problems.push(problem.about(format!("host/{host}")));
    }
    let uses_acme = statuses
        .iter()
        .any(|status| status.source == CertificateSource::Acme);
    if uses_acme && facts.lacks_domain_listener {
        let text = "automatic certificates (ACME) are enabled, but no node has listen.http or listen.https set";
        let remedy = "set both on at least one node, unless ports 80 and 443 are already forwarded to listen.events";
        problems.push(Problem::new(Warning, text, remedy).about("listeners"));
    }
    Some(problems)
}

fn closed_problem(record: &ClosedRecord, facts: &Facts<'_>) -> Problem {
    let ClosedRecord {
        space,
        kind,
        id,
        cause,
    } = record;
    let problem = match cause {
        ClosedCause::Unmet(names) => {
            let names = names.join(", ");
            let text = format!(
                "{kind} {id} in space {space} responds with 503, because this node cannot enforce its restrictions: {names}"
            );
            let remedy =
                format!("upgrade the node, or deploy or create the {kind} again with this version");
            Problem::new(Error, text, remedy).here(facts)
        }
        ClosedCause::MissingSecret(name) => {
            let text = format!(
                "{kind} {id} in space {space} accepts no password, because the secret {name} does not exist"
            );
            Problem::new(
                Error,
                text,
                format!("run `hearth secret set {name} --space {space}`"),
            )
        }
    };
    problem
        .in_space(space)
        .about(format!("{kind}/{space}/{id}"))
}

fn problem(status: &CertificateStatus, now_ms: u64) -> Option<Problem> {
    let host = &status.host;
    let has_expired = status.state != CertificateState::Valid && status.expires_at_ms.is_some();
    let severity = if has_expired { Error } else { Warning };
    if let Some(limit) = ::certificates::awaited_limit(status) {
        let text = format!("the certificate order for {host} is delayed by a rate limit: {limit}");
        let time = format_time(status.next_attempt_at_ms.unwrap_or(now_ms));
        let remedy = format!(
            "wait until {time}, when it is retried automatically, or run `hearth certificate upload {host}` in the domain's space"
        );
        return Some(Problem::new(severity, text, remedy));
    }
    if let Some(error) = &status.error {
        let text = format!("the certificate order for {host} failed: {error}");
        let remedy = format!(
            "make sure that port 80 of {host} reaches a node's listen.http, then run `hearth certificate retry \
             {host}` in the domain's space"
        );
        return Some(Problem::new(severity, text, remedy));
    }
    let expires_at_ms = status.expires_at_ms?;
    if !has_expired && (status.renews_at_ms.is_some() || expires_at_ms > now_ms + NOTICE_MS) {
        return None;
    }
    let verb = if has_expired { "expired" } else { "expires" };
    let time = format_time(expires_at_ms);
    let text = format!("the certificate for {host} {verb} at {time}");
    let remedy = format!(
        "run `hearth certificate upload {host}` in the domain's space, or turn on automatic certificates with \
         `hearth certificate acme enable`"
    );
    Some(Problem::new(severity, text, remedy))
}
