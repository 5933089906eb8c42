//! Large payloads and results, on one node whose functions respond with their payload.

use actors::invoker::Request;
use blob_store::test_util::SingleNode;
use config::Settings;
use protocol::invocation::TraceContext;
use protocol::{ClusterVersion, Function, InvocationId};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::*;
use crate::fixtures::{TestNode, until};
use crate::testing::Queues;

const DAY: Duration = Duration::from_hours(24);
const MINUTE_MS: u64 = 60_000;
const LARGE: usize = 100_000;

struct Sandbox {
    node: Arc<TestNode>,
    queues: Queues,
    files: SingleNode,
    version: watch::Sender<Option<ClusterVersion>>,
}

impl Sandbox {
    /// Has the function `f` in the spaces `default` and `other`, and `sink` in `default`.
    fn start(delivery: &Value, blobs_bytes_max: u64) -> Self {
        let functions =
            [("default", "f"), ("other", "f"), ("default", "sink")].map(|(space, id)| {
                let delivery = if id == "f" { delivery } else { &Value::Null };
                let provider = json!({"url": "http://a.example/"});
                let record = json!({"type": "http", "provider": provider, "delivery": delivery});
                Function::parse(space, Some(id), record.to_string().as_bytes()).unwrap()
            });
        let node = Arc::new(TestNode::default());
        *node.registry.lock() = Arc::new(catalog::testing::registry(functions, []));
        let mut settings = Settings::default();
        settings.executions.blobs_bytes_max.0 = blobs_bytes_max;
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let files = SingleNode::start(Arc::clone(&store));
        let version = watch::Sender::new(Some(ClusterVersion::CURRENT));
        let storage = BlobStorage::new(files.packages.job_blobs(), version.subscribe(), &settings);
        let executions = Executions::new(store, settings.executions.clone(), "n1".into());
        let executions = executions.with_blobs(storage);
        let queues = Queues::start_with(&settings, Arc::clone(&node) as _, None, executions);
        Self {
            node,
            queues,
            files,
            version,
        }
    }

    fn executions(&self) -> &Executions {
        self.queues.emitter.executions()
    }

    async fn send(
        &self,
        space: &str,
        bytes: usize,
        options: Options,
    ) -> Result<ExecutionId, Error> {
        let request = Request {
            id: InvocationId::random(),
            space: space.parse().unwrap(),
            function_id: "f".parse().unwrap(),
            version: None,
            payload: payload(bytes),
            content_type: "application/json".to_owned(),
            call: None,
            trace: TraceContext::default(),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        };
        let jobs = self.queues.emitter.jobs();
        let submitted = Box::pin(submit(jobs, request.into(), &options, DAY)).await;
        self.settle().await;
        Ok(submitted?.0)
    }

    async fn run(&self, bytes: usize) -> ExecutionId {
        self.send("default", bytes, Options::default())
            .await
            .unwrap()
    }

    /// The paused clock advances only once all tasks are idle.
    async fn settle(&self) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    async fn status(&self, id: ExecutionId) -> Option<Status> {
        let found = self.executions().get(&space(), id).await;
        found.ok().map(|(execution, _)| execution.status)
    }

    async fn result(&self, id: ExecutionId) -> (api::ExecutionResult, Option<Bytes>) {
        let executions = self.executions();
        let result = executions.get(&space(), id).await.unwrap().1.unwrap();
        let whole = executions.whole_result(&space(), id, &result).await;
        (result, whole.unwrap())
    }

    /// The bytes of payloads, results and notifications.
    fn usage(&self) -> [usize; 3] {
        let usage = self.files.packages.job_blobs().total_usage();
        [usage.payloads, usage.results, usage.notifications].map(|bytes| bytes.try_into().unwrap())
    }

    async fn sweep_in(&self, minutes: u64) {
        let then = now_ms() + minutes * MINUTE_MS;
        let sweep = self.executions().sweep(then, &NullNotifier);
        Box::pin(sweep).await.unwrap();
        self.settle().await;
    }

    fn fail_next_call(&self) {
        let failure = failure(ErrorCode::FunctionFailed);
        self.node.failures.lock().push(failure);
    }

    /// The data of the last notification that `sink` has received.
    fn notification(&self) -> Value {
        let requests = self.node.requests.lock();
        let last = requests.last().unwrap();
        assert_eq!(last.function_id.as_str(), "sink");
        let envelope: Value = serde_json::from_slice(&last.payload).unwrap();
        envelope["data"].clone()
    }
}

fn space() -> Space {
    Space::default_space()
}

/// A JSON string of this size.
fn payload(bytes: usize) -> Bytes {
    json!(text(bytes)).to_string().into()
}

fn text(bytes: usize) -> String {
    "x".repeat(bytes - 2)
}

