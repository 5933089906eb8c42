//! A fixture with three nodes and two subscribers of one event, for testing delivery while processes are killed or
//! suspended.
//!
//! The subscribers are webhooks in the test process, so their records outlive every node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, future, stream};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use crate::node::Node;
use crate::record::Record;
use crate::sandbox::{Builder, Sandbox};
use crate::wait::{eventually, until};
use crate::webhook::{Reaction, Webhook};

/// How long events may take to reach their subscribers on a busy machine.
pub const PATIENCE: Duration = Duration::from_mins(1);

/// Three nodes, and two functions subscribed to the event `tick`: one accepts it, and one permanently refuses it.
#[derive(Debug)]
pub struct Scene {
    /// The nodes.
    pub sandbox: Sandbox,
    /// Accepts events, unless a test changes that.
    pub takes: Webhook,
    /// Returns 404.
    pub refuses: Webhook,
    /// The ids of accepted events, with status 202.
    accepted: Mutex<BTreeSet<String>>,
}

impl Scene {
    /// Starts three nodes of this sandbox, and subscribes the functions.
    pub async fn start(builder: Builder) -> Self {
        let sandbox = builder.nodes(3).start().await;
        let takes = Webhook::start(Reaction::Answer("")).await;
        let refuses = Webhook::start(Reaction::AnswerWith("404 Not Found", "no such order")).await;
        for (id, hook) in [("takes", &takes), ("refuses", &refuses)] {
            sandbox.register(&Record::http(id, hook.url())).await;
            let subscription = json!({ "event": "tick", "functionId": id });
            sandbox.subscribe(&subscription).await;
        }
        Self {
            sandbox,
            takes,
            refuses,
            accepted: Mutex::default(),
        }
    }

    /// Emits events through these nodes in turn. An event that was not accepted is emitted again, like a client would.
    pub async fn emit(&self, nodes: &[Node], count: usize) {
        let emitted = stream::iter(0..count).map(|number| async move {
            let mut turns = nodes.iter().cycle().skip(number % nodes.len());
            // A request to a stopped node waits until it resumes.
            let id = eventually("a node accepts", PATIENCE * 2, || {
                let node = turns.next().expect("there is a node");
                async move {
                    match node.try_emit("tick", &json!(number)).await {
                        Ok(answer) if answer.status == 202 => Ok(answer.invocation),
                        other => Err(format!("{other:?}")),
                    }
                }
            });
            let id = id.await.expect("an event has an id");
            self.accepted.lock().insert(id);
        });
        emitted.buffer_unordered(16).collect::<()>().await;
    }

    /// The ids of the events accepted so far.
    pub fn accepted(&self) -> BTreeSet<String> {
        self.accepted.lock().clone()
    }

    /// Waits until this many events were accepted.
    pub async fn wait_accepted(&self, count: usize) {
        let what = format!("{count} events were accepted");
        let accepted = || self.accepted.lock().len();
        until(&what, PATIENCE, || async { accepted() >= count }).await;
    }

    /// Waits until the others consider a node dead, and then until they have taken over `count` deliveries; returns the time
    /// between the two.
    pub async fn taken_over(&self, dead: &Node, others: &[Node], count: f64) -> Duration {
        until("others know that it is dead", PATIENCE, || async {
            let cluster = others[0].cluster().await;
            let members = cluster.map(|cluster| cluster.nodes).unwrap_or_default();
            let mut members = members.into_iter();
            members.any(|member| member.name == dead.name() && member.state == "dead")
        })
        .await;
        let known = Instant::now();
        until("it is taken over", PATIENCE, || async {
            taken_over(others).await >= count
        })
        .await;
        known.elapsed()
    }

    /// Waits until each accepted event was delivered to the first function, and is a dead letter of the second, with the same
    /// list on every node.
    #[expect(
        clippy::print_stdout,
        reason = "the result belongs in the output of the test"
    )]
    pub async fn assert_all_delivered(&self, nodes: &[Node]) {
        let accepted = self.accepted();
        for (what, hook) in [("taken", &self.takes), ("refused", &self.refuses)] {
            let what = format!("all {} accepted events were {what}", accepted.len());
            until(&what, PATIENCE, || async {
                let received = hook.ids();
                accepted.iter().all(|id| received.contains_key(id))
            })
            .await;
        }
        until("nothing waits or runs", PATIENCE, || async {
            sum(nodes, "gateway_events_backlog").await == 0.0
        })
        .await;
        until("each is a dead letter, everywhere", PATIENCE, || async {
            let dead = future::join_all(nodes.iter().map(dead_letters)).await;
            let is_whole = accepted.iter().all(|id| dead[0].contains_key(id));
            is_whole && dead.iter().all(|others| *others == dead[0])
        })
        .await;
        let times = self.takes.ids();
        let twice = accepted.iter().filter(|id| times[*id] > 1).count();
        let count = accepted.len();
        println!("accepted {count}, lost 0, delivered more than once {twice}");
    }
}

/// The number of deliveries that these nodes have taken over.
pub async fn taken_over(nodes: &[Node]) -> f64 {
    sum(nodes, "hearth_deliveries_taken_over_total").await
}

async fn sum(nodes: &[Node], metric: &str) -> f64 {
    let values = nodes.iter().map(|node| node.metric(metric, ""));
    future::join_all(values).await.iter().sum()
}

/// The number of dead letters that a node lists, by the id of their event.
async fn dead_letters(node: &Node) -> BTreeMap<String, usize> {
    let mut dead = BTreeMap::new();
    for letter in node.dead_letters().await {
        let id = letter["eventId"]
            .as_str()
            .expect("a dead letter has an event");
        *dead.entry(id.to_owned()).or_default() += 1;
    }
    dead
}
