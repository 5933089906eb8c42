//! Groups that receive jobs and events throughout the upgrade. `crate::order` checks their order.
//!
//! One function keeps running, so that old and new nodes advance the same groups. The other is paused until all nodes
//! are upgraded, so that its backlog has members from both versions.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::waiting::expect;
use crate::api::function_path;
use crate::history::senders::{event_request, job_request};
use crate::history::subscriber::{Behaviour, Subscriber};
use crate::history::{Ledger, Line};
use crate::node::Node;
use crate::order::Job;
use crate::record::Record;
use crate::sandbox::Sandbox;
use crate::wait::outage;

const RUNNING: &str = "ordered-running";
const PAUSED: &str = "ordered-paused";

/// The function of each group.
const GROUPS: [&str; 4] = [RUNNING, RUNNING, PAUSED, PAUSED];

/// The items that a sender sends without a pause. Jobs and events alternate.
const BURST_LEN: usize = 5;
const BURST_INTERVAL: Duration = Duration::from_secs(2);

/// The functions of the groups.
#[derive(Debug)]
pub(super) struct Groups {
    ledger: Arc<Ledger>,
    _subscriber: Subscriber,
}

impl Groups {
    /// Registers the functions, and pauses one.
    pub(super) async fn start(sandbox: &Sandbox, ledger: &Arc<Ledger>) -> anyhow::Result<Self> {
        let host = Ipv4Addr::LOCALHOST.into();
        let subscriber = Subscriber::start(host, Behaviour::Ordered, 0, Arc::clone(ledger)).await;
        let url = format!("http://{}/", subscriber.address);
        for function in [RUNNING, PAUSED] {
            let record = Record::http(function, &url).delivery("concurrentPerGroup", json!(1));
            sandbox.register(&record).await;
            let subscription = json!({ "event": function, "functionId": function });
            sandbox.subscribe(&subscription).await;
        }
        post_action(&sandbox.node(0), "pause").await?;
        Ok(Self {
            ledger: Arc::clone(ledger),
            _subscriber: subscriber,
        })
    }

    /// Sends work to all groups until `stop`, and repeats no request. Returns the results other than 202.
    pub(super) async fn send(&self, entry: &Node, stop: &CancellationToken) -> Vec<String> {
        let senders = (0..GROUPS.len()).map(|group| self.send_to_group(entry, group, stop));
        join_all(senders).await.concat()
    }

    /// Lets the paused function work through its backlog.
    pub(super) async fn resume(&self, entry: &Node) -> anyhow::Result<()> {
        post_action(entry, "resume").await
    }

    async fn send_to_group(
        &self,
        entry: &Node,
        group: usize,
        stop: &CancellationToken,
    ) -> Vec<String> {
        let function = GROUPS[group];
        let mut failures = Vec::new();
        for number in (0_usize..).take_while(|_| !stop.is_cancelled()) {
            let item = Job { group, number };
            let (request, line) = if number.is_multiple_of(2) {
                (job_request(entry, function, item), Line::Grouped(item))
            } else {
                (
                    event_request(entry, function, item),
                    Line::GroupedEvent(item),
                )
            };
            match expect(request, 202).await {
                Ok(_) => self.ledger.note(&line),
                Err(error) => failures.push(format!("{}: {error:#}", item.name())),
            }
            if (number + 1).is_multiple_of(BURST_LEN) {
                outage(BURST_INTERVAL).await;
            }
        }
        failures
    }
}

/// Pauses or resumes the function whose groups wait.
async fn post_action(node: &Node, action: &str) -> anyhow::Result<()> {
    let url = node.config_url(&format!("{}/{action}", function_path(PAUSED)));
    expect(node.request(Method::POST, &url), 200).await?;
    Ok(())
}