fn delayed(key: Option<&str>) -> Options {
    Options {
        start: StartTime::After(DAY),
        key: key.map(str::to_owned),
        ..Options::default()
    }
}

#[tokio::test(start_paused = true)]
async fn large_result_is_whole_and_is_deleted_with_its_job() {
    let sandbox = Sandbox::start(&Value::Null, 1 << 30);
    let id = sandbox.run(LARGE).await;
    let (result, whole) = sandbox.result(id).await;
    assert_eq!(whole, Some(payload(LARGE)));
    let url = format!("/v1/spaces/default/executions/{id}/result");
    assert_eq!((result.truncated, result.url), (true, Some(url)));
    assert_eq!(sandbox.usage(), [0, LARGE, 0]);

    sandbox.sweep_in(6 * 24 * 60).await;
    assert_eq!(sandbox.result(id).await.1, Some(payload(LARGE)));
    for _ in 0..2 {
        sandbox.sweep_in(8 * 24 * 60).await;
    }
    assert_eq!(sandbox.status(id).await, None);
    let is_empty = || sandbox.files.job_files().is_empty();
    support::testing::until_within("the files are deleted", Duration::from_mins(2), is_empty).await;
}

#[tokio::test(start_paused = true)]
async fn small_job_writes_no_blob() {
    let sandbox = Sandbox::start(&Value::Null, 1 << 30);
    let id = sandbox.run(16 << 10).await;
    let (result, whole) = sandbox.result(id).await;
    assert_eq!((result.url, whole), (None, Some(payload(16 << 10))));
    assert!(sandbox.files.packages.job_blobs().records().is_empty());
}

#[tokio::test(start_paused = true)]
async fn no_blob_is_written_until_all_nodes_are_upgraded() {
    let sandbox = Sandbox::start(&Value::Null, 1 << 30);
    sandbox.version.send_replace(Some(ClusterVersion::PREVIOUS));
    let (result, whole) = sandbox.result(sandbox.run(LARGE).await).await;
    assert_eq!((result.truncated, result.url, whole), (true, None, None));
    assert_eq!(sandbox.node.requests.lock()[0].payload, payload(LARGE));
    assert!(sandbox.files.job_files().is_empty());

    // An unknown version is not an old one.
    sandbox.version.send_replace(None);
    let id = sandbox.run(LARGE).await;
    sandbox.version.send_replace(Some(ClusterVersion::CURRENT));
    sandbox.settle().await;
    assert_eq!(sandbox.result(id).await.1, Some(payload(LARGE)));
}

