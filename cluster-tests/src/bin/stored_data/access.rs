//! Records that grant access or contain secrets: OIDC issuers, options of domains, secret templates and alert targets.

use cluster_tests::api::send;
use cluster_tests::issuer::{AUDIENCE, Issuer};
use reqwest::Method;
use serde_json::json;

use crate::writer::FixtureWriter;

const SUBJECT: &str = "pipeline";

/// Adds a trust rule and a domain that requires a token, and makes the node store the issuer's keys.
pub(crate) async fn trust_issuer(writer: &mut FixtureWriter, issuer: &Issuer) {
    let rules = "/v1/spaces/shop/trust-rules";
    let rule =
        json!({"name": "deploy", "issuer": issuer.url, "audience": AUDIENCE, "subject": SUBJECT});
    writer.config(Method::POST, rules, rule).await;
    let jwt = json!({"issuer": issuer.url, "audience": AUDIENCE});
    let domain = json!({"name": "members.test", "functionId": "words", "jwt": jwt});
    writer.make("domains", [domain]).await;

    let url = writer.node.functions_url("/api/v1/oidc/exchange");
    let exchange = json!({"token": id_token(issuer), "space": "shop"});
    let answer = send(writer.node.client().post(url).json(&exchange)).await;
    let answer = answer.expect("the node responds");
    assert_eq!(answer.status, 201, "{answer:?}");
    writer.expect(rules).await;
}

/// A token that the trust rule and the domain accept.
pub(crate) fn id_token(issuer: &Issuer) -> String {
    issuer.token(json!({"sub": SUBJECT}))
}

/// Adds a domain with a password and a public path, one that requires a claim, and a redirect.
pub(crate) async fn use_domain_options(writer: &FixtureWriter, issuer: &Issuer) {
    let password = json!({"user": "team", "secret": "db-password"});
    let jwt = json!({"issuer": issuer.url, "audience": AUDIENCE, "claims": {"sub": SUBJECT}});
    let domains = [
        json!({"name": "staging.test", "functionId": "words", "basicAuth": password, "public": ["/hooks"]}),
        json!({"name": "claims.test", "functionId": "words", "jwt": jwt}),
        json!({"name": "www.staging.test", "functionId": "words", "redirectTo": "staging.test"}),
    ];
    writer.make("domains", domains).await;
}

/// Creates the function `templated`, which prints a variable and an argument that contain a secret.
pub(crate) async fn use_template(writer: &FixtureWriter) {
    let path = "/v1/spaces/default/secrets/cache-password";
    writer
        .config(Method::PUT, path, json!({"value": "p@ss/word"}))
        .await;
    let provider = json!({
        "contract": "stdio",
        "command": ["sh", "-c", "printf '%s %s' \"$CACHE_URL\" \"$0\"", {"template": "--password=${cache-password}"}],
        "env": {"CACHE_URL": {"template": "redis://:${cache-password|url}@cache"}},
    });
    let function = json!({"functionId": "templated", "type": "process", "provider": provider});
    writer.make("functions", [function]).await;
}

/// Adds the alert target `ops`. Its host does not exist, so the tests receive its alerts as the outgoing proxy.
pub(crate) async fn add_alert_target(writer: &FixtureWriter) {
    let target = json!({"name": "ops", "url": "http://alerts.invalid/hook", "format": "json"});
    writer
        .config(Method::POST, "/v1/cluster/alerts", target)
        .await;
}
