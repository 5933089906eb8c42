//! Synchronous runs: recorded, ended once, and ended by the sweep when their node is lost.

use protocol::execution::Trouble;

use super::*;

const LIMIT: Duration = Duration::from_secs(30);

impl Cluster {
    async fn waited(&self, node: usize) -> Run {
        let begun = self.nodes[node].begin_synchronous_run(&self.space, &self.function_id, LIMIT);
        begun.await.unwrap()
    }
}

fn ended(status: Status, value: &str) -> SynchronousRunEnd {
    let error =
        (status != Status::Succeeded).then(|| Trouble::from(&failure(ErrorCode::FunctionFailed)));
    SynchronousRunEnd {
        status,
        node: Some("n7".to_owned()),
        start: Some(StartKind::Cold),
        phases: Phases::default(),
        result: Some(result(value)),
        error,
    }
}

#[tokio::test]
async fn synchronous_run_is_listed_while_running_and_keeps_result() {
    let cluster = three_nodes();
    for status in [Status::Succeeded, Status::Failed] {
        let run = cluster.waited(0).await;
        let (execution, result) = cluster.get(run.id()).await;
        assert_eq!((execution.status, result), (Status::Running, None));
        let node = &cluster.nodes[0];
        let end = ended(status, "printed");
        assert!(
            node.end_synchronous_run(&run, &end, Duration::ZERO)
                .await
                .unwrap()
        );
        let (execution, result) = cluster.get(run.id()).await;
        assert_eq!(execution.status, status);
        assert_eq!(result.as_deref(), Some("\"printed\""));
        assert_eq!(execution.attempts[0].node, "n7");
        assert_eq!(execution.error.is_some(), status == Status::Failed);
        assert!(
            !node
                .end_synchronous_run(&run, &end, Duration::ZERO)
                .await
                .unwrap()
        );
    }
}

#[tokio::test]
async fn cancelled_synchronous_run_is_notified_and_stays_cancelled() {
    let cluster = three_nodes();
    let run = cluster.waited(0).await;
    let (cancelled, _) = cluster.nodes[0]
        .cancel(&cluster.space, run.id())
        .await
        .unwrap();
    assert_eq!(cancelled.status, Status::Cancelled);
    tokio::time::timeout(WAIT_MAX, run.cancelled())
        .await
        .unwrap();
    let end = ended(Status::Succeeded, "late");
    let is_ended = cluster.nodes[0]
        .end_synchronous_run(&run, &end, Duration::ZERO)
        .await;
    assert!(!is_ended.unwrap());
    assert_eq!(cluster.get(run.id()).await.0.status, Status::Cancelled);
}

#[tokio::test]
async fn sweep_ends_only_synchronous_runs_of_lost_nodes() {
    let cluster = three_nodes();
    let lost = cluster.waited(0).await.id();
    let queued = cluster.queued(0).await;
    let patience = ExecutionsSettings::default().record_timeout + Duration::from_mins(1);
    let at = |after: Duration| now_ms() + u64::try_from(after.as_millis()).unwrap();
    let other = &cluster.nodes[1];
    let early = other
        .sweep(at(LIMIT + patience - Duration::from_secs(5)), &NullNotifier)
        .await;
    assert_eq!(early.unwrap(), SweepReport::default());
    let late = other
        .sweep(at(LIMIT + patience + Duration::from_secs(5)), &NullNotifier)
        .await;
    assert_eq!(
        late.unwrap(),
        SweepReport {
            lost: 1,
            ..SweepReport::default()
        }
    );
    let (execution, _) = cluster.get(lost).await;
    let error = execution.error.unwrap();
    assert_eq!(
        (execution.status, error.code.as_str()),
        (Status::Failed, "interrupted")
    );
    assert_eq!(cluster.get(queued).await.0.status, Status::Queued);
}
