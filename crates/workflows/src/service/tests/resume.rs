//! Resumes workflows of a function that replays like AWS's SDKs.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use protocol::workflow::Resume;

use super::*;

const LATEST: Resume = Resume {
    force: false,
    latest: true,
};

/// Runs `f`, which charges and ships, or calls itself for the input `true`. Version 2 begins with another step.
struct Shop {
    node: Node,
    can_ship: AtomicBool,
    steps: Mutex<Vec<&'static str>>,
}

impl Shop {
    /// Returns it with a workflow that has failed in version 1.
    async fn with_failed(input: Value) -> (Self, ExecutionId) {
        let shop = Self {
            node: Node::start(WorkflowsSettings::default()).await,
            can_ship: AtomicBool::new(false),
            steps: Mutex::default(),
        };
        shop.deploy("first").await;
        let id = shop.node.begin(None, &input).await.unwrap().id;
        assert_eq!(shop.work_on(id).await.status, Status::Failed);
        shop.can_ship.store(true, Ordering::SeqCst);
        (shop, id)
    }

    async fn deploy(&self, command: &str) {
        let catalog = &self.node.catalog.catalog;
        catalog.update(function("f", command), None).await.unwrap();
        catalog.publish("default", "f", None, None).await.unwrap();
    }

    async fn work_on(&self, id: ExecutionId) -> Head {
        Box::pin(self.node.work_with(self)).await;
        let head = self.node.workflows.head(&self.node.space, id);
        head.await.unwrap()
    }

    async fn resume(&self, id: ExecutionId, options: Resume) -> Result<Head, Error> {
        Box::pin(self.node.workflows.resume(&self.node.space, id, options)).await
    }

    /// Moves it, and runs the trial.
    async fn move_on(&self, id: ExecutionId) -> (Result<Head, Error>, Head) {
        let trial = Box::pin(async {
            while self.node.queue.stats().waiting == 0 {
                tokio::task::yield_now().await;
            }
            self.work_on(id).await
        });
        tokio::join!(self.resume(id, LATEST), trial)
    }

    async fn replay(&self, payload: &Value, version: Option<Version>) -> Value {
        let operations = payload["InitialExecutionState"]["Operations"].as_array();
        let operations = operations.unwrap();
        let names = if operations[0]["ExecutionDetails"]["InputPayload"] == "true" {
            vec!["order"]
        } else if version == Version::new(2) {
            vec!["check", "charge", "ship"]
        } else {
            vec!["charge", "ship"]
        };
        let failed = |why: &str| json!({"Status": "FAILED", "Error": {"ErrorMessage": why}});
        let arn = payload["DurableExecutionArn"].as_str().unwrap();
        let key = (&self.node.space, crate::execution_id_of(arn).unwrap());
        let mut token = payload["CheckpointToken"].clone();
        for (index, name) in names.into_iter().enumerate() {
            let id = index.to_string();
            match operations
                .iter()
                .find(|operation| operation["Id"] == id.as_str())
            {
                Some(operation) if operation["Name"] != name => {
                    return failed(&format!("another at id='{id}'"));
                }
                Some(operation) if operation["Status"] == "SUCCEEDED" => continue,
                Some(operation) if operation["Status"] == "FAILED" => return failed("down"),
                Some(_) => return json!({"Status": "PENDING"}),
                None => self.steps.lock().push(name),
            }
            let (mut update, answer) = match name {
                "order" => (
                    json!({"Type": "CHAINED_INVOKE", "Action": "START", "ChainedInvokeOptions": {"FunctionName": "f"}}),
                    Some(json!({"Status": "PENDING"})),
                ),
                "ship" if !self.can_ship.load(Ordering::SeqCst) => (
                    json!({"Type": "STEP", "Action": "FAIL", "Error": {"ErrorMessage": "down"}}),
                    Some(failed("down")),
                ),
                _ => (json!({"Type": "STEP", "Action": "SUCCEED"}), None),
            };
            (update["Id"], update["Name"]) = (json!(id), json!(name));
            let body = json!({"CheckpointToken": token, "Updates": [update]}).to_string();
            let checkpoint = Checkpoint::parse(body.as_bytes()).unwrap();
            let stored = Box::pin(self.node.workflows.checkpoint(key, None, &checkpoint));
            token = stored.await.unwrap()["CheckpointToken"].take();
            if let Some(answer) = answer {
                return answer;
            }
        }
        json!({"Status": "SUCCEEDED"})
    }
}

