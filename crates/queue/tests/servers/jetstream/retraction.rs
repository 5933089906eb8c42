//! A node that has lost a delivery retracts the dead letter that it wrote for it. That must never remove the only record of
//! the delivery.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use test_servers::Link;

use super::nodes::dlq_outcome;
use super::*;

/// Reads and writes the streams of the cluster `c` as another node would.
struct Streams(async_nats::Client);

/// A copy of a message in a stream.
struct Message {
    subject: String,
    owner: String,
    body: Vec<u8>,
}

impl Streams {
    async fn connect(nats: &Nats) -> Self {
        Self(async_nats::connect(nats.url()).await.unwrap())
    }

    async fn request(&self, action: &str, body: Value) -> Value {
        let subject = format!("$JS.API.STREAM.MSG.{action}");
        let response = self.0.request(subject, body.to_string().into()).await;
        serde_json::from_slice(&response.unwrap().payload).unwrap()
    }

    async fn read(&self, stream: &str, subject: String) -> Message {
        let query = json!({ "last_by_subj": subject });
        let found = self.request(&format!("GET.hearth-c-{stream}"), query).await;
        let decode =
            |field: &str| BASE64_STANDARD.decode(found["message"][field].as_str().unwrap());
        let headers = String::from_utf8(decode("hdrs").unwrap()).unwrap();
        let mut lines = headers.lines();
        let owner = lines.find_map(|line| line.strip_prefix("Hearth-Owner: "));
        Message {
            subject,
            owner: owner.unwrap().to_owned(),
            body: decode("data").unwrap(),
        }
    }

    /// Returns the new sequence of the message.
    async fn write(&self, message: Message) -> u64 {
        let mut headers = async_nats::HeaderMap::new();
        headers.insert("Hearth-Owner", message.owner);
        let put = self
            .0
            .request_with_headers(message.subject, headers, message.body.into());
        let response: Value = serde_json::from_slice(&put.await.unwrap().payload).unwrap();
        response["seq"].as_u64().unwrap()
    }

    async fn retract(&self, sequence: u64) {
        self.request("DELETE.hearth-c-dead", json!({ "seq": sequence }))
            .await;
    }
}

/// A node that dies between writing a dead letter and ending the delivery leaves one dead letter, even if it turns out to be alive.
#[tokio::test]
async fn dead_letter_is_kept_by_the_node_that_takes_over() {
    let nats = Nats::temporary().await;
    let streams = Streams::connect(&nats).await;
    let options = || options(&nats.url(), "c");
    let queue = open(options()).await;
    let sent = conformance::deliveries("f", 1).remove(0);
    queue.enqueue(vec![sent.clone()]).await.unwrap();
    let subject = format!("hearth.c.held.one.{}", sent.id);
    let record = streams.read("held", subject).await;
    let leased = queue.lease(MANY).await.unwrap().remove(0);
    queue.settle(&leased.lease, dlq_outcome()).await.unwrap();
    let written = queue.find_in_dlq(sent.id).await.unwrap().unwrap().position;
    drop(queue);
    // Restores the record, as if it had not been deleted yet.
    streams.write(record).await;
    let after = open(options()).await;
    assert_eq!(after.stats().waiting, 0);
    streams.retract(written).await;
    let kept = after.find_in_dlq(sent.id).await.unwrap();
    assert!(kept.is_some_and(|letter| letter.position > written));
    assert_eq!(after.stats().dead, 1);
}

/// The former holder writes its dead letter after the takeover, and retracts it after the new holder has failed too.
#[tokio::test]
async fn late_dead_letter_is_kept_by_the_node_that_relies_on_it() {
    let nats = Nats::temporary().await;
    let streams = Streams::connect(&nats).await;
    let former = open(options_of("former", &nats.url(), "c")).await;
    let sent = conformance::deliveries("f", 1).remove(0);
    former.enqueue(vec![sent.clone()]).await.unwrap();
    let leased = next(&former).await.remove(0);
    former.settle(&leased.lease, dlq_outcome()).await.unwrap();
    let subject = format!("hearth.c.dead.{}", sent.id);
    let letter = streams.read("dead", subject).await;

    let holder = open(options_of("holder", &nats.url(), "c")).await;
    assert_eq!(holder.redrive(sent.id).await, Ok(true));
    let leased = next(&holder).await.remove(0);
    let written = streams.write(letter).await;
    holder.settle(&leased.lease, dlq_outcome()).await.unwrap();
    streams.retract(written).await;
    assert!(holder.find_in_dlq(sent.id).await.unwrap().is_some());
}

/// NATS stores the record without the dead delivery, but its response is lost, and a peer takes over the rest.
#[tokio::test]
async fn dead_letter_is_kept_if_the_record_was_rewritten_without_a_response() {
    let nats = Nats::temporary().await;
    let link = Link::to(nats.address()).await;
    let url = format!("nats://{}", link.address());
    let mut options = with_short_session(options_of("cut", &url, "c"));
    options.settings.operation_timeout = SHORT_SESSION;
    let cut = open(options).await;
    let other = open(with_short_session(options_of("other", &nats.url(), "c"))).await;
    cut.enqueue(conformance::deliveries("f", 2)).await.unwrap();
    let leased = lease_at_least(&cut, 2).await;
    let [dead, running] = [leased[0].lease, leased[1].lease];
    link.lose_responses_from(&["hearth.c.held.many."]);
    cut.settle(&dead, dlq_outcome()).await.unwrap();
    let taken = next(&other).await;
    assert_eq!((taken.len(), taken[0].lease.id), (1, running.id));
    link.heal();
    until("it knows that it has nothing", async || {
        cut.stats().leased == 0
    })
    .await;
    // This request follows any retraction on the same connection.
    assert!(cut.find_in_dlq(dead.id).await.unwrap().is_some());
}
