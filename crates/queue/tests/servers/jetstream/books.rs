//! The counts of a node, and what an audit finds when records are missing in NATS.

use futures_util::StreamExt;
use queue::Outcome;
use queue::backend::Change;
use serde_json::json;
use test_servers::Link;

use super::*;

/// Deletes all records of deliveries.
async fn purge_held(nats: &Nats, cluster: &str) {
    let client = async_nats::connect(nats.url()).await.unwrap();
    let purge = format!("$JS.API.STREAM.PURGE.hearth-{cluster}-held");
    let body = json!({}).to_string();
    let answer = client.request(purge, body.into()).await.unwrap();
    let answer = String::from_utf8_lossy(&answer.payload).into_owned();
    assert!(answer.contains("\"success\":true"), "{answer}");
}

#[tokio::test]
async fn a_record_that_was_deleted_by_hand_is_missed_for_good() {
    let nats = Nats::temporary().await;
    let mut options = options(&nats.url(), "c");
    options.settings.sweep_interval = Duration::from_millis(200);
    let queue = open(options).await;
    queue
        .enqueue(conformance::deliveries("f", 1))
        .await
        .unwrap();
    queue
        .enqueue(conformance::deliveries("f", 3))
        .await
        .unwrap();
    let leased = next(&queue).await;
    let settled = queue.settle(&leased[0].lease, Outcome::Delivered).await;
    settled.unwrap();
    let audit = queue.audit().await.unwrap();
    assert_eq!((audit.held, audit.drift()), (3, 0), "{}", audit.counts);
    purge_held(&nats, "c").await;
    // An audit skips a record that the sweep is checking at that moment.
    let finds_the_loss = async || queue.audit().await.unwrap().drift() == 3;
    until("an audit finds the loss", finds_the_loss).await;
    // The next sweep drops the deliveries, and does not count them as taken over by another node.
    until("it is forgotten", async || queue.stats().leased == 0).await;
    let audit = queue.audit().await.unwrap();
    assert_eq!((audit.held, audit.drift()), (0, 3), "{}", audit.counts);
    assert_eq!(audit.counts.count(Change::GivenUp), 0);
}

/// The node learns of the takeover from a write that times out after its session is held again.
#[tokio::test]
async fn record_that_a_peer_has_ended_during_a_slow_write_is_not_missed() {
    let nats = Nats::temporary().await;
    let link = Link::to(nats.address()).await;
    let url = format!("nats://{}", link.address());
    let mut options = with_short_session(options_of("cut", &url, "c"));
    options.settings.operation_timeout = 4 * SHORT_SESSION;
    let cut = open(options).await;
    let other = open(with_short_session(options_of("other", &nats.url(), "c"))).await;
    let pair = conformance::deliveries("unanswered", 2);
    cut.enqueue(pair).await.unwrap();
    let first = next(&cut).await.remove(0);
    link.lose_responses_from(&["unanswered"]);
    let take_over = async {
        let taken = next(&other).await.remove(0);
        let settled = other.settle(&taken.lease, Outcome::Delivered).await;
        settled.unwrap();
        link.heal();
    };
    let _ = tokio::join!(cut.settle(&first.lease, Outcome::Delivered), take_over);
    until("it is forgotten", async || cut.stats() == Stats::default()).await;
    let audit = cut.audit().await.unwrap();
    assert_eq!(audit.drift(), 0, "{}", audit.counts);
    assert_eq!(audit.counts.count(Change::GivenUp), 1);
}

/// NATS compares a filter with every subject of the backlog, and stores no heartbeat of the node meanwhile.
#[tokio::test]
async fn sweep_and_audit_scan_the_stream_without_a_filter() {
    let nats = Nats::temporary().await;
    let client = async_nats::connect(nats.url()).await.unwrap();
    let subject = "$JS.API.CONSUMER.CREATE.hearth-c-held";
    let mut requests = client.subscribe(subject).await.unwrap();
    // The response shows that the server has the subscription.
    client.request("$JS.API.INFO", "".into()).await.unwrap();

    // Opening includes a sweep.
    let queue = open(options(&nats.url(), "c")).await;
    queue.audit().await.unwrap();
    client.publish(subject, "end".into()).await.unwrap();

    let mut scans = 0;
    while let Some(request) = timeout(PATIENCE, requests.next()).await.unwrap()
        && request.payload != "end"
    {
        let request: serde_json::Value = serde_json::from_slice(&request.payload).unwrap();
        assert_eq!(request["config"]["headers_only"], true, "{request}");
        assert!(request["config"]["filter_subject"].is_null(), "{request}");
        scans += 1;
    }
    assert!(scans >= 2, "{scans} scans");
}
