//! The limit on attempts, and the payloads of executions that have failed.

use std::assert_matches;

use store::FaultyStore;

use super::super::submit::QueuedInvocation;
use super::*;

async fn prepare(cluster: &Cluster, node: usize, id: ExecutionId) -> BeginOutcome {
    cluster.nodes[node]
        .prepare(&cluster.space, id, 1, 1)
        .await
        .unwrap()
}

async fn waiting(cluster: &Cluster, node: usize, id: ExecutionId) -> Run {
    match prepare(cluster, node, id).await {
        BeginOutcome::Run(run) => run,
        other => panic!("{other:?}"),
    }
}

/// Fails an execution whose payload has this many bytes.
async fn fail_with_payload(cluster: &Cluster, bytes: usize) -> Execution {
    let node = &cluster.nodes[0];
    let id = cluster.queued(0).await;
    let submitted = QueuedInvocation {
        fencing_token: 1,
        payload: vec![b'x'; bytes].into(),
        blob: None,
        excerpt: None,
        content_type: "text/plain".into(),
        trace: protocol::invocation::TraceContext::default(),
        qualifier: None,
    };
    let queued = rmp_serde::to_vec_named(&submitted).unwrap().into();
    node.move_payload(&cluster.space, id, 1, &queued)
        .await
        .unwrap();
    let failed = failure(ErrorCode::FunctionFailed);
    node.give_up(&cluster.space, id, 1, &failed, false)
        .await
        .unwrap();
    cluster.get(id).await.0
}

#[tokio::test]
async fn only_one_node_starts_the_only_attempt() {
    let cluster = three_nodes();
    let id = cluster.queued(0).await;
    let paused = waiting(&cluster, 0, id).await;
    let run = waiting(&cluster, 1, id).await;
    let (execution, _) = cluster.get(id).await;
    assert_eq!(
        (execution.status, execution.attempts_made),
        (Status::Queued, 0)
    );
    assert!(cluster.nodes[1].start(&run, 1).await.unwrap());
    assert!(!cluster.nodes[0].start(&paused, 1).await.unwrap());
    for node in 0..3 {
        let outcome = prepare(&cluster, node, id).await;
        assert_matches!(outcome, BeginOutcome::Exhausted(1));
    }
}

#[tokio::test]
async fn refusal_after_the_start_returns_the_attempt() {
    let cluster = three_nodes();
    let id = cluster.queued(0).await;
    let run = cluster.begin(0, id, 1).await.unwrap();
    let throttled = Failure::new(
        ErrorCode::RateLimited,
        Component::Provider,
        Effect::Refused,
        "429",
    );
    let noted = cluster.nodes[0].attempt_failed(&run, &throttled, Phases::default());
    assert_eq!(noted.await.unwrap(), EndOutcome::Recorded);
    assert!(
        cluster.nodes[1]
            .start(&waiting(&cluster, 1, id).await, 1)
            .await
            .unwrap()
    );
}

/// The store wrote the start, but its answer was lost.
#[tokio::test]
async fn start_with_unknown_result_is_taken_back() {
    let cluster = three_nodes();
    let id = cluster.queued(0).await;
    let since = now_ms();
    drop(cluster.begin(0, id, 1).await);
    cluster.nodes[0].running.lock().unstarted.insert(id, since);
    let run = waiting(&cluster, 0, id).await;
    assert!(cluster.nodes[0].start(&run, 1).await.unwrap());
    assert_eq!(cluster.get(id).await.0.attempts_made, 1);
    assert!(matches!(
        prepare(&cluster, 0, id).await,
        BeginOutcome::Exhausted(1)
    ));
}

#[tokio::test(start_paused = true)]
async fn end_of_attempt_is_recorded_although_the_answer_of_the_store_is_lost() {
    let mut cluster = three_nodes();
    let store = FaultyStore {
        records: Arc::clone(&cluster.store),
        loses_answers: true.into(),
        ..FaultyStore::default()
    };
    cluster.nodes[0] = Executions::new(Arc::new(store), ExecutionsSettings::default(), "n0".into());
    let id = cluster.queued(1).await;

    let run = cluster.begin(1, id, 1).await.unwrap();
    let failed = failure(ErrorCode::FunctionFailed);
    let noted = cluster.nodes[0].attempt_failed(&run, &failed, Phases::default());
    assert_eq!(noted.await.unwrap(), EndOutcome::Recorded);
    assert_eq!(cluster.get(id).await.0.status, Status::Queued);

    let run = cluster.begin(1, id, 1).await.unwrap();
    assert!(cluster.succeed(0, &run).await);
    assert_eq!(cluster.get(id).await.0.status, Status::Succeeded);
}

#[tokio::test]
async fn failed_jobs_are_kept_whole_for_their_retention_period() {
    let settings = ExecutionsSettings {
        keep_len_max: 1,
        payloads_bytes_max: "6MiB".parse().unwrap(),
        ..ExecutionsSettings::default()
    };
    let cluster = Cluster::new(2, settings);
    let mut failed = Vec::new();
    for bytes in [1_500_000, 1_500_000, 1_500_000, 4_000_000] {
        failed.push(fail_with_payload(&cluster, bytes).await);
    }
    let mut kept = Vec::new();
    for execution in &failed {
        let payload = cluster.nodes[1].payload(execution).await.unwrap();
        kept.push(payload.map(|payload| payload.value.get().len()));
    }
    assert_eq!(kept, [Some(1_500_002), Some(1_500_002), None, None]);

    cluster.nodes[1]
        .sweep(now_ms(), &NullNotifier)
        .await
        .unwrap();
    assert_eq!(
        cluster.statuses().await.len(),
        4,
        "those whose payload is queued stay too"
    );
    let next_month = now_ms() + 30 * 86_400_000;
    cluster.nodes[1]
        .sweep(next_month, &NullNotifier)
        .await
        .unwrap();
    assert!(cluster.statuses().await.is_empty());
    assert_eq!(cluster.store.count("parked/").await.unwrap(), 0);
    assert!(
        cluster
            .store
            .list("payload")
            .await
            .unwrap()
            .entries
            .is_empty()
    );
}
