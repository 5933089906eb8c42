//! The requests that all parts of a fixture are written with.

use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::stored_data::Expected;
use cluster_tests::{Answer, Node, eventually};
use reqwest::Method;
use serde_json::{Value, json};

/// The timeout of every wait, for a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_mins(1);

/// The node that stores the records, and the responses expected from later versions.
pub(crate) struct FixtureWriter {
    pub(crate) node: Node,
    pub(crate) expected: Expected,
}

impl FixtureWriter {
    /// Sends a request to the config API, which has to succeed.
    pub(crate) async fn config(&self, method: Method, path: &str, body: Value) -> Answer {
        let answer = self.node.config(method, path, Some(&body)).await;
        assert!(answer.status < 300, "{path} {body}: {answer:?}");
        answer
    }

    /// Creates records in the space `default`.
    pub(crate) async fn make<const N: usize>(&self, kind: &str, records: [Value; N]) {
        let path = format!("/v1/spaces/default/{kind}");
        for record in records {
            self.config(Method::POST, &path, record).await;
        }
    }

    /// Invokes a function without waiting for its result, and returns the execution. Only `collect` is called with a key.
    pub(crate) async fn invoke_async(&self, function: &str, payload: Value, more: Value) -> String {
        let mut body = more;
        body["function_name"] = json!(function);
        body["payload"] = payload;
        body["async"] = json!(true);
        let mut request = self
            .node
            .request(Method::POST, &self.node.functions_url("/invoke"));
        if function == "collect" {
            request = request.header("idempotency-key", "order-9");
        }
        let answer = send(request.json(&body)).await.expect("the node answers");
        assert_eq!(answer.status, 202, "{body}: {answer:?}");
        text(&answer.json(), "execution")
    }

    /// Waits until an execution has a status.
    pub(crate) async fn wait_status(&self, execution: &str, status: &str) {
        let path = format!("/v1/spaces/default/executions/{execution}");
        self.wait_for(&path, |execution| execution["status"] == status)
            .await;
    }

    /// Waits until the response to a path satisfies a condition, and returns it.
    pub(crate) async fn wait_for(&self, path: &str, is_done: impl Fn(&Value) -> bool) -> Value {
        eventually(path, WAIT_MAX, || async {
            let answer = self.node.config(Method::GET, path, None).await;
            if answer.is_ok() && is_done(&answer.json()) {
                Ok(answer.json())
            } else {
                Err(answer.body)
            }
        })
        .await
    }

    /// Saves the current response to a path.
    pub(crate) async fn expect(&mut self, path: &str) {
        let answer = self.node.config(Method::GET, path, None).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        self.expected.answers.insert(path.to_owned(), answer.json());
    }
}

/// The provider of a process function that runs a shell script for each call.
pub(crate) fn script(script: &str) -> Value {
    json!({"command": ["sh", "-c", script], "contract": "stdio"})
}

pub(crate) fn text(value: &Value, name: &str) -> String {
    let text = value[name].as_str();
    text.unwrap_or_else(|| panic!("no {name} in {value}"))
        .to_owned()
}