#[boxed_async]
impl FunctionCaller for Shop {
    async fn call(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Failure> {
        gate.start().await?;
        let payload: Value = serde_json::from_slice(&request.payload).unwrap();
        let answer = self.replay(&payload, request.version).await;
        Ok(self.node.workflows.completed(answer.to_string().into()))
    }
}

#[tokio::test]
async fn two_resumptions_at_once_continue_a_called_workflow_once() {
    let (shop, id) = Shop::with_failed(json!(true)).await;
    let resume = || shop.resume(id, Resume::default());
    let (first, second) = tokio::join!(resume(), resume());
    assert_ne!(first.is_ok(), second.is_ok());
    assert_eq!(shop.work_on(id).await.status, Status::Succeeded);
    assert_eq!(resume().await.unwrap_err().code(), ErrorCode::Conflict);
    assert_eq!(*shop.steps.lock(), ["order", "charge", "ship", "ship"]);
}

#[tokio::test]
async fn workflow_whose_code_is_gone_moves_only_to_code_that_fits() {
    let (shop, id) = Shop::with_failed(Value::Null).await;
    let catalog = &shop.node.catalog.catalog;
    let one = Version::new(1).unwrap();
    shop.deploy("second").await;
    catalog.delete_version("default", "f", one).await.unwrap();
    let refused = shop.resume(id, Resume::default()).await.unwrap_err();
    assert!(refused.to_string().contains("--latest"), "{refused}");

    let keys = shop.node.keys().await;
    let (answer, head) = shop.move_on(id).await;
    let refused = answer.unwrap_err().to_string();
    assert!(
        refused.contains("does not fit step \"charge\""),
        "{refused}"
    );
    assert_eq!((head.status, head.version), (Status::Failed, Some(one)));
    assert_eq!(shop.node.keys().await, keys);

    shop.deploy("third").await;
    let (answer, head) = shop.move_on(id).await;
    assert_eq!(answer.unwrap().version, Version::new(3));
    assert_eq!(head.status, Status::Succeeded);
    assert_eq!(*shop.steps.lock(), ["charge", "ship", "ship"]);
}

#[tokio::test]
async fn held_workflow_of_a_paused_function_outlasts_its_deadline_and_retention() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let id = node.begin(None, &callback()).await.unwrap().id;
    for (is_paused, days) in [(true, 400), (false, 401)] {
        let changed = node.catalog.catalog.set_paused("default", "f", is_paused);
        changed.await.unwrap();
        let later_ms = now_ms() + days * DAY_MS;
        node.workflows.queue_timers(later_ms).await.unwrap();
        let head = node.workflows.head(&node.space, id).await;
        assert_eq!(head.is_ok(), is_paused);
    }
}

#[tokio::test]
async fn called_workflow_that_is_removed_after_the_resumption_does_not_start_anew() {
    let (shop, id) = Shop::with_failed(json!(true)).await;
    let called = shop.node.timeline(id).await[0].execution.unwrap();
    shop.resume(id, Resume::default()).await.unwrap();
    let key = keys::head(&shop.node.space, called);
    shop.node.store().delete(&key, None).await.unwrap();
    assert_eq!(shop.work_on(id).await.status, Status::Failed);
    assert_eq!(*shop.steps.lock(), ["order", "charge", "ship"]);
    let refused = shop.resume(id, Resume::default()).await.unwrap_err();
    assert!(refused.to_string().contains("--force"), "{refused}");
}

#[tokio::test]
async fn child_that_was_resumed_meanwhile_does_not_reject_its_parent() {
    let (shop, child) = Shop::with_failed(json!(1)).await;
    shop.resume(child, Resume::default()).await.unwrap();
    // The parent's request read the child while it had still failed.
    let workflows = &shop.node.workflows;
    let checked = workflows.check_called(&shop.node.space, vec![child], Resume::default());
    Box::pin(checked).await.unwrap();
}
