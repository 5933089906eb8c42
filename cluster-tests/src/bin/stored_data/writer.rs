//! The requests that all parts of a fixture are written with.

use std::time::Duration;

use cluster_tests::stored_data::Expected;
use cluster_tests::{Answer, Node};
use reqwest::Method;
use serde_json::Value;

/// The timeout of every wait, for a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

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

    /// Saves the current response to a path.
    pub(crate) async fn expect(&mut self, path: &str) {
        let answer = self.node.config(Method::GET, path, None).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        self.expected.answers.insert(path.to_owned(), answer.json());
    }
}

pub(crate) fn text(value: &Value, name: &str) -> String {
    let text = value[name].as_str();
    text.unwrap_or_else(|| panic!("no {name} in {value}"))
        .to_owned()
}
