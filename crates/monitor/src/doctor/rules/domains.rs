//! The rule about the certificates of domains.

use protocol::api::Severity::{Error, Warning};
use protocol::certificate::{CertificateState, CertificateStatus};

use super::{Outcome, Problem, format_time};
use crate::doctor::facts::Facts;

/// How long before its end a certificate that nothing renews is reported.
const NOTICE_MS: u64 = 14 * 24 * 60 * 60 * 1000;
/// The most hosts that are reported.
const REPORTED_MAX: usize = 20;

pub(super) fn certificates(facts: &Facts<'_>) -> Outcome {
    if facts.domain_certificates.is_empty() {
        return None;
    }
    let all = facts.domain_certificates.iter();
    let mut problems: Vec<_> = all.filter_map(|it| problem(it, facts.now_ms)).collect();
    problems.sort_by_key(|problem| matches!(problem.severity, Warning));
    problems.truncate(REPORTED_MAX);
    Some(problems)
}

fn problem(status: &CertificateStatus, now_ms: u64) -> Option<Problem> {
    let host = &status.host;
    let has_expired = status.state != CertificateState::Valid && status.expires_at_ms.is_some();
    let severity = if has_expired { Error } else { Warning };
    if let Some(error) = &status.error {
        let text = format!("the order of a certificate for {host} has failed: {error}");
        let remedy = format!(
            "make sure that port 80 of {host} leads to listen.http of a node, and run `hearth certificate retry {host}` in its space"
        );
        return Some(Problem::new(severity, text, remedy));
    }
    let expires_at_ms = status.expires_at_ms?;
    if !has_expired && (status.renews_at_ms.is_some() || expires_at_ms > now_ms + NOTICE_MS) {
        return None;
    }
    let verb = if has_expired { "expired" } else { "expires" };
    let time = format_time(expires_at_ms);
    let text = format!("the certificate of {host} {verb} at {time}");
    let remedy = format!(
        "run `hearth certificate upload {host}` in its space, or have certificates ordered with `hearth certificate acme enable`"
    );
    Some(Problem::new(severity, text, remedy))
}
