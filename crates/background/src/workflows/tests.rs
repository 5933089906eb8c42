//! Workflows as the work of jobs, events and schedules.

use std::sync::Arc;
use std::time::Duration;

use actors::invoker::FailedInvocation;
use catalog::testing::TestCatalog;
use catalog::{Quotas, Reader, Registry};
use config::Settings;
use parking_lot::Mutex;
use protocol::invocation::{Body, StartKind, TraceContext};
use protocol::{ExecutionId, Function, InvocationId, Phases, Reply, ScheduleRecord, Space};
use queue::backend::{Permits, conformance, memory};
use queue::{Attempt, Deliver, MemoryQueue, Outcome, Queue};
use serde_json::{Value, json};
use store::{MemoryStore, Store};
use tokio::sync::watch;
use workflows::{ErrorObject, Filter, Status, Workflows};

use super::*;
use crate::executions::{Options, submit};
use crate::fixtures::until;
use crate::scheduler::{Fire, Slot, SlotOutcome};
use crate::testing::Posts;
use crate::{DeliveryInvoker, Destinations, Executions};

mod grouped;

/// A node whose functions end their workflows with this status.
#[derive(Debug)]
struct Scripted {
    registry: Reader<Registry>,
    status: Mutex<&'static str>,
    /// The payloads of its invocations.
    payloads: Mutex<Vec<String>>,
}

#[boxed_async]
impl Node for Scripted {
    fn registry(&self) -> Arc<Registry> {
        self.registry.get()
    }

    async fn invoke(&self, request: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let payload = String::from_utf8_lossy(&request.payload).into_owned();
        self.payloads.lock().push(payload);
        let status = *self.status.lock();
        let answer =
            json!({"Status": status, "Result": "7", "Error": {"ErrorMessage": "no stock"}});
        Ok(CompletedInvocation {
            reply: Reply {
                status: 200,
                body: Body::Whole(answer.to_string().into()),
                ..Reply::default()
            },
            node: "n1".into(),
            start: StartKind::Warm,
            is_forwarded: false,
            phases: Phases::default(),
            rate_limit_status: None,
        })
    }

    fn quotas(&self) -> Option<&Quotas> {
        None
    }
}

struct Shop {
    records: TestCatalog,
    node: Arc<Scripted>,
    queue: Arc<MemoryQueue>,
    emitter: Arc<Emitter>,
    posts: Arc<Posts>,
}

fn order(is_durable: bool) -> Function {
    let provider = json!({"command": ["a"], "contract": "lambda"});
    let delivery =
        json!({"onSuccess": {"url": "http://h/good"}, "onFailure": {"url": "http://h/bad"}});
    let body = json!({"type": "process", "provider": provider, "durable": is_durable, "delivery": delivery});
    Function::parse("default", Some("order"), body.to_string().as_bytes()).unwrap()
}

impl Shop {
    async fn start(is_durable: bool) -> Self {
        let settings = Settings::default();
        let store = Arc::new(MemoryStore::new()) as Arc<dyn Store>;
        let records = TestCatalog::start(Arc::clone(&store));
        records.catalog.create(order(is_durable)).await.unwrap();
        let new_queue = || {
            Arc::new(MemoryQueue::new(
                conformance::limits(),
                memory::Meters::none(),
            ))
        };
        let queue = new_queue();
        let posts = Arc::new(Posts::default());
        let workflows = Arc::new(Workflows::new(workflows::Args {
            settings: settings.workflows.clone(),
            bytes_max: 1 << 30,
            lambda: settings.lambda.clone(),
            node_name: "n1".into(),
            store: Arc::clone(&store),
            queue: Arc::clone(&queue) as _,
            registry: records.registry.clone(),
            catalog: records.catalog.clone(),
            packages: None,
            is_fenced: true,
        }));
        let node = Arc::new(Scripted {
            registry: records.registry.clone(),
            status: Mutex::new("FAILED"),
            payloads: Mutex::default(),
        });
        let emitter = Emitter::new(
            Arc::clone(&node) as _,
            Executions::new(store, settings.executions.clone(), "n1".into()),
            Arc::clone(&queue) as _,
            new_queue(),
            Destinations {
                settings: settings.destinations.clone(),
                post: Arc::clone(&posts) as _,
                messages: Arc::clone(&posts) as _,
            },
        );
        let emitter = Arc::new(emitter.with_workflows(Arc::clone(&workflows)));
        workflows.set_end_hook(Arc::downgrade(&emitter) as _);
        Self {
            records,
            node,
            queue,
            emitter,
            posts,
        }
    }

    /// Submits the job with the key `A-17` and a callback.
    async fn submit(&self) -> ExecutionId {
        self.submit_with("A-17", None).await
    }

    async fn submit_with(&self, key: &str, group: Option<&str>) -> ExecutionId {
        let request = Request {
            id: InvocationId::random(),
            space: Space::default_space(),
            function_id: "order".parse().unwrap(),
            version: None,
            payload: "17".into(),
            content_type: "application/json".to_owned(),
            call: None,
            trace: TraceContext::default(),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        };
        let options = Options {
            key: Some(key.to_owned()),
            group: group.map(str::to_owned),
            callback: Some("http://h/back".to_owned()),
            ..Options::default()
        };
        let age_max = Duration::from_mins(1);
        let submitted = Box::pin(submit(
            self.emitter.jobs(),
            request.into(),
            &options,
            age_max,
        ));
        submitted.await.unwrap().0
    }

