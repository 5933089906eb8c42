use std::assert_matches;

use actors::invoker::{CompletedInvocation, Request, StartGate};
use boxed_async::boxed_async;
use catalog::testing::TestCatalog;
use protocol::invocation::TraceContext;
use protocol::{Function, InvocationId, Version};
use queue::backend::{Permits, conformance, memory};
use queue::{Attempt, MemoryQueue, Origin};
use serde_json::json;
use store::{FaultyStore, MemoryStore, Transaction, Write};
use support::clock::now_ms;
use tokio::sync::watch;

use super::*;
use crate::Status;

mod end;
mod reads;
mod resume;
mod retention;

const DAY_MS: u64 = 86_400_000;

/// A node with the durable function `f` and the plain function `plain`.
struct Node {
    workflows: Workflows,
    queue: Arc<MemoryQueue>,
    catalog: TestCatalog,
    space: Space,
}

fn function(id: &str, command: &str) -> Function {
    let provider = json!({"command": [command], "contract": "lambda"});
    let body = json!({"type": "process", "provider": provider, "durable": id == "f"});
    Function::parse("default", Some(id), body.to_string().as_bytes()).unwrap()
}

impl Node {
    async fn start(settings: WorkflowsSettings) -> Self {
        let node = Self::join(Arc::new(MemoryStore::new()), settings);
        for id in ["f", "plain"] {
            node.catalog
                .catalog
                .create(function(id, "one"))
                .await
                .unwrap();
        }
        node
    }

    fn join(store: Arc<dyn Store>, settings: WorkflowsSettings) -> Self {
        let catalog = TestCatalog::start(Arc::clone(&store));
        let queue = Arc::new(MemoryQueue::new(
            conformance::limits(),
            memory::Meters::none(),
        ));
        let workflows = Workflows::new(Args {
            bytes_max: settings.bytes_max.map_or(1 << 30, |size| size.0),
            settings,
            lambda: LambdaSettings::default(),
            node_name: "n1".into(),
            store,
            queue: Arc::clone(&queue) as _,
            registry: catalog.registry.clone(),
            catalog: catalog.catalog.clone(),
            packages: None,
            is_fenced: true,
        });
        let space = Space::default_space();
        Self {
            workflows,
            queue,
            catalog,
            space,
        }
    }

    fn store(&self) -> &Arc<dyn Store> {
        &self.workflows.args.store
    }

    async fn begin(&self, name: Option<&str>, input: &Value) -> Result<Head, Error> {
        let request = Request {
            id: InvocationId::random(),
            space: self.space.clone(),
            function_id: "f".parse().unwrap(),
            version: None,
            payload: input.to_string().into(),
            content_type: String::new(),
            call: None,
            trace: TraceContext::default(),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        };
        let start = StartOptions {
            name: name.map(str::to_owned),
            ..StartOptions::default()
        };
        self.workflows.start(&request, start).await
    }

    /// Delivers until nothing is due.
    async fn work(&self) {
        self.work_with(self).await;
    }

    async fn work_with(&self, functions: &dyn FunctionCaller) {
        while let [leased] = &self
            .queue
            .lease(Permits { free: 1, total: 1 })
            .await
            .unwrap()[..]
        {
            let Origin::Workflow(id) = leased.delivery.origin else {
                panic!("{leased:?}")
            };
            let attempt = Attempt::new(&*self.queue, leased, 1, watch::channel(false).1);
            self.workflows
                .deliver(&attempt, id, functions)
                .await
                .unwrap();
            self.queue
                .settle(&leased.lease, queue::Outcome::Void)
                .await
                .unwrap();
        }
    }

    async fn keys(&self) -> Vec<String> {
        let entries = self.store().list("workflows/").await.unwrap().entries;
        entries.into_iter().map(|entry| entry.key).collect()
    }

    async fn timeline(&self, id: ExecutionId) -> Vec<protocol::workflow::TimelineOperation> {
        let read = self
            .workflows
            .read(&self.space, id, |state| state.timeline(0, 10).operations);
        read.await.unwrap()
    }
}

