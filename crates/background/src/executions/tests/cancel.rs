//! The cancellation of a running job, which is complete only when its run has ended.

use actors::invoker::{CompletedInvocation, FailedInvocation, Request};
use catalog::{Quotas, Registry};
use protocol::InvocationId;
use tokio_util::task::TaskTracker;

use super::*;
use crate::fixtures::until;

/// The nodes of a cluster, which records the requests to stop a run.
#[derive(Debug, Default)]
struct Nodes {
    dead: Mutex<Option<&'static str>>,
    stops: Mutex<Vec<InvocationId>>,
}

#[boxed_async::boxed_async]
impl Node for Nodes {
    fn registry(&self) -> Arc<Registry> {
        Arc::default()
    }

    async fn invoke(&self, _: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        unreachable!("these tests call no function")
    }

    fn stop_job(&self, id: &InvocationId) {
        self.stops.lock().push(id.clone());
    }

    fn reports_stopped_jobs(&self, node: &str) -> bool {
        *self.dead.lock() != Some(node)
    }

    fn quotas(&self) -> Option<&Quotas> {
        None
    }
}

/// A cluster whose first node runs a job.
async fn running_job() -> (Cluster, Arc<Nodes>, Run) {
    let mut cluster = three_nodes();
    let nodes = Arc::new(Nodes::default());
    for executions in &mut cluster.nodes {
        executions.node = Some(Arc::clone(&nodes) as Arc<dyn Node>);
    }
    let id = cluster.queued(0).await;
    let run = cluster.begin(0, id, 1).await.unwrap();
    (cluster, nodes, run)
}

fn follow_cancellations(cluster: &Cluster) {
    let tasks = TaskTracker::new();
    for node in &cluster.nodes {
        tasks.spawn(node.clone().run_maintenance(Arc::new(NullNotifier)));
    }
}

async fn cancel(cluster: &Cluster, id: ExecutionId) -> Status {
    let cancelled = cluster.nodes[1].cancel(&cluster.space, id).await;
    cancelled.unwrap().0.status
}

#[tokio::test(start_paused = true)]
async fn job_is_running_until_its_node_records_the_end() {
    let (cluster, nodes, run) = running_job().await;
    let id = run.id();
    follow_cancellations(&cluster);
    assert_eq!(cancel(&cluster, id).await, Status::Running);
    // The second node does not wait for its watch.
    until("every node stops the run", || nodes.stops.lock().len() == 4).await;
    assert!(run.is_cancelled());
    assert!(!cluster.succeed(0, &run).await);
    assert!(cluster.get(id).await.0.is_cancelling());

    cluster.nodes[0]
        .finish_cancel(&cluster.space, id)
        .await
        .unwrap();
    let (execution, result) = cluster.get(id).await;
    assert_eq!((execution.status, result), (Status::Cancelled, None));
}

#[tokio::test(start_paused = true)]
async fn cancelled_job_gets_no_further_attempt_and_no_other_status() {
    for has_attempts_left in [true, false] {
        let (cluster, _, run) = running_job().await;
        let id = run.id();
        cancel(&cluster, id).await;
        if has_attempts_left {
            assert!(cluster.begin(2, id, 1).await.is_none());
        } else {
            let lost = failure(ErrorCode::Interrupted);
            let given_up = cluster.nodes[2].give_up(&cluster.space, id, 1, &lost, false);
            given_up.await.unwrap();
        }
        let (execution, _) = cluster.get(id).await;
        assert_eq!(
            (execution.status, execution.attempts_made),
            (Status::Cancelled, 1)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn job_of_a_dead_node_is_cancelled_at_once() {
    let (cluster, nodes, run) = running_job().await;
    *nodes.dead.lock() = Some("n0");
    assert_eq!(cancel(&cluster, run.id()).await, Status::Cancelled);
}

#[tokio::test(start_paused = true)]
async fn restarted_node_completes_the_cancellation_of_its_lost_run() {
    let (cluster, nodes, run) = running_job().await;
    let id = run.id();
    drop(run);
    assert_eq!(cancel(&cluster, id).await, Status::Running);
    follow_cancellations(&cluster);
    // Each node sees the request, and then the completed cancellation.
    until("the cancellation is complete", || {
        nodes.stops.lock().len() == 7
    })
    .await;
    assert_eq!(cluster.get(id).await.0.status, Status::Cancelled);
}

#[tokio::test(start_paused = true)]
async fn stop_of_a_job_that_was_not_cancelled_keeps_its_delivery() {
    let (cluster, _, run) = running_job().await;
    let finished = cluster.nodes[0].finish_cancel(&cluster.space, run.id());
    assert_eq!(finished.await.unwrap_err().code(), ErrorCode::Overloaded);
    assert_eq!(cluster.get(run.id()).await.0.status, Status::Running);
}
