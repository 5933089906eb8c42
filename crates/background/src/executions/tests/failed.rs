//! Failed jobs whose function has used up its storage, on a node that delivers.

use actors::invoker::Request;
use config::Settings;
use protocol::invocation::TraceContext;
use protocol::{Function, InvocationId};

use super::*;
use crate::fixtures::{TestNode, until};
use crate::testing::Queues;

const AGE_MAX: Duration = Duration::from_hours(1);

/// A node with the functions `f` and `g`. One of them can store two failed jobs, and queue two more.
struct FullNode {
    queues: Queues,
    functions: Arc<TestNode>,
    space: Space,
    options: Options,
}

impl FullNode {
    fn start() -> Self {
        let records = ["f", "g"].map(|id| {
            let body = br#"{"type":"http","provider":{"url":"http://a.example/"}}"#;
            Function::parse("default", Some(id), body).unwrap()
        });
        let functions = Arc::new(TestNode::default());
        *functions.registry.lock() = Arc::new(catalog::testing::registry(records, []));
        let mut settings = Settings::default();
        settings.executions.payloads_bytes_max.0 = 300 << 10;
        settings.queue.len_max = 4;
        Self {
            queues: Queues::start(&settings, Arc::clone(&functions) as Arc<dyn Node>, None),
            functions,
            space: Space::default_space(),
            options: Options::default(),
        }
    }

    fn executions(&self) -> &Executions {
        self.queues.emitter.executions()
    }

    async fn submit(&self, function_id: &str) -> Result<ExecutionId, Error> {
        Ok(self.submit_with_status(function_id).await?.0)
    }

    async fn submit_with_status(
        &self,
        function_id: &str,
    ) -> Result<(ExecutionId, Option<Status>), Error> {
        let request = Request {
            id: InvocationId::random(),
            space: self.space.clone(),
            function_id: function_id.parse().unwrap(),
            version: None,
            payload: vec![b'x'; 60_000].into(),
            content_type: "text/plain".to_owned(),
            call: None,
            trace: TraceContext::default(),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        };
        let jobs = self.queues.emitter.jobs();
        Box::pin(submit(jobs, request.into(), &self.options, AGE_MAX)).await
    }

    async fn fail(&self, function_id: &str) -> ExecutionId {
        self.functions.failures.lock().push(Failure {
            is_last: true,
            ..failure(ErrorCode::FunctionFailed)
        });
        let id = self.submit(function_id).await.unwrap();
        let custom = &self.queues.custom;
        let is_settled = || self.functions.failures.lock().is_empty() && custom.stats().leased == 0;
        until("the attempt is settled", is_settled).await;
        assert_eq!(self.get(id).await.status, Status::Failed);
        id
    }

    async fn get(&self, id: ExecutionId) -> Execution {
        self.executions().get(&self.space, id).await.unwrap().0
    }

    async fn has_payload(&self, id: ExecutionId) -> bool {
        let execution = self.get(id).await;
        self.executions()
            .payload(&execution)
            .await
            .unwrap()
            .is_some()
    }
}

#[tokio::test(start_paused = true)]
async fn payloads_beyond_the_share_stay_queued_until_storage_is_freed() {
    let node = FullNode::start();
    let mut failed = Vec::new();
    for expected in [true, true, false, false] {
        let id = node.fail("f").await;
        assert_eq!(node.has_payload(id).await, expected);
        failed.push(id);
    }
    assert_eq!(
        node.submit("f").await.unwrap_err().code(),
        ErrorCode::Overloaded
    );
    let other = node.fail("g").await;
    assert!(node.has_payload(other).await, "another function goes on");
    node.executions()
        .delete_failed(&node.space, other)
        .await
        .unwrap();
    let capacity = node.executions().capacity().await.unwrap().failed;
    assert_eq!(
        (capacity.percent, capacity.largest_space.as_deref()),
        (43, Some("default"))
    );

    tokio::time::advance(Duration::from_mins(1)).await;
    let jobs = node.queues.emitter.jobs();
    let early = Box::pin(retry(jobs, &node.space, failed[3], AGE_MAX)).await;
    assert!(
        early
            .unwrap_err()
            .to_string()
            .contains("still in the queue")
    );
    assert_eq!(node.queues.custom.stats().waiting, 2);

    for id in &failed[..2] {
        node.executions()
            .delete_failed(&node.space, *id)
            .await
            .unwrap();
    }
    let is_empty = || node.queues.custom.stats().waiting + node.queues.custom.stats().leased == 0;
    until("the queue is empty", is_empty).await;
    assert!(node.has_payload(failed[2]).await && node.has_payload(failed[3]).await);
    assert_eq!(node.functions.requests.lock().len(), 5, "none ran again");
    for already_retried in [false, true] {
        let retried = Box::pin(retry(jobs, &node.space, failed[3], AGE_MAX)).await;
        assert_eq!(retried.unwrap().already_retried, already_retried);
    }
    assert!(!node.has_payload(failed[3]).await, "the retry has it");
}

#[tokio::test(start_paused = true)]
async fn key_of_a_deleted_job_still_reports_its_failure() {
    let mut node = FullNode::start();
    node.options.key = Some("order-7".into());
    let id = node.fail("f").await;
    node.executions()
        .delete_failed(&node.space, id)
        .await
        .unwrap();
    let repeated = node.submit_with_status("f").await.unwrap();
    assert_eq!(repeated, (id, Some(Status::Failed)));
}