/// `plain` echoes. `f` starts the operation that its input describes, and returns the result of that.
#[boxed_async]
impl FunctionCaller for Node {
    async fn call(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Failure> {
        gate.start().await?;
        if request.function_id.as_str() == "plain" {
            return Ok(self.workflows.completed(request.payload));
        }
        let payload: Value = serde_json::from_slice(&request.payload).unwrap();
        let operations = &payload["InitialExecutionState"]["Operations"];
        let input = operations[0]["ExecutionDetails"]["InputPayload"]
            .as_str()
            .unwrap();
        let answer = if input == "null" || operations[1]["Status"] == "SUCCEEDED" {
            json!({"Status": "SUCCEEDED", "Result": operations[1]["ChainedInvokeDetails"]["Result"]})
        } else {
            let body = format!(
                r#"{{"CheckpointToken": {}, "Updates": [{input}]}}"#,
                payload["CheckpointToken"]
            );
            let id =
                crate::execution_id_of(payload["DurableExecutionArn"].as_str().unwrap()).unwrap();
            let key = (&self.space, id);
            let checkpoint = Checkpoint::parse(body.as_bytes()).unwrap();
            let foreign = self
                .workflows
                .checkpoint(key, Some(&"plain".parse().unwrap()), &checkpoint)
                .await;
            assert_matches!(foreign, Err(Error::Refused(TransitionError::StaleToken)));
            self.workflows
                .checkpoint(key, Some(&request.function_id), &checkpoint)
                .await?;
            json!({"Status": "PENDING"})
        };
        Ok(self.workflows.completed(answer.to_string().into()))
    }
}

fn callback() -> Value {
    json!({"Id": "c", "Type": "CALLBACK", "Action": "START"})
}

#[tokio::test]
async fn call_of_a_plain_function_ends_and_retention_leaves_no_key() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let call = json!({"Id": "c", "Type": "CHAINED_INVOKE", "Action": "START", "Payload": "7", "ChainedInvokeOptions": {"FunctionName": "plain"}});
    let id = node.begin(Some("order-1"), &call).await.unwrap().id;
    node.work().await;
    let (head, outcome) = node.workflows.wait(&node.space, id).await.unwrap();
    assert_eq!(
        (head.status, outcome.result.as_deref()),
        (Status::Succeeded, Some("7"))
    );
    assert_eq!(node.begin(Some("order-1"), &call).await.unwrap().id, id);
    let other = node.begin(Some("order-1"), &Value::Null).await;
    assert_matches!(other, Err(Error::NameTaken { .. }));
    let page = node
        .workflows
        .list(&node.space, &Filter::default(), None, 9)
        .await
        .unwrap();
    assert_eq!(page.heads.len(), 1, "the call is not listed");
    let called = node.timeline(id).await[0].execution.unwrap();
    let called = node.workflows.head(&node.space, called).await.unwrap();
    assert_eq!(called.function_id.as_str(), "plain");

