//! Checks of records that grant access or contain secrets: OIDC issuers, options of domains, secret templates and alert targets.

use cluster_tests::api::send;
use cluster_tests::stored_data::Expected;
use cluster_tests::{Node, Webhook};
use reqwest::redirect::Policy;
use reqwest::{Client, Method};
use serde_json::{Value, json};

use super::applications::domain_request;
use super::records::post;

/// Checks the trust rule and the protected domain. The issuer no longer exists, so both depend on its stored keys.
pub(super) async fn stored_issuer_is_trusted(node: &Node, id_token: &str) {
    let exchange = json!({"token": id_token, "space": "shop"});
    let exchanged = post(node, "/api/v1/oidc/exchange", &exchange).await;
    assert_eq!(exchanged.status, 201, "{exchanged:?}");
    let exchanged = exchanged.json();
    let token = exchanged["token"].as_str().expect("a token was issued");

    let functions = node.config_url("/v1/spaces/shop/functions");
    let members = || domain_request(node, "members.test");
    for (request, status) in [
        (node.client().get(functions).bearer_auth(token), 200),
        (members().bearer_auth(id_token), 200),
        (members(), 401),
    ] {
        let answer = send(request).await.expect("the node responds");
        assert_eq!(answer.status, status, "{answer:?}");
    }
}

/// Checks the password, the public path, the required claim and the redirect. The other token has another subject.
pub(super) async fn domain_options_apply(node: &Node, expected: &Expected) {
    let staging = || domain_request(node, "staging.test");
    let claims = || domain_request(node, "claims.test");
    for (request, status) in [
        (staging().basic_auth("team", Some("hunter2")), 200),
        (staging(), 401),
        (domain_request(node, "staging.test/hooks"), 200),
        (claims().bearer_auth(&expected.id_token), 200),
        (claims().bearer_auth(&expected.comment_token), 403),
        (claims(), 401),
    ] {
        let answer = send(request).await.expect("the node responds");
        assert_eq!(answer.status, status, "{answer:?}");
    }

    let client = Client::builder().no_proxy().redirect(Policy::none());
    let client = client.build().expect("build a client");
    let request = client.get(node.events_url("/"));
    let redirected = send(request.header("host", "www.staging.test")).await;
    assert_eq!(redirected.expect("the node responds").status, 308);
}

pub(super) async fn template_is_resolved(node: &Node) {
    let answer = node.invoke("templated", json!({})).await;
    assert_eq!(
        answer.result(),
        "redis://:p%40ss%2Fword@cache --password=p@ss/word"
    );
}

/// Checks that the node can decrypt the target's URL, and posts a sample to it.
pub(super) async fn alert_reaches_its_target(node: &Node, proxy: &Webhook) {
    let tested = node
        .config(Method::POST, "/v1/cluster/alerts/ops/test", None)
        .await;
    assert!(
        tested.is_ok() && tested.json()["error"].is_null(),
        "{tested:?}"
    );
    let messages = proxy.envelopes();
    let is_sample = |message: &Value| message["alerts"][0]["status"] == "test";
    assert!(messages.iter().any(is_sample), "{messages:?}");
}
