//! The progress that attempts report.

use super::*;

/// Reports a value through the last node, which never holds the delivery.
async fn report(
    cluster: &Cluster,
    id: ExecutionId,
    attempt: u32,
    json: &str,
) -> Result<(), ErrorCode> {
    let report = ProgressReport {
        function_id: &cluster.function_id,
        attempt,
        json: json.as_bytes(),
    };
    let reported = cluster.nodes[2].report_progress(&cluster.space, id, report);
    reported.await.map_err(|error| error.code())
}

async fn shown(cluster: &Cluster, id: ExecutionId) -> Option<String> {
    let detail = cluster.nodes[0].detail(&cluster.space, id).await.unwrap();
    detail.progress.map(|json| json.get().to_owned())
}

async fn fail(cluster: &Cluster, node: usize, run: &Run) {
    let failure = failure(ErrorCode::FunctionFailed);
    let failed = cluster.nodes[node].attempt_failed(run, &failure, Phases::default());
    assert_eq!(failed.await.unwrap(), EndOutcome::Recorded);
}

/// The number and the progress that an attempt receives.
fn received(run: &Run) -> (u32, Option<&str>) {
    let attempt = run.attempt().unwrap();
    (attempt.number, attempt.progress.as_deref())
}

#[tokio::test]
async fn next_attempt_gets_the_last_value_and_an_earlier_one_cannot_overwrite_it() {
    let cluster = three_nodes();
    let id = cluster.queued(0).await;
    assert_eq!(report(&cluster, id, 1, "0").await, Err(ErrorCode::Conflict));
    // The first node keeps its copy of the record from before this attempt.
    let first = cluster.begin(1, id, 1).await.unwrap();
    assert_eq!(received(&first), (1, None));
    report(&cluster, id, 1, "1").await.unwrap();
    report(&cluster, id, 1, "2").await.unwrap();
    fail(&cluster, 1, &first).await;
    assert_eq!(report(&cluster, id, 1, "3").await, Err(ErrorCode::Conflict));

    let second = cluster.begin(0, id, 1).await.unwrap();
    assert_eq!(received(&second), (2, Some("2")));
    report(&cluster, id, 2, "4").await.unwrap();
    assert_eq!(report(&cluster, id, 1, "3").await, Err(ErrorCode::Conflict));

    // The node loses its lease, and then gets the delivery again.
    let third = cluster.begin(0, id, 1).await.unwrap();
    assert_eq!(received(&third), (3, Some("4")));
    report(&cluster, id, 3, "5").await.unwrap();
    assert!(cluster.succeed(0, &third).await);
    assert_eq!(report(&cluster, id, 3, "6").await, Err(ErrorCode::Conflict));
    assert_eq!(shown(&cluster, id).await.as_deref(), Some("5"));
}

#[tokio::test]
async fn value_is_kept_exactly_or_rejected() {
    let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
    let largest = "1".repeat(4096);
    let too_large = "1".repeat(4097);
    for (json, expected) in [
        (r#"{"b":0.10,"a":123456789012345678901234567890}"#, Ok(())),
        (deep.as_str(), Ok(())),
        (largest.as_str(), Ok(())),
        (too_large.as_str(), Err(ErrorCode::PayloadTooLarge)),
        ("{", Err(ErrorCode::InvalidRequest)),
        ("", Err(ErrorCode::InvalidRequest)),
    ] {
        let cluster = three_nodes();
        let id = cluster.queued(0).await;
        let run = cluster.begin(0, id, 1).await.unwrap();
        assert_eq!(report(&cluster, id, 1, json).await, expected, "{json}");
        assert!(cluster.succeed(0, &run).await);
        let stored = expected.is_ok().then_some(json);
        assert_eq!(shown(&cluster, id).await.as_deref(), stored);
    }
}

#[tokio::test]
async fn other_function_cannot_report() {
    let mut cluster = three_nodes();
    let id = cluster.queued(0).await;
    let _run = cluster.begin(0, id, 1).await.unwrap();
    cluster.function_id = "other".parse().unwrap();
    assert_eq!(
        report(&cluster, id, 1, "1").await,
        Err(ErrorCode::Forbidden)
    );
    assert_eq!(shown(&cluster, id).await, None);
}

#[tokio::test]
async fn attempt_may_report_once_a_second_and_once_more() {
    let cluster = three_nodes();
    let id = cluster.queued(0).await;
    let _run = cluster.begin(0, id, 1).await.unwrap();
    let stored = cluster.nodes[0].read(&cluster.space, id).await.unwrap();
    let mut record = stored.unwrap().record;
    let report = ProgressReport {
        function_id: &cluster.function_id,
        attempt: 1,
        json: b"1",
    };
    for (now, is_stored) in [
        (5_000, true),
        (6_000, true),
        (6_001, true),
        (6_002, false),
        (7_000, true),
        (7_500, false),
        // The clock is set back.
        (1_000, true),
    ] {
        let result = record.set_progress(report, "1", now);
        let rejection = result.err().map(|failure| failure.code);
        assert_eq!(
            rejection,
            (!is_stored).then_some(ErrorCode::RateLimited),
            "{now}"
        );
    }
}
