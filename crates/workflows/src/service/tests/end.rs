//! The hook after the end of a workflow, and the place of its work in the queue.

use parking_lot::Mutex;
use protocol::Destination;
use protocol::destination::QueuedNotification;
use protocol::workflow::Resume;
use queue::Delivery;

use super::*;

/// Notes the ends that it gets, and is needed for those that are no success.
#[derive(Debug, Default)]
struct Hook(Mutex<Vec<(Status, u32, bool)>>);

#[boxed_async]
impl EndHook for Hook {
    fn is_needed(&self, head: &Head) -> bool {
        head.status != Status::Succeeded
    }

    async fn run(&self, ended: EndedWorkflow) -> Result<Vec<QueuedNotification>, Failure> {
        let seen = (ended.head.status, ended.number, ended.input.is_some());
        self.0.lock().push(seen);
        Ok(vec![QueuedNotification {
            destination: Destination::Url("http://a.example/".to_owned()),
            delivery: "d".to_owned(),
        }])
    }
}

fn set_hook(node: &Node) -> Arc<Hook> {
    let hook = Arc::new(Hook::default());
    node.workflows.set_end_hook(Arc::downgrade(&hook) as _);
    hook
}

#[tokio::test]
async fn hook_runs_once_for_a_timeout_and_not_for_an_end_that_does_not_need_it() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let hook = set_hook(&node);
    let space = &node.space;
    let succeeds = node.begin(None, &Value::Null).await.unwrap().id;
    let late = node.begin(None, &callback()).await.unwrap().id;
    node.work().await;
    let overdue = node
        .workflows
        .change((space, late), Read::First, |state, now_ms| {
            state.head.deadline_ms = now_ms;
            Ok(())
        });
    overdue.await.unwrap();
    node.work().await;
    node.workflows
        .queue_timers(now_ms() + DAY_MS)
        .await
        .unwrap();
    node.work().await;
    assert_eq!(*hook.0.lock(), [(Status::TimedOut, 1, true)]);
    for (id, told) in [(succeeds, 0), (late, 1)] {
        let head = node.workflows.head(space, id).await.unwrap();
        assert!(head.is_settled());
        assert_eq!(head.to_execution().told.len(), told);
    }
}

#[tokio::test]
async fn another_node_runs_the_hook_of_one_that_died_even_without_the_history() {
    for has_history in [true, false] {
        let first = Node::start(WorkflowsSettings::default()).await;
        let unused = set_hook(&first);
        let space = &first.space;
        let id = first.begin(None, &callback()).await.unwrap().id;
        first.work().await;
        let stopped = first
            .workflows
            .stop(space, id, &ErrorObject::default())
            .await;
        stopped.unwrap();
        assert!(!first.workflows.head(space, id).await.unwrap().is_settled());
        if !has_history {
            let key = keys::entry(&keys::log(space, id), 1);
            first.store().delete(&key, None).await.unwrap();
        }

        let second = Node::join(Arc::clone(first.store()), WorkflowsSettings::default());
        let hook = set_hook(&second);
        second
            .workflows
            .queue_timers(now_ms() + 21_000)
            .await
            .unwrap();
        second.work().await;
        assert_eq!(*hook.0.lock(), [(Status::Stopped, 1, has_history)]);
        assert!(second.workflows.head(space, id).await.unwrap().is_settled());
        first.work().await;
        assert!(unused.0.lock().is_empty());
    }
}

/// Runs until it is released.
#[derive(Debug, Default)]
struct HeldHook {
    entered: tokio::sync::Notify,
    released: tokio::sync::Notify,
}

#[boxed_async]
impl EndHook for HeldHook {
    fn is_needed(&self, _: &Head) -> bool {
        true
    }

    async fn run(&self, _: EndedWorkflow) -> Result<Vec<QueuedNotification>, Failure> {
        self.entered.notify_one();
        self.released.notified().await;
        Ok(Vec::new())
    }
}

#[tokio::test]
async fn timer_that_is_queued_again_does_not_repeat_a_running_hook() {
    let first = Node::start(WorkflowsSettings::default()).await;
    let held = Arc::new(HeldHook::default());
    let space = &first.space;
    first.workflows.set_end_hook(Arc::downgrade(&held) as _);
    let id = first.begin(None, &callback()).await.unwrap().id;
    first.work().await;
    let error = ErrorObject::default();
    first.workflows.stop(space, id, &error).await.unwrap();
    let mut second = Node::join(Arc::clone(first.store()), WorkflowsSettings::default());
    second.workflows.args.node_name = "n2".into();
    let unused = set_hook(&second);

    let repeated = Box::pin(async {
        held.entered.notified().await;
        let queued = second.workflows.queue_timers(now_ms() + 21_000).await;
        queued.unwrap();
        second.work().await;
        let mut head = second.workflows.head(space, id).await.unwrap();
        assert!(head.claim_end("later", now_ms() + 21_000), "claims expire");
        held.released.notify_one();
    });
    tokio::join!(Box::pin(first.work()), repeated);
    assert!(unused.0.lock().is_empty());
    assert!(first.workflows.head(space, id).await.unwrap().is_settled());
}

#[tokio::test]
async fn approved_workflow_is_leased_before_older_starts() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let old = node.begin(None, &callback()).await.unwrap().id;
    node.work().await;
    let new = node.begin(None, &Value::Null).await.unwrap();
    assert_eq!(new.timer.number, Delivery::NEW_WORKFLOW);
    let callback = node.timeline(old).await[0].callback_id.clone().unwrap();
    let action = CallbackAction::succeed(b"1").unwrap();
    let approved = node.workflows.callback(&node.space, &callback, &action);
    approved.await.unwrap();
    let leased = node
        .queue
        .lease(Permits { free: 1, total: 1 })
        .await
        .unwrap();
    assert_eq!(leased[0].delivery.origin, Origin::Workflow(old));
}

#[tokio::test]
async fn resumed_workflow_runs_the_hook_for_each_end() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let hook = set_hook(&node);
    let workflows = &node.workflows;
    let space = &node.space;
    let id = node.begin(None, &callback()).await.unwrap().id;
    let overdue = workflows.change((space, id), Read::First, |state, now_ms| {
        state.head.deadline_ms = now_ms;
        Ok(())
    });
    overdue.await.unwrap();
    let resumed = Box::pin(workflows.resume(space, id, Resume::default()));
    assert_eq!(resumed.await.unwrap().status, Status::Running);
    let error = ErrorObject::default();
    workflows.stop(space, id, &error).await.unwrap();
    node.work().await;
    let expected = [(Status::TimedOut, 1, true), (Status::Stopped, 2, true)];
    assert_eq!(*hook.0.lock(), expected);
}
