use std::time::{Duration, SystemTime};

use actors::invoker::Request;
use config::Settings;
use protocol::execution::Status;
use protocol::invocation::TraceContext;
use protocol::{Event, InvocationId, Space, Subscription};
use queue::backend::{conformance, memory};
use queue::{Attempt, Deliver, DeliveryGuarantee, MemoryQueue, Permits, Queue};
use serde_json::{Value, json};

use super::*;
use crate::deliver::DeliveryInvoker;
use crate::executions::{self, Options, StartTime};
use crate::fixtures::{TestNode, until};
use crate::testing::Queues;

/// A node on which `f` has these delivery settings and subscribes to `again`, and `g` allows one hop.
fn start(delivery: &Value) -> (Arc<TestNode>, Queues) {
    let functions = [("f", delivery), ("g", &json!({"hopsMax": 1}))].map(|(id, delivery)| {
        let provider = json!({"url": "http://a.example/"});
        let record = json!({"space": "default", "functionId": id, "type": "http", "provider": provider, "delivery": delivery});
        serde_json::from_value::<Function>(record).unwrap()
    });
    let subscription = Subscription::parse("default", br#"{"event":"again","functionId":"f"}"#);
    let node = Arc::new(TestNode::default());
    let registry = catalog::testing::registry(functions, [subscription.unwrap()]);
    *node.registry.lock() = Arc::new(registry);
    let queues = Queues::start(&Settings::default(), Arc::clone(&node) as _, None);
    (node, queues)
}

fn chain(hops: u32) -> Arc<Chain> {
    let mut chain = Chain::made_by(None, &"g".parse().unwrap());
    chain.hops = hops;
    Arc::new(chain)
}

fn deliveries(queues: &Queues, hops: u32) -> Vec<queue::Delivery> {
    let mut event = Event::of_json("again", "/", &1, 0);
    event.attributes.chain = Some(chain(hops));
    let emitter = &queues.emitter;
    emitter
        .internal_deliveries(&Space::default_space(), &event, "/")
        .unwrap()
}

/// Waits until the queue is empty, and returns the function and the hops of each call.
async fn calls(node: &TestNode, queues: &Queues) -> Vec<String> {
    until("all is delivered", || {
        queues.custom.stats() == queue::Stats::default()
    })
    .await;
    let requests = node.requests.lock();
    let describe = |request: &Request| {
        let hops = request.trace.chain.as_ref().unwrap().hops;
        format!("{} {hops}", request.function_id)
    };
    requests.iter().map(describe).collect()
}

#[tokio::test(start_paused = true)]
async fn event_beyond_the_limit_reaches_only_destinations() {
    let on_failure = json!({"hopsMax": 3, "onFailure": {"function": "g"}});
    let on_success = json!({"hopsMax": 3, "onSuccess": {"function": "g"}});
    for (delivery, hops, expected) in [
        (json!({"hopsMax": 3}), 2, vec!["f 3"]),
        (json!({"hopsMax": 3}), 3, vec![]),
        (json!({"hopsMax": 0}), 5_000, vec!["f 5001"]),
        (json!(null), 5_000, vec!["f 5001"]),
        (on_success, 2, vec!["f 3", "g 4"]),
        (on_failure.clone(), 3, vec!["g 4"]),
        // A destination that emits the event again does not keep the loop going.
        (on_failure, 9, vec![]),
    ] {
        let (node, queues) = start(&delivery);
        queues
            .custom
            .enqueue(deliveries(&queues, hops))
            .await
            .unwrap();
        assert_eq!(calls(&node, &queues).await, expected, "{delivery} {hops}");
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_event_shows_its_loop_and_can_be_redriven() {
    let (node, queues) = start(&json!({"hopsMax": 3}));
    let deliver = DeliveryInvoker::new(Arc::clone(&queues.emitter), DeliveryGuarantee::AtLeastOnce);
    let delivery = deliveries(&queues, 3).remove(0);
    let queue = MemoryQueue::new(conformance::limits(), memory::Meters::none());
    queue.enqueue(vec![delivery]).await.unwrap();
    let leased = queue
        .lease(Permits { free: 1, total: 1 })
        .await
        .unwrap()
        .remove(0);
    let try_delivery = async |is_redriven| {
        let mut leased = leased.clone();
        Arc::make_mut(&mut leased.delivery).is_redriven = is_redriven;
        let attempt = Attempt::new(&queue, &leased, 1, tokio::sync::watch::channel(false).1);
        deliver.deliver(&attempt).await
    };
    let stopped = try_delivery(false).await.unwrap_err();
    assert_eq!(
        stopped.message,
        "loop stopped after 3 hops without a delay: ... -> g -> f; function f allows 3 (delivery.hopsMax, where 0 allows loops)"
    );
    try_delivery(true).await.unwrap();
    assert_eq!(calls(&node, &queues).await, ["f 1"]);
}

#[tokio::test(start_paused = true)]
async fn execution_beyond_the_limit_fails_unless_it_is_delayed() {
    for (hops, start_at, status, expected) in [
        (2, StartTime::Now, Status::Succeeded, vec!["f 3"]),
        (3, StartTime::Now, Status::Failed, vec![]),
        (
            3,
            StartTime::After(Duration::from_millis(5)),
            Status::Succeeded,
            vec!["f 1"],
        ),
    ] {
        let (node, queues) = start(&json!({"hopsMax": 3}));
        let request = Request {
            id: InvocationId::random(),
            space: Space::default_space(),
            function_id: "f".parse().unwrap(),
            version: None,
            payload: "1".into(),
            content_type: String::new(),
            call: None,
            trace: TraceContext {
                chain: Some(chain(hops)),
                ..TraceContext::default()
            },
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        };
        let options = Options {
            start: start_at,
            ..Options::default()
        };
        let age_max = Duration::from_mins(1);
        let submitted =
            executions::submit(queues.emitter.jobs(), request.into(), &options, age_max);
        let (id, _) = submitted.await.unwrap();
        queues.release_delayed(Duration::from_secs(1)).await;
        assert_eq!(calls(&node, &queues).await, expected, "{start_at:?}");
        let stored = queues
            .emitter
            .executions()
            .get(&Space::default_space(), id)
            .await;
        assert_eq!(stored.unwrap().0.status, status, "{start_at:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn loop_is_stopped_on_a_node_with_a_fast_clock() {
    let (node, queues) = start(&json!({"hopsMax": 3}));
    let mut deliveries = deliveries(&queues, 3);
    // `accepted_at` is in cluster time, which is five seconds behind this machine's clock.
    deliveries[0].accepted_at = SystemTime::now() - Duration::from_secs(5);
    queues.custom.enqueue(deliveries).await.unwrap();
    assert_eq!(calls(&node, &queues).await, [""; 0]);
}
