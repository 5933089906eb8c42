//! The trust rules of a space. As with membership, only admins can change them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use gateway_core::{AuditNote, Error, GatewayState, PathParams, warnings};
use http::StatusCode;
use protocol::api::{Errors, Finding, Findings, Severity};
use protocol::{Space, TrustRule};
use serde::Serialize;
use utoipa::ToSchema;

use super::{JsonLine, issuers, no_content_response, read_json};

const CHECK: &str = "trust_rules";
const PROBES_MAX: usize = 64;

/// The trust rules of a space.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct TrustRules {
    /// The rules, the oldest first.
    trust_rules: Vec<TrustRule>,
}

/// List the rules by which CI jobs get a token of the space.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/trust-rules",
    operation_id = "list_trust_rules",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The rules", body = TrustRules)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
) -> Result<JsonLine<TrustRules>, Error> {
    let trust_rules = shared.accounts()?.space(&space).await?.public().trust_rules;
    Ok(JsonLine(TrustRules { trust_rules }))
}

/// Let CI jobs act as members of the space.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/trust-rules",
    operation_id = "create_trust_rule",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = TrustRule,
    responses(
        (status = 201, description = "The rule", body = TrustRule),
        (status = 409, description = "The space has a rule of this name", body = Errors),
    ),
)]
pub(super) async fn create(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
    note: AuditNote,
    request: Request,
) -> Result<Response, Error> {
    let expected = r#"{"name","issuer","audience","subject"?,"repositoryId"?,"branch"?,"tag"?,"environment"?,"triggers"?,"workflow"?}"#;
    let mut rule: TrustRule = read_json(&shared, request, expected).await?;
    rule.check().map_err(Error::invalid)?;
    note.target(&rule.name);
    let mut problems = rule.warnings();
    rule.apply_default_triggers();
    let rule = shared.accounts()?.add_trust_rule(&space, rule).await?;
    note.detail("rule", &rule);
    problems.extend(probe(&shared, &rule.issuer).await);
    let response = (StatusCode::CREATED, JsonLine(rule)).into_response();
    Ok(warnings::attach(response, problems))
}

/// Delete a trust rule and revoke its tokens.
#[utoipa::path(
    delete,
    path = "/v1/spaces/{space}/trust-rules/{name}",
    operation_id = "delete_trust_rule",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = String, Path, description = "The rule's name")),
    responses(
        (status = 204, description = "The rule is deleted"),
        (status = 404, description = "The space has no such rule", body = Errors),
    ),
)]
pub(super) async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, String)>,
) -> Result<Response, Error> {
    shared.accounts()?.remove_trust_rule(&space, &name).await?;
    Ok(no_content_response())
}

/// Reports the rules whose issuer this node cannot reach.
pub(super) async fn add_findings(shared: &GatewayState, report: &mut Findings) {
    let Ok(accounts) = shared.accounts() else {
        return;
    };
    let rules = accounts.find_trust_rules(|_, _| true);
    if rules.is_empty() {
        return;
    }
    let urls: BTreeSet<_> = rules.iter().map(|(_, rule)| rule.issuer.as_str()).collect();
    let mut probes = Vec::new();
    for url in urls.into_iter().take(PROBES_MAX) {
        probes.push(async move { Some((url, probe(shared, url).await?)) });
    }
    let failures: BTreeMap<_, _> = join_all(probes).await.into_iter().flatten().collect();
    report.checks.push(CHECK.to_owned());
    for (space, rule) in &rules {
        let failure = failures.get(rule.issuer.as_str());
        let finding = failure.map(|failure| issuer_finding(space, &rule.name, failure));
        report.findings.extend(finding);
    }
}

fn issuer_finding(space: &Space, name: &str, failure: &str) -> Finding {
    Finding {
        severity: Severity::Warning,
        check: CHECK.to_owned(),
        node: None,
        space: Some(space.to_string()),
        subject: Some(format!("trust-rule/{name}/issuer")),
        caused_by: None,
        silenced_until_ms: None,
        problem: format!("the trust rule {name} of space {space} may reject its jobs: {failure}"),
        remedy: issuers::remedy(failure).to_owned(),
    }
}

async fn probe(shared: &GatewayState, issuer: &str) -> Option<String> {
    let error = shared.verifier.probe(issuer).await.err()?;
    Some(format!("the keys of {issuer} cannot be fetched: {error}"))
}
