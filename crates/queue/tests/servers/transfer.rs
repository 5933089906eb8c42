//! The content of an embedded queue moves to etcd and to NATS.

use std::assert_matches;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use protocol::{Component, Effect, ErrorCode, Failure};
use queue::backend::transfer::{Error, Export};
use queue::backend::{conformance, embedded};
use queue::{Delivery, DeliveryId, EmbeddedQueue, Outcome, Permits, Queue};
use store::etcd::Members;
use store::etcd::testing::settings;
use test_servers::{Etcd, Nats};
use tokio::time::Instant;

use crate::until;

const MANY: Permits = Permits {
    free: 10_000,
    total: 10_000,
};
const HOUR: Duration = Duration::from_hours(1);
/// More deliveries than fit in one etcd transaction.
const FRESH_LEN: u32 = 130;

/// The export of a queue with fresh deliveries, a delayed one, two that failed once, of which one is due, and a dead letter.
struct Source {
    export: Export,
    fresh: Vec<DeliveryId>,
    retried: DeliveryId,
    dead: DeliveryId,
    /// All were accepted before.
    accepted_by: Instant,
}

impl Source {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = embedded::Options::for_tests();
        let queue = EmbeddedQueue::open(dir.path(), options, embedded::Meters::none()).unwrap();
        let retry = |after| Outcome::Retry {
            after,
            counts: true,
        };
        let code = ErrorCode::FunctionFailed;
        let effect = Effect::Finished;
        let dead_letter = Outcome::DeadLetter {
            reason: Failure::new(code, Component::Function, effect, "status 404"),
            answer: Bytes::from_static(b"the answer"),
        };
        let dead = fail_once(&queue, "dead", dead_letter).await;
        fail_once(&queue, "later", retry(HOUR)).await;
        let retried = fail_once(&queue, "retried", retry(Duration::ZERO)).await;
        let mut delayed = conformance::deliveries("delayed", 1);
        delayed[0].not_before = Some(SystemTime::now() + HOUR);
        queue.enqueue(delayed).await.unwrap();
        let deliveries = conformance::deliveries("fresh", FRESH_LEN);
        let fresh = deliveries.iter().map(|delivery| delivery.id).collect();
        queue.enqueue(deliveries).await.unwrap();
        drop(queue);
        Self {
            accepted_by: Instant::now(),
            export: embedded::export(dir.path(), options).unwrap(),
            fresh,
            retried,
            dead,
        }
    }

    async fn check(&self, queue: &dyn Queue) {
        let waiting = self.fresh.len() + 3;
        assert_eq!(self.export.waiting_len(), waiting);
        assert_eq!(self.export.dead_len(), 1);
        until("all were taken over", async || {
            queue.stats().waiting == waiting
        })
        .await;
        let age_min = self.accepted_by.elapsed();
        let mut leased = Vec::new();
        until("those that are due were leased", async || {
            for one in queue.lease(MANY).await.unwrap() {
                queue.settle(&one.lease, Outcome::Delivered).await.unwrap();
                leased.push(one);
            }
            leased.len() > self.fresh.len()
        })
        .await;
        assert!(queue.lease(MANY).await.unwrap().is_empty());
        assert_eq!(queue.stats().waiting, 2);

        let retried = leased.iter().find(|one| one.lease.id == self.retried);
        let retried = retried.unwrap();
        assert_eq!(retried.attempts, 1);
        assert!(retried.age >= age_min, "{retried:?}");
        for id in &self.fresh {
            let fresh = leased.iter().find(|one| one.lease.id == *id).unwrap();
            assert_eq!((fresh.attempts, fresh.delivery.event.len()), (0, 100));
        }
        assert_eq!(queue.list_dlq(0, 10).await.unwrap().len(), 1);
        let letter = queue.find_in_dlq(self.dead).await.unwrap().unwrap();
        assert_eq!(letter.attempts, 1);
        assert_eq!(letter.reason.message, "status 404");
        assert_eq!(letter.answer, "the answer");
    }
}

/// Enqueues a delivery, and ends its first attempt.
async fn fail_once(queue: &EmbeddedQueue, function: &str, outcome: Outcome) -> DeliveryId {
    let deliveries = conformance::deliveries(function, 1);
    queue.enqueue(deliveries).await.unwrap();
    let lease = queue.lease(MANY).await.unwrap()[0].lease;
    queue.start(&lease, true).await.unwrap();
    queue.settle(&lease, outcome).await.unwrap();
    lease.id
}

async fn import_to_etcd(etcd: &Etcd, export: &Export) -> Result<(), Error> {
    let settings = settings([etcd.url()]);
    let members = Members::new(&settings).await.unwrap();
    let node: protocol::NodeId = "n1".parse().unwrap();
    queue::backend::etcd::import(&members, &settings, "test", &node, export).await
}

#[tokio::test]
async fn repeated_import_to_etcd_keeps_each_delivery_once_with_its_state() {
    let source = Source::new().await;
    let etcd = Etcd::temporary().await;
    for _ in 0..2 {
        import_to_etcd(&etcd, &source.export).await.unwrap();
    }
    let queue = crate::etcd::Cluster::on(&etcd).node("n1").await;
    source.check(&queue).await;
    // Etcd drops letters by their position.
    let letter = queue.find_in_dlq(source.dead).await.unwrap().unwrap();
    let position = SystemTime::UNIX_EPOCH + Duration::from_micros(letter.position);
    assert_eq!(position, letter.died_at);
}

#[tokio::test]
async fn repeated_import_to_nats_keeps_each_delivery_once_with_its_state() {
    let source = Source::new().await;
    let nats = Nats::temporary().await;
    let mut options = crate::jetstream::options(&nats.url(), "c");
    options.limits = embedded::Options::for_tests().limits;
    for _ in 0..2 {
        let import = queue::backend::jetstream::import(&options, &source.export);
        import.await.unwrap();
    }
    source.check(&crate::jetstream::open(options).await).await;
}

#[tokio::test]
async fn delivery_too_large_for_etcd_is_named_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let options = embedded::Options::for_tests();
    let queue = EmbeddedQueue::open(dir.path(), options, embedded::Meters::none()).unwrap();
    let large = Delivery {
        event: vec![b'x'; 2 << 20].into(),
        ..conformance::deliveries("large", 1).remove(0)
    };
    let large_id = large.id;
    let small = conformance::deliveries("small", FRESH_LEN);
    queue.enqueue(small).await.unwrap();
    queue.enqueue(vec![large]).await.unwrap();
    drop(queue);
    let export = embedded::export(dir.path(), options).unwrap();
    // A write would fail with another error.
    let result = import_to_etcd(&Etcd::unstarted(), &export).await;
    assert_matches!(result, Err(Error::TooLarge { id, .. }) if id == large_id);
}