    /// Makes one delivery, and repeats it as after a crash unless it is a notification; false if none is due.
    async fn deliver_twice(&self) -> bool {
        let mut leased = self
            .queue
            .lease(Permits { free: 1, total: 1 })
            .await
            .unwrap();
        let Some(leased) = leased.pop() else {
            return false;
        };
        let deliver = DeliveryInvoker::new(Arc::clone(&self.emitter), self.queue.guarantee());
        let attempt = Attempt::new(&*self.queue, &leased, 1, watch::channel(false).1);
        deliver.deliver(&attempt).await.unwrap();
        if !matches!(leased.delivery.origin, queue::Origin::End(_)) {
            deliver.deliver(&attempt).await.unwrap();
        }
        self.queue
            .settle(&leased.lease, Outcome::Void)
            .await
            .unwrap();
        true
    }

    /// Delivers all that is due, and returns the notifications by URL.
    async fn notifications(&self) -> Vec<(String, Value)> {
        while self.deliver_twice().await {}
        let letters = std::mem::take(&mut *self.posts.letters.lock());
        let mut all: Vec<_> = letters
            .into_iter()
            .map(|(url, letter)| (url, serde_json::from_slice::<Value>(&letter.body).unwrap()))
            .collect();
        all.sort_by(|one, other| one.0.cmp(&other.0));
        all
    }

    async fn heads(&self) -> Vec<Head> {
        let space = Space::default_space();
        let filter = Filter::default();
        let page = self
            .emitter
            .workflows()
            .unwrap()
            .list(&space, &filter, None, 9);
        page.await.unwrap().heads
    }
}

#[tokio::test]
async fn job_becomes_one_workflow_that_notifies_like_one_started_directly() {
    for was_durable in [false, true] {
        let shop = Box::pin(Shop::start(was_durable)).await;
        let id = shop.submit().await;
        shop.records
            .catalog
            .update(order(true), None)
            .await
            .unwrap();
        assert_eq!(shop.submit().await, id);
        let told = shop.notifications().await;
        let urls: Vec<_> = told.iter().map(|(url, _)| url.as_str()).collect();
        assert_eq!(urls, ["http://h/back", "http://h/bad"]);
        for (_, data) in &told {
            assert_eq!(data["execution"], id.to_string());
            assert_eq!(data["payload"]["value"], 17);
            assert_eq!(data["error"]["message"], "no stock");
        }
        assert_eq!(shop.submit().await, id);
        let heads = shop.heads().await;
        let heads: Vec<_> = heads.iter().map(|head| (head.id, head.status)).collect();
        assert_eq!(heads, [(id, Status::Failed)]);
        let job = shop
            .emitter
            .executions()
            .get(&Space::default_space(), id)
            .await;
        assert!(job.is_err(), "{job:?}");
    }
}

#[tokio::test]
async fn slots_are_skipped_and_nobody_is_notified_until_the_workflow_has_ended() {
    let shop = Box::pin(Shop::start(true)).await;
    *shop.node.status.lock() = "SUCCEEDED";
    let record = br#"{"scheduleId":"a","every":"1s","functionId":"order","overlap":"skip"}"#;
    let schedule = Arc::new(ScheduleRecord::parse("default", None, record).unwrap());
    let fire = async |number: u64| {
        let slot = Slot {
            schedule: Arc::clone(&schedule),
            slot_ms: 1_700_000_000_000 + number * 1_000,
        };
        shop.emitter.fire(&slot).await.unwrap()
    };
    assert_eq!(fire(0).await, SlotOutcome::Queued);
    assert!(shop.deliver_twice().await);
    assert_eq!(fire(1).await, SlotOutcome::Skipped);
    let [(url, data)] = &shop.notifications().await[..] else {
        panic!("expected one notification");
    };
    assert_eq!(url, "http://h/good");
    assert_eq!(data["result"]["value"], 7);

    assert_eq!(fire(2).await, SlotOutcome::Queued);
    assert!(shop.deliver_twice().await);
    let heads = shop.heads().await;
    let head = heads
        .iter()
        .find(|head| head.status == Status::Running)
        .unwrap();
    let workflows = shop.emitter.workflows().unwrap();
    let error = ErrorObject::default();
    workflows.stop(&head.space, head.id, &error).await.unwrap();
    assert!(shop.notifications().await.is_empty());
    assert_eq!(fire(3).await, SlotOutcome::Queued);
}

#[tokio::test]
async fn workflow_holds_its_group_until_it_ends() {
    let shop = Shop::start(true).await;
    let mut function = order(true);
    function.delivery.as_mut().unwrap().concurrent_per_group = Some(1);
    shop.records.catalog.update(function, None).await.unwrap();
    let space = Space::default_space();
    let emitter = &shop.emitter;
    let is_queued = || shop.queue.stats().waiting > 0;
    let steps = async {
        let first = shop.submit_with("A-1", Some("ada")).await;
        let second = shop.submit_with("A-2", Some("ada")).await;
        until("the first is released", is_queued).await;
        shop.deliver_twice().await;
        let workflows = emitter.workflows().unwrap();
        let head = workflows.head(&space, first).await.unwrap();
        assert_eq!(head.name(), "A-1");
        assert_eq!(head.to_execution().group.as_deref(), Some("ada"));
        // Only the first workflow's own invocation is queued.
        assert_eq!(shop.queue.stats().waiting, 1);
        while workflows.head(&space, second).await.is_err() {
            until("there is work", is_queued).await;
            shop.deliver_twice().await;
        }
        let head = workflows.head(&space, first).await.unwrap();
        assert_eq!(head.status, Status::Failed);
    };
    let paused = watch::channel(false).1;
    let dispatcher = emitter.jobs().group_dispatcher();
    tokio::select! {
        () = dispatcher.run(&paused) => unreachable!(),
        () = Box::pin(steps) => {}
    }
}