#[tokio::test(start_paused = true)]
async fn failed_job_keeps_its_large_payload_until_it_is_retried_or_deleted() {
    let sandbox = Sandbox::start(&Value::Null, 1 << 30);
    let executions = sandbox.executions();
    let mut failed = Vec::new();
    for _ in 0..2 {
        sandbox.fail_next_call();
        failed.push(sandbox.run(LARGE).await);
    }
    sandbox.sweep_in(60).await;
    assert_eq!(sandbox.usage(), [2 * LARGE, 0, 0]);
    let (execution, _) = executions.get(&space(), failed[0]).await.unwrap();
    let shown = executions.payload(&execution).await.unwrap().unwrap();
    assert_eq!(shown.value.get().as_bytes(), payload(LARGE));

    let jobs = sandbox.queues.emitter.jobs();
    let retried = Box::pin(retry(jobs, &space(), failed[0], DAY)).await;
    executions.delete_failed(&space(), failed[1]).await.unwrap();
    sandbox.settle().await;
    let (_, whole) = sandbox.result(retried.unwrap().execution).await;
    assert_eq!(whole, Some(payload(LARGE)));
    assert_eq!(sandbox.usage(), [0, LARGE, 0]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_and_vanished_jobs_release_their_payloads() {
    let sandbox = Sandbox::start(&Value::Null, 1 << 30);
    let executions = sandbox.executions();
    let id = sandbox.send("default", LARGE, delayed(None)).await.unwrap();
    sandbox.send("default", LARGE, delayed(None)).await.unwrap();
    sandbox.send("other", LARGE, delayed(None)).await.unwrap();
    sandbox.sweep_in(60).await;
    assert_eq!(sandbox.usage(), [3 * LARGE, 0, 0]);

    Box::pin(executions.cancel(&space(), id)).await.unwrap();
    sandbox.settle().await;
    assert_eq!(sandbox.usage(), [2 * LARGE, 0, 0]);
    executions.delete_delayed(&space()).await.unwrap();
    sandbox.sweep_in(60).await;
    assert_eq!(sandbox.usage(), [LARGE, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn full_share_rejects_new_large_jobs_but_not_repeated_small_or_other_spaces() {
    let sandbox = Sandbox::start(&Value::Null, 10 * LARGE as u64);
    let first = sandbox.send("default", 8 * LARGE, delayed(Some("k")));
    let first = first.await.unwrap();
    let rejected = sandbox.send("default", LARGE, delayed(None)).await;
    let rejected = rejected.unwrap_err();
    assert_eq!(rejected.code(), ErrorCode::Overloaded);
    assert!(rejected.to_string().contains("executions.blobs_bytes_max"));

    let repeated = sandbox.send("default", 8 * LARGE, delayed(Some("k")));
    assert_eq!(repeated.await.unwrap(), first);
    sandbox.send("other", LARGE, delayed(None)).await.unwrap();
    // Its payload is small, and its result is not.
    let id = sandbox.run(LARGE / 2).await;
    assert_eq!(sandbox.result(id).await.1, Some(payload(LARGE / 2)));
    let usage = sandbox.executions().capacity().await.unwrap().blobs;
    assert_eq!(usage.percent, 95);
    assert_eq!(usage.largest_space.as_deref(), Some("default"));
}

#[tokio::test(start_paused = true)]
async fn results_that_fill_the_share_stop_new_jobs_until_the_oldest_are_deleted() {
    let sandbox = Sandbox::start(&Value::Null, 2 * LARGE as u64);
    let mut ids = Vec::new();
    for _ in 0..4 {
        ids.push(sandbox.run(LARGE / 2).await);
    }
    assert_eq!(sandbox.usage(), [0, 2 * LARGE, 0]);
    sandbox.sweep_in(5).await;
    let rejected = sandbox.send("default", 10, Options::default()).await;
    assert_eq!(rejected.unwrap_err().code(), ErrorCode::Overloaded);
    sandbox.send("other", 10, Options::default()).await.unwrap();

    sandbox.sweep_in(11).await;
    let mut kept = Vec::new();
    for id in ids {
        kept.push(sandbox.status(id).await.is_some());
    }
    assert_eq!(kept, [false, false, false, true]);
    let id = sandbox.run(10).await;
    assert_eq!(sandbox.status(id).await, Some(Status::Succeeded));
}

#[tokio::test(start_paused = true)]
async fn job_waits_without_an_attempt_while_its_payload_is_unreadable() {
    let sandbox = Sandbox::start(&Value::Null, 1 << 30);
    let options = Options {
        start: StartTime::After(Duration::from_secs(1)),
        ..Options::default()
    };
    let id = sandbox.send("default", LARGE, options).await.unwrap();
    let path = sandbox.files.job_files().pop().unwrap();
    std::fs::remove_file(&path).unwrap();
    sandbox.queues.release_delayed(DAY).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(sandbox.status(id).await, Some(Status::Queued));

    std::fs::write(&path, payload(LARGE)).unwrap();
    until("the job runs", || !sandbox.node.requests.lock().is_empty()).await;
    sandbox.settle().await;
    let (execution, _) = sandbox.executions().get(&space(), id).await.unwrap();
    assert_eq!(
        (execution.status, execution.attempts_made),
        (Status::Succeeded, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn destination_function_gets_whole_values_and_a_callback_gets_links() {
    let sink = json!({"function": "sink"});
    let sandbox = Sandbox::start(&json!({"onSuccess": sink, "onFailure": sink}), 1 << 30);
    let with_callback = || Options {
        callback: Some("http://h/back".to_owned()),
        ..Options::default()
    };
    let posted = || -> Value {
        let letters = sandbox.queues.posts.letters.lock();
        serde_json::from_slice(&letters.last().unwrap().1.body).unwrap()
    };
    // The notification is in its delivery, in a blob, and too large for a call with its payload.
    for (bytes, has_payload) in [(20_000, true), (LARGE, true), (4 << 20, false)] {
        let id = sandbox
            .send("default", bytes, with_callback())
            .await
            .unwrap();
        let data = sandbox.notification();
        assert!(data["result"]["value"] == text(bytes), "{bytes}");
        assert_eq!(
            data["payload"]["value"] == text(bytes),
            has_payload,
            "{bytes}"
        );
        assert_eq!(data["payload"]["truncated"].is_null(), has_payload);
        let link = format!("/v1/spaces/default/executions/{id}/result");
        assert_eq!(posted()["result"]["url"], link);
        assert!(posted().to_string().len() < 34_000);
    }
    assert_eq!(sandbox.usage(), [0, 20_000 + LARGE + (4 << 20), 0]);

    sandbox.fail_next_call();
    let id = sandbox
        .send("default", LARGE, with_callback())
        .await
        .unwrap();
    assert!(sandbox.notification()["payload"]["value"] == text(LARGE));
    let link = format!("/v1/spaces/default/executions/{id}/payload");
    assert_eq!(posted()["payload"]["url"], link);
}
