//! Two nodes with the three routes through Hearth: an invocation, a forwarded invocation, and an `http` event.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::record::Record;
use cluster_tests::sandbox::{Builder, Sandbox};
use cluster_tests::wait::eventually;
use http::{HeaderMap, HeaderValue};
use serde_json::json;

use super::cell::{Payload, Way};
use super::function;
use super::load::{self, Subject};

/// The ids of the function that runs as a process, and of the one that is a webhook.
pub(super) const FUNCTION: &str = "bench";
const WEBHOOK: &str = "webhook";

/// The path that the webhook is subscribed to.
const PATH: &str = "/hook";

/// Slots of the instance: more than there are callers, so that no call waits for one.
const SLOTS: u32 = 128;

/// How long a node may take to start, also under valgrind or with many records.
pub(super) const READY_WITHIN: Duration = Duration::from_secs(180);

/// The first node runs the function. The second may not, so it forwards every call to the first.
#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) sandbox: Sandbox,
    /// The credential of all calls.
    pub(super) authorization: Option<HeaderValue>,
}

impl Nodes {
    /// Starts both nodes under the command `wrapper`, which may be empty, and checks their routes.
    pub(super) async fn start(
        builder: Builder,
        webhook: SocketAddr,
        wrapper: &[String],
    ) -> anyhow::Result<Self> {
        let nodes = Self::start_cold(builder, webhook, wrapper).await;
        nodes.warm_up().await?;
        Ok(nodes)
    }

    /// Starts both nodes with the webhook only; [`Self::warm_up`] adds the function.
    pub(super) async fn start_cold(
        builder: Builder,
        webhook: SocketAddr,
        wrapper: &[String],
    ) -> Self {
        let sandbox = builder.start().await;
        for is_process_denied in [false, true] {
            let node = sandbox.add_node(NodeOptions {
                is_process_denied,
                wrapper: wrapper.to_vec(),
                ..NodeOptions::default()
            });
            node.wait_ready(READY_WITHIN).await;
        }
        sandbox.wait_settled().await;
        sandbox
            .register(&Record::http(WEBHOOK, &format!("http://{webhook}/")))
            .await;
        let subscription =
            json!({ "event": "http", "method": "POST", "path": PATH, "functionId": WEBHOOK });
        sandbox.subscribe(&subscription).await;
        Self {
            sandbox,
            authorization: None,
        }
    }

    /// Registers and starts the function, and checks all routes.
    pub(super) async fn warm_up(&self) -> anyhow::Result<()> {
        self.sandbox.register(&record()?).await;
        for way in Way::HEARTH {
            // The first call is cold, and under valgrind the first connection between the nodes can fail.
            eventually("the route works", READY_WITHIN, || self.check(way)).await;
        }
        Ok(())
    }

    /// Makes one call, checks that the response confirms the route, and returns its headers.
    pub(super) async fn check(&self, way: Way) -> anyhow::Result<HeaderMap> {
        let label = way.label();
        let (head, body) = load::once(&self.subject(way, Payload::Small))
            .await
            .context(label)?;
        ensure!(
            head.status.is_success(),
            "{label}: {} {body:?}",
            head.status
        );
        let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let expected = match way {
            Way::Forward => (Some("forwarded"), Some("warm")),
            _ => (Some("local"), Some("warm")),
        };
        let actual = (header("x-hearth-route"), header("x-hearth-start"));
        ensure!(
            actual == expected,
            "{label}: expected route and start {expected:?}, got {actual:?}"
        );
        Ok(head.headers)
    }

    /// The request for one of [`Way::HEARTH`].
    pub(super) fn subject(&self, way: Way, payload: Payload) -> Subject {
        let node = self.sandbox.node(usize::from(way == Way::Forward));
        let mut subject = match way {
            Way::Event => Subject::new(node.events_address(), PATH, payload.bytes()),
            _ => invocation(&node, payload),
        };
        subject.authorization.clone_from(&self.authorization);
        subject
    }
}

/// The function that runs as a process.
pub(super) fn record() -> anyhow::Result<Record> {
    let record = Record::command(FUNCTION, [function::program()?.as_str(), "serve"]);
    Ok(record.concurrency(SLOTS).max(1))
}

/// The request that invokes the function of [`record`].
pub(super) fn invocation(node: &Node, payload: Payload) -> Subject {
    let mut body = format!(r#"{{"function_name":"{FUNCTION}","payload":"#).into_bytes();
    body.extend_from_slice(&payload.bytes());
    body.push(b'}');
    Subject::new(node.functions_address(), "/invoke", Bytes::from(body))
}
