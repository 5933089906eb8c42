//! Checks of releases and logs.

use cluster_tests::api::send;
use cluster_tests::{Answer, Node, eventually};
use reqwest::{Method, RequestBuilder};
use serde_json::json;

use super::WAIT_MAX;

/// Checks that a rollback restores the first release's code, and the domain that the second release removed.
pub(super) async fn release_is_rolled_back(node: &Node) {
    assert_eq!(visit(node, "site.test").await.body, "two");
    assert_ne!(visit(node, "old.site.test").await.body, "one");

    roll_back(node, "site").await;
    for host in ["site.test", "old.site.test"] {
        eventually("the first release is served", WAIT_MAX, || async {
            let answer = visit(node, host).await;
            (answer.body == "one").ok_or(answer.body)
        })
        .await;
    }
}

/// Starts the rollback of an application to its first release.
pub(super) async fn roll_back(node: &Node, application: &str) {
    let path = format!("/v1/spaces/default/applications/{application}/rollback");
    let plan = node.config(Method::POST, &path, Some(&json!({}))).await;
    assert_eq!(plan.status, 202, "{plan:?}");
    assert_eq!(plan.json()["release"]["restores"], 1, "{plan:?}");
}

/// Checks that a search, and a read by invocation, find the output of a call that the old node ran.
pub(super) async fn logs_are_found(node: &Node, invocation: &str) {
    for query in [
        "logs?search=keyerror".to_owned(),
        format!("functions/fails-loudly/logs?invocation={invocation}"),
    ] {
        let path = format!("/v1/spaces/default/{query}");
        let answer = node.config(Method::GET, &path, None).await;
        let is_match =
            |line: &str| line.contains("KeyError: currency") && line.contains(invocation);
        assert!(
            answer.is_ok() && answer.body.lines().any(is_match),
            "{path}: {answer:?}"
        );
    }
}

/// A request without credentials to a host, which a path may follow.
pub(super) fn domain_request(node: &Node, target: &str) -> RequestBuilder {
    let (host, path) = target.split_once('/').unwrap_or((target, ""));
    let url = node.events_url(&format!("/{path}"));
    node.client().get(url).header("host", host)
}

pub(super) async fn visit(node: &Node, target: &str) -> Answer {
    send(domain_request(node, target))
        .await
        .expect("the node responds")
}