    node.workflows
        .queue_timers(now_ms() + 13 * DAY_MS)
        .await
        .unwrap();
    assert!(node.workflows.head(&node.space, id).await.is_ok());
    for _ in 0..2 {
        node.workflows
            .queue_timers(now_ms() + 15 * DAY_MS)
            .await
            .unwrap();
    }
    assert_eq!(node.keys().await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn another_node_continues_work_whose_queue_was_lost() {
    let first = Node::start(WorkflowsSettings::default()).await;
    let id = first.begin(None, &Value::Null).await.unwrap().id;
    let second = Node::join(Arc::clone(first.store()), WorkflowsSettings::default());
    second.workflows.queue_timers(now_ms()).await.unwrap();
    assert_eq!(second.queue.stats().waiting, 0, "it is queued elsewhere");
    tokio::time::advance(Duration::from_secs(21)).await;
    second
        .workflows
        .queue_timers(now_ms() + 21_000)
        .await
        .unwrap();
    second.work().await;
    first.work().await;
    let head = first.workflows.head(&first.space, id).await.unwrap();
    assert_eq!((head.status, head.invocations), (Status::Succeeded, 1));
}

#[tokio::test]
async fn full_space_starts_nothing_while_its_workflows_go_on_and_old_ones_make_room() {
    let settings = serde_json::from_value(json!({"bytes_max": "30000B"})).unwrap();
    let node = Node::start(settings).await;
    let mut ids = Vec::new();
    let refused = loop {
        match node.begin(None, &callback()).await {
            Ok(head) => ids.push(head.id),
            Err(error) => break error,
        }
        node.work().await;
    };
    assert!(
        refused.to_string().contains("workflows.bytes_max"),
        "{refused}"
    );
    assert!(
        node.workflows
            .usage
            .admit_start(&"other".parse().unwrap())
            .is_ok()
    );
    for id in &ids {
        let callback = node.timeline(*id).await[0].callback_id.clone().unwrap();
        let action = CallbackAction::succeed(b"1").unwrap();
        node.workflows
            .callback(&node.space, &callback, &action)
            .await
            .unwrap();
        node.work().await;
        assert_eq!(
            node.workflows.head(&node.space, *id).await.unwrap().status,
            Status::Succeeded
        );
    }
    node.workflows.make_room(now_ms() + DAY_MS).await.unwrap();
    node.workflows
        .usage
        .exchange(&**node.store())
        .await
        .unwrap();
    assert!(node.begin(None, &callback()).await.is_ok());
    for (id, is_reduced) in [(ids[0], true), (ids[ids.len() - 1], false)] {
        let head = node.workflows.head(&node.space, id).await.unwrap();
        assert_eq!(head.is_reduced(), is_reduced);
    }
}

#[tokio::test(start_paused = true)]
async fn count_corrects_the_usage_and_keeps_changes_during_it() {
    let store = Arc::new(FaultyStore {
        answer_delay: Duration::from_millis(10),
        ..FaultyStore::default()
    });
    let node = Node::join(Arc::clone(&store) as _, WorkflowsSettings::default());
    node.catalog
        .catalog
        .create(function("f", "one"))
        .await
        .unwrap();
    let head = node.begin(None, &callback()).await.unwrap();
    let usage = &node.workflows.usage;
    usage.resize(&node.space, 0, 5000);
    let change = async {
        // By then, the count reads heads.
        tokio::time::sleep(Duration::from_millis(45)).await;
        usage.resize(&node.space, 0, 100);
    };
    let (counted, ()) = tokio::join!(node.workflows.count(), change);
    counted.unwrap();
    usage.exchange(&*store).await.unwrap();
    let stored = store.list(keys::USAGE).await.unwrap().entries;
    assert_eq!(stored[0].value, (head.stored_bytes() + 100).to_string());
}

#[tokio::test]
async fn cached_history_is_dropped_when_the_store_is_restored() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let id = node.begin(None, &callback()).await.unwrap().id;
    let backup = node.store().list("workflows/").await.unwrap().entries;
    node.work().await;
    assert_eq!(node.timeline(id).await.len(), 1);
    let deleted = node.keys().await.into_iter().map(Write::Delete).collect();
    let restored = backup
        .into_iter()
        .map(|entry| Write::Put(entry.key, entry.value))
        .collect();
    for writes in [deleted, restored] {
        node.store()
            .commit(Transaction {
                preconditions: Vec::new(),
                writes,
            })
            .await
            .unwrap();
    }
    assert!(node.timeline(id).await.is_empty());
    node.workflows
        .queue_timers(now_ms() + 21_000)
        .await
        .unwrap();
    node.work().await;
    assert_eq!(node.timeline(id).await.len(), 1);
}

#[tokio::test]
async fn running_workflow_keeps_the_version_that_equals_its_function() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let catalog = &node.catalog.catalog;
    let one = Version::new(1).unwrap();
    catalog.publish("default", "f", None, None).await.unwrap();
    let pinned = node.begin(None, &callback()).await.unwrap();
    catalog.update(function("f", "two"), None).await.unwrap();
    let latest = node.begin(None, &callback()).await.unwrap();
    assert_eq!((pinned.version, latest.version), (Some(one), None));
    let refused = catalog
        .delete_version("default", "f", one)
        .await
        .unwrap_err();
    assert!(
        refused.to_string().contains("running workflows"),
        "{refused}"
    );
    node.workflows
        .stop(&node.space, pinned.id, &ErrorObject::default())
        .await
        .unwrap();
    catalog.delete_version("default", "f", one).await.unwrap();
    assert!(
        catalog
            .delete::<Function>("default", "f", None)
            .await
            .is_err()
    );
    node.workflows.delete_space(&node.space).await.unwrap();
    catalog
        .delete::<Function>("default", "f", None)
        .await
        .unwrap();
}

#[tokio::test]
async fn execution_with_a_lost_part_of_its_history_can_be_stopped() {
    let first = Node::start(WorkflowsSettings::default()).await;
    let id = first.begin(None, &callback()).await.unwrap().id;
    first.work().await;
    let store = first.store();
    let space = &first.space;
    let key = keys::entry(&keys::log(space, id), 1);
    let lost = store.get(&key).await.unwrap().unwrap();
    store.delete(&key, None).await.unwrap();

    let second = Node::join(Arc::clone(store), WorkflowsSettings::default());
    let error = ErrorObject::new("Lost", "on purpose");
    let head = second.workflows.stop(space, id, &error).await.unwrap();
    assert_eq!(head.status, Status::Stopped);
    let catalog = &first.catalog.catalog;
    let deleted = catalog.delete::<Function>("default", "f", None).await;
    deleted.unwrap();

    store.put(&key, lost.value, None).await.unwrap();
    let (_, outcome) = second.workflows.outcome(space, id).await.unwrap();
    assert_eq!(outcome.error.as_deref(), Some(&error));
}

#[tokio::test]
async fn function_stays_durable_while_workflows_run_its_current_record() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let id = node.begin(None, &callback()).await.unwrap().id;
    let plain = || Function {
        durable: None,
        ..function("f", "one")
    };
    let catalog = &node.catalog.catalog;
    let refused = catalog.update(plain(), None).await.unwrap_err();
    assert!(refused.to_string().contains("stay durable"), "{refused}");
    let error = ErrorObject::default();
    node.workflows.stop(&node.space, id, &error).await.unwrap();
    catalog.update(plain(), None).await.unwrap();
}
