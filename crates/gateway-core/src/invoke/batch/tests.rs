use std::future::ready;

use limits::FairBudget;
use parking_lot::Mutex;

use super::*;

fn list(len: usize) -> String {
    let items = vec!["{}"; len].join(",");
    format!(r#"{{"function_name":"f","items":[{items}]}}"#)
}

#[test]
fn malformed_batch_is_refused_with_item_and_field() {
    let with = |item: &str| format!(r#"{{"function_name":"f","items":[{{}},{item}]}}"#);
    for (body, expected) in [
        (list(0), "items: invalid length 0, expected a list of 1 to"),
        (list(1_001), "items: invalid length 1001, expected a list"),
        (with("[7]"), "items[1]: invalid type: sequence, expected an"),
        (with(r#"{"group":7}"#), "items[1].group: invalid type"),
        (with(r#"{"key":"a"}"#), "unknown field `key`, expected"),
        (with("{"), "not valid JSON"),
        (list(1) + "x", "not valid JSON: trailing characters"),
        ("[]".to_owned(), "the body is not an object"),
        (r#"{"items":[{}]}"#.to_owned(), "missing field `function_"),
    ] {
        let message = parse(body.as_bytes()).unwrap_err().item_body().message;
        assert!(message.contains(expected), "{body}: {message}");
    }
    assert_eq!(parse(list(1_000).as_bytes()).unwrap().items.len(), 1_000);
}

#[test]
fn byte_order_mark_is_named() {
    for body in [&b"\xFF\xFE{\0}\0"[..], b"\xEF\xBB\xBF{}"] {
        let message = parse(body).unwrap_err().item_body().message;
        assert!(message.contains("byte order mark"), "{body:?}: {message}");
    }
}

#[test]
fn payload_of_item_is_kept_byte_for_byte() {
    let body = br#"{"function_name":"f","items":[{"payload": {"b" : 1.00} }]}"#;
    let request = parse(body).unwrap();
    let payload = request.items[0].payload.as_ref().unwrap();
    assert_eq!(payload.get(), r#"{"b" : 1.00}"#);
}

/// An item with a key and a group, unless they are empty.
fn item(key: &str, group: &str) -> BatchItem {
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    BatchItem {
        idempotency_key: text(key),
        group: text(group),
        ..BatchItem::default()
    }
}

/// Submits items that take a second each, some of which fail. Returns each item's start time in seconds, and its
/// status.
async fn run(
    items: &[BatchItem],
    permits: usize,
    failing: &[(usize, Error)],
) -> (Vec<Option<u64>>, Vec<u16>) {
    let begun = Instant::now();
    let seconds = Mutex::new(vec![None; items.len()]);
    let submit_item = |index: usize| {
        seconds.lock()[index] = Some(begun.elapsed().as_secs());
        let outcome: Outcome = match failing.iter().find(|(failed, _)| *failed == index) {
            Some((_, error)) => Err(error.clone()),
            None => Ok((ExecutionId::at(std::time::UNIX_EPOCH), None)),
        };
        async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            outcome
        }
    };
    let in_flight = FairBudget::new(permits as u64);
    let outcomes = rounds::submit_all(items, &in_flight, begun + TIMEOUT, submit_item, |_| {
        ready(Ok(Vec::new()))
    });
    let outcomes = outcomes.await;
    assert_eq!(in_flight.free(), in_flight.capacity());
    let statuses = outcomes.iter().map(|outcome| match outcome {
        Ok(_) => 202,
        Err(error) => error.item_body().status,
    });
    (seconds.into_inner(), statuses.collect())
}

#[tokio::test(start_paused = true)]
async fn only_items_with_same_group_or_key_wait_for_each_other() {
    let items = [
        item("", "a"),
        item("k", "a"),
        item("k", "b"),
        item("", "b"),
        item("a", "c"),
        item("", ""),
    ];
    let (seconds, statuses) = run(&items, 100, &[]).await;
    assert_eq!(seconds, [0, 1, 2, 3, 0, 0].map(Some));
    assert_eq!(statuses, [202; 6]);
}

#[tokio::test(start_paused = true)]
async fn temporary_refusal_stops_its_group() {
    let items = ["a", "b", "", "a", "b", ""].map(|group| item("", group));
    let failing = [
        (0, Error::draining()),
        (1, Error::invalid("reused")),
        (2, Error::draining()),
    ];
    let (seconds, statuses) = run(&items, 100, &failing).await;
    assert_eq!(statuses, [503, 400, 503, 503, 202, 202]);
    assert_eq!(seconds[3], None);
}

#[tokio::test(start_paused = true)]
async fn batch_leaves_half_of_the_permits() {
    let items = [(); 4].map(|()| item("", ""));
    assert_eq!(run(&items, 4, &[]).await.0, [0, 0, 0, 1].map(Some));
    assert_eq!(run(&items, 0, &[]).await.0, [0, 1, 2, 3].map(Some));
}

#[tokio::test(start_paused = true)]
async fn items_after_the_timeout_are_refused() {
    let items = [(); 32].map(|()| item("", "a"));
    let (seconds, statuses) = run(&items, 100, &[]).await;
    assert_eq!(statuses[29..], [202, 503, 503]);
    assert_eq!(seconds[30], None);
}

#[tokio::test]
async fn items_of_a_group_share_commits_until_one_fails() {
    let len = background::executions::TOGETHER_MAX;
    let items = Vec::from_iter((0..3 * len).map(|_| item("", "a")));
    let id = ExecutionId::at(std::time::UNIX_EPOCH);
    let singles = Mutex::new(Vec::new());
    let submit_item = |index: usize| {
        singles.lock().push(index);
        ready(Ok((id, None)))
    };
    // The first commit leaves out its last item, and the second one fails.
    let submit_together = |indexes: Vec<usize>| {
        assert_eq!(indexes.len(), len);
        ready(match indexes[0] {
            0 => Ok(vec![id; len - 1]),
            _ => Err(Error::draining()),
        })
    };
    let in_flight = &FairBudget::new(100);
    let deadline = Instant::now() + TIMEOUT;
    let outcomes = rounds::submit_all(&items, in_flight, deadline, submit_item, submit_together);
    let outcomes = outcomes.await;
    assert_eq!(*singles.lock(), [len - 1]);
    assert!(outcomes[..len].iter().all(Result::is_ok));
    for (index, outcome) in outcomes.iter().enumerate().skip(len) {
        let message = outcome.as_ref().unwrap_err().item_body().message;
        let is_skipped = message.contains(&format!("not submitted, because items[{len}]"));
        assert_eq!(is_skipped, index >= 2 * len, "{index}: {message}");
    }
}

#[test]
fn fully_rejected_batch_has_a_warning_and_a_delay() {
    let accepted = || {
        Ok((
            "01a21f43-703a-7de3-bff6-b2553d68ccdc".parse().unwrap(),
            None,
        ))
    };
    let busy = || Err(Error::in_flight(1));
    let invalid = || Err(Error::invalid("no"));
    for (outcomes, has_warning, delay) in [
        (vec![invalid(), busy()], true, Some("1")),
        (vec![invalid()], true, None),
        (vec![busy(), accepted()], false, None),
    ] {
        let response = respond(outcomes);
        let fields = response.headers();
        assert_eq!(response.status(), StatusCode::MULTI_STATUS);
        assert_eq!(fields.contains_key(headers::WARNING), has_warning);
        let found = fields.get(header::RETRY_AFTER);
        assert_eq!(found.map(|value| value.to_str().unwrap()), delay);
    }
}
