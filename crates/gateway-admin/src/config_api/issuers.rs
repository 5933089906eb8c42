//! Warns about identity providers whose keys cannot be fetched. This never rejects a change, because the outage may be
//! brief.

use std::collections::BTreeSet;

use axum::response::Response;
use futures_util::future::join_all;
use gateway_core::{GatewayState, warnings};
use protocol::api::{Finding, Findings, Severity};
use protocol::jwt::KeySource;

pub(super) const CHECK: &str = "identity_providers";
const PROBES_MAX: usize = 64;

/// Adds a warning for each of these issuers that fails.
pub(super) async fn with_warnings(
    shared: &GatewayState,
    issuers: impl IntoIterator<Item = KeySource>,
    response: Response,
) -> Response {
    let problems = probe(shared, &issuers.into_iter().collect()).await;
    warnings::attach(response, problems)
}

/// Checks the issuers of domains, routes and sign-ins, as this node reaches them.
pub(super) async fn add_findings(shared: &GatewayState, report: &mut Findings) {
    let issuers = shared.node.registry().jwt_issuers();
    if issuers.is_empty() && shared.sign_in.is_none() {
        return;
    }
    let mut problems = probe(shared, &issuers).await;
    if let Some(sign_in) = &shared.sign_in
        && let Err(error) = sign_in.probe().await
    {
        problems.push(format!("nobody can sign in through oidc.issuer: {error}"));
    }
    report.checks.push(CHECK.to_owned());
    report
        .findings
        .extend(problems.into_iter().map(|problem| Finding {
            severity: Severity::Warning,
            check: CHECK.to_owned(),
            node: Some(shared.node.name().to_string()),
            space: None,
            subject: None,
            caused_by: None,
            silenced_until_ms: None,
            remedy: remedy(&problem).to_owned(),
            problem,
        }));
}

/// What to do about keys that cannot be fetched.
pub(super) fn remedy(problem: &str) -> &'static str {
    if problem.contains("UnknownIssuer") {
        "set SSL_CERT_FILE on every node to a PEM file that contains the provider's CA and the public CAs"
    } else {
        "check the provider and the spelling of its issuer; list its host, without a port, in outbound.allow if it is on a machine of the cluster or behind the outgoing proxy"
    }
}

async fn probe(shared: &GatewayState, issuers: &BTreeSet<KeySource>) -> Vec<String> {
    let mut probes = Vec::new();
    for issuer in issuers.iter().take(PROBES_MAX) {
        probes.push(async move {
            let error = shared.verifier.probe_keys(issuer).await.err()?;
            Some(format!("the keys of {issuer} cannot be fetched: {error}"))
        });
    }
    join_all(probes).await.into_iter().flatten().collect()
}
