//! The nodes for the routes without a domain: an invocation, a forwarded invocation, an `http` event, and a `raw` route.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::record::Record;
use cluster_tests::sandbox::{Builder, Sandbox};
use cluster_tests::wait::eventually;
use http::{HeaderMap, HeaderValue};
use serde_json::json;

use super::cell::CallPath;
use super::function;
use super::load::{self, Subject};
use super::payload::Payload;
use super::turns::Side;

/// The ids of the function that runs as a process, and of the one that is a webhook.
pub(super) const FUNCTION: &str = "bench";
const WEBHOOK: &str = "webhook";

/// The path that the webhook is subscribed to.
const PATH: &str = "/hook";

/// The function with the format `raw`, and its path.
const RAW_FUNCTION: &str = "raw";
const RAW_PATH: &str = "/raw";

/// Slots of the instance: more than there are callers, so that no call waits for one.
pub(super) const SLOTS: u32 = 128;

/// How long a node may take to start, also under valgrind or with many records.
pub(super) const READY_WITHIN: Duration = Duration::from_mins(3);

/// The first node runs the function. For [`CallPath::Forward`] there is a second one that may not, so it forwards every call.
#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) sandbox: Sandbox,
    /// The routes that are set up.
    pub(super) ways: Vec<CallPath>,
    /// The credential of all calls.
    pub(super) authorization: Option<HeaderValue>,
}

impl Nodes {
    /// Starts the nodes that these routes need, and checks the routes.
    pub(super) async fn start(
        builder: Builder,
        ways: &[CallPath],
        webhook: SocketAddr,
        options: &NodeOptions,
    ) -> anyhow::Result<Self> {
        let nodes = Self::start_cold(builder, ways, webhook, options).await;
        nodes.warm_up().await?;
        Ok(nodes)
    }

    /// Starts the nodes with the webhook only; [`Self::warm_up`] adds the function.
    pub(super) async fn start_cold(
        builder: Builder,
        ways: &[CallPath],
        webhook: SocketAddr,
        options: &NodeOptions,
    ) -> Self {
        let sandbox = builder.start().await;
        for at in 0..=usize::from(ways.contains(&CallPath::Forward)) {
            let node = sandbox.add_node(NodeOptions {
                is_process_denied: at > 0,
                ..options.clone()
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
            ways: ways.to_vec(),
            authorization: None,
        }
    }

    /// Registers and starts the function, and checks all routes.
    pub(super) async fn warm_up(&self) -> anyhow::Result<()> {
        self.sandbox.register(&record()?).await;
        if self.ways.contains(&CallPath::Raw) {
            self.sandbox
                .register(&process(RAW_FUNCTION)?.event_format("raw"))
                .await;
            let route = json!({ "event": "http", "method": "POST", "path": RAW_PATH, "functionId": RAW_FUNCTION });
            self.sandbox.subscribe(&route).await;
        }
        for &way in &self.ways {
            // The first call is cold, and under valgrind the first connection between the nodes can fail.
            eventually("the route works", READY_WITHIN, || self.check(way)).await;
        }
        Ok(())
    }

    /// Makes one call, checks that the response confirms the route, and returns its headers.
    pub(super) async fn check(&self, way: CallPath) -> anyhow::Result<HeaderMap> {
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
            CallPath::Forward => (Some("forwarded"), Some("warm")),
            _ => (Some("local"), Some("warm")),
        };
        let actual = (header("x-hearth-route"), header("x-hearth-start"));
        ensure!(
            actual == expected,
            "{label}: expected route and start {expected:?}, got {actual:?}"
        );
        Ok(head.headers)
    }

    pub(super) fn side(&self, way: CallPath, payload: Payload) -> Side {
        Side::of_nodes(self.subject(way, payload), &self.sandbox.nodes())
    }

    /// The request for one of its routes.
    pub(super) fn subject(&self, way: CallPath, payload: Payload) -> Subject {
        let node = self.sandbox.node(usize::from(way == CallPath::Forward));
        let mut subject = match way {
            CallPath::Event => Subject::new(node.events_address(), PATH, payload.bytes()),
            CallPath::Raw => Subject::new(node.events_address(), RAW_PATH, payload.bytes()),
            _ => invocation(&node, payload),
        };
        subject.authorization.clone_from(&self.authorization);
        subject
    }
}

/// A sandbox that has an etcd only if the routes need two nodes.
pub(super) fn builder(ways: &[CallPath]) -> Builder {
    let builder = Sandbox::builder().detect_processors();
    if ways.contains(&CallPath::Forward) {
        // All callers make the peers connect at once, which is slow on a busy machine.
        builder.env("HEARTH_CLUSTER__CONNECT_TIMEOUT", "10s")
    } else {
        builder.embedded()
    }
}

/// The function that runs as a process.
pub(super) fn record() -> anyhow::Result<Record> {
    process(FUNCTION)
}

fn process(id: &str) -> anyhow::Result<Record> {
    let record = Record::command(id, [function::program()?.as_str(), "serve"]);
    Ok(record.concurrency(SLOTS).max(1))
}

/// The request that invokes the function of [`record`].
pub(super) fn invocation(node: &Node, payload: Payload) -> Subject {
    Subject::new(
        node.functions_address(),
        "/invoke",
        payload.invocation(FUNCTION),
    )
}
