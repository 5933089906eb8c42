//! Notifications of ended executions: pending until they are sent.

use std::assert_matches;

use super::*;

/// Records the notifications it gets, and reports whether it sent them.
#[derive(Debug, Default)]
struct RecordingNotifier {
    received: Mutex<Vec<(ExecutionId, Status)>>,
    fails: bool,
}

#[boxed_async::boxed_async]
impl CompletionNotifier for RecordingNotifier {
    async fn notify(&self, PendingNotification(execution): PendingNotification) -> bool {
        let ended = (execution.id, execution.status);
        self.received.lock().push(ended);
        !self.fails
    }
}

#[tokio::test]
async fn ended_execution_needs_notification_until_marked_notified() {
    let cluster = Cluster::new(2, ExecutionsSettings::default());
    let space = &cluster.space;
    let [first, second] = [0, 1].map(|node| &cluster.nodes[node]);
    let new = NewExecution {
        callback: Some("http://h/"),
        ..cluster.new_at(SystemTime::now(), None)
    };
    let Accepted::New(claim) = first.accept(&new).await.unwrap() else {
        panic!("it has no key");
    };
    let id = claim.id;
    first.mark_queued(claim).await.unwrap();
    let run = cluster.begin(0, id, 1).await.unwrap();
    let answered = result("n0");
    let success = Success {
        node: "n0",
        start: StartKind::Warm,
        phases: Phases::default(),
        result: &answered,
        blob: None,
    };
    let ended = first.succeed(&run, success, false);
    let (outcome, notification) = ended.await.unwrap();
    assert_eq!(outcome, EndOutcome::Recorded);
    assert!(notification.is_some(), "it has a callback");
    // If that node dies, the next one that gets the delivery sends the notification without calling the function.
    let begun = second.begin(space, id, 1).await.unwrap();
    assert_matches!(begun, BeginOutcome::Ended(_));
    // Otherwise a sweep does, and keeps the record until then.
    let at = |seconds: u64| now_ms() + seconds * 1_000;
    let fails = RecordingNotifier {
        fails: true,
        ..RecordingNotifier::default()
    };
    second.sweep(at(5), &fails).await.unwrap();
    assert!(
        fails.received.lock().is_empty(),
        "its own node may still send it"
    );
    let ages = 8 * 24 * 3_600;
    let swept = second.sweep(at(ages), &fails).await.unwrap();
    assert_eq!((swept.told, swept.removed), (0, 0));
    assert_eq!(*fails.received.lock(), [(id, Status::Succeeded)]);
    let sent = vec![protocol::destination::QueuedNotification {
        destination: protocol::Destination::Url("http://h/".to_owned()),
        delivery: "d".to_owned(),
    }];
    second.mark_notified(space, id, sent.clone()).await.unwrap();
    assert_eq!(cluster.get(id).await.0.told, sent);
    let begun = second.begin(space, id, 1).await.unwrap();
    assert_matches!(begun, BeginOutcome::Obsolete);
    let swept = second.sweep(at(ages), &fails).await.unwrap();
    assert_eq!((swept.told, swept.removed), (0, 1));
}

#[tokio::test]
async fn every_way_to_end_execution_returns_pending_notification() {
    let cluster = three_nodes();
    let node = &cluster.nodes[0];
    let space = &cluster.space;
    let failed = failure(ErrorCode::FunctionFailed);
    for has_destination in [false, true] {
        let id = cluster.queued(0).await;
        let notification = node
            .give_up(space, id, 1, &failed, has_destination)
            .await
            .unwrap();
        assert_eq!(notification.is_some(), has_destination);
        let id = cluster.queued(0).await;
        let new = NewExecution {
            callback: has_destination.then_some("http://h/"),
            ..cluster.new_at(SystemTime::now(), None)
        };
        let Accepted::New(claim) = node.accept(&new).await.unwrap() else {
            panic!("it has no key");
        };
        let cancelled = claim.id;
        node.mark_queued(claim).await.unwrap();
        let (_, notification) = node.cancel(space, cancelled).await.unwrap();
        assert_eq!(notification.is_some(), has_destination);
        node.cancel(space, id).await.unwrap();
    }
    // An execution that was lost with its queue may need a notification, which the next sweep sends.
    cluster.queued(0).await;
    let notifier = RecordingNotifier::default();
    let late = now_ms() + 26 * 3_600 * 1_000;
    assert_eq!(node.sweep(late, &notifier).await.unwrap().lost, 1);
    let swept = node
        .sweep(late + 26 * 3_600 * 1_000, &notifier)
        .await
        .unwrap();
    assert_eq!(swept.told, 3, "{notifier:?}");
}
