use serde_json::{Value, json};

use super::*;
use crate::testing::{Outcome, Server, check_ok, parse, run_against};

fn id(number: u128) -> ExecutionId {
    ExecutionId::from_u128(number)
}

fn accepted(numbers: &[u128]) -> String {
    let results = numbers
        .iter()
        .map(|number| json!({"execution": id(*number)}));
    json!({"results": Vec::from_iter(results)}).to_string()
}

/// A response in which these jobs have returned ten times their number.
fn finished(numbers: &[u128]) -> String {
    let jobs = numbers.iter().map(|number| {
        let result = json!({"status": 200, "bytes": 2, "value": number * 10});
        json!({"id": id(*number), "status": "succeeded", "result": result})
    });
    json!({"finished": Vec::from_iter(jobs), "missing": []}).to_string()
}

/// Runs a batch of this many lines against these responses, and returns the bodies of the requests too.
fn run_batch(lines: usize, options: &str, responses: &[(&str, String)]) -> (Outcome, Vec<Value>) {
    let responses = responses
        .iter()
        .map(|(status, body)| (*status, &[][..], body.as_str()));
    let server = Server::new(&Vec::from_iter(responses));
    let input = String::from_iter((1..=lines).map(|line| format!("{{\"payload\":{line}}}\n")));
    let line = format!("function invoke f --batch - {options}");
    let outcome = run_against(&server.url, &line, &input, false);
    let requests = server.requests().into_iter();
    let bodies = requests.map(|request| serde_json::from_str(&request.body).unwrap_or_default());
    (outcome, bodies.collect())
}

#[test]
fn results_are_printed_in_order_with_a_bounded_number_in_flight() {
    let responses = [
        ("202 Accepted", accepted(&[1, 2])),
        ("200 OK", finished(&[2])),
        ("200 OK", finished(&[1])),
        ("202 Accepted", accepted(&[3])),
        ("200 OK", finished(&[3])),
    ];
    let (outcome, sent) = run_batch(3, "--in-flight 2", &responses);
    check_ok(&outcome, "10\n20\n30\n");
    assert_eq!(sent[0]["items"].as_array().unwrap().len(), 2);
    assert_eq!(sent[1], json!({"ids": [id(1), id(2)], "wait": "30000ms"}));
    assert_eq!(sent[2]["ids"], json!([id(1)]));
    assert_eq!(sent[3]["items"][0]["payload"], 3);
    assert!(parse("function invoke f --batch - --in-flight 0").is_err());
    assert!(parse("function invoke f --batch - --in-flight 1 --async").is_err());
}

#[test]
fn unanswered_and_rejected_jobs_are_sent_again_with_their_keys() {
    let overloaded =
        json!({"results": [{"error": {"status": 503, "code": "overloaded", "message": "full"}}]});
    let responses = [
        ("202 Accepted", accepted(&[1])),
        ("503 Service Unavailable", String::new()),
        ("200 OK", finished(&[1])),
        ("502 Bad Gateway", String::new()),
        ("207 Multi-Status", overloaded.to_string()),
        ("202 Accepted", accepted(&[2])),
        ("200 OK", finished(&[2])),
    ];
    let (outcome, sent) = run_batch(2, "--in-flight 1", &responses);
    check_ok(&outcome, "10\n20\n");
    let key = |request: usize| {
        sent[request]["items"][0]["idempotency_key"]
            .as_str()
            .unwrap()
    };
    assert_eq!([key(3), key(4)], [key(5); 2]);
    assert_ne!(key(0), key(5));
}

#[test]
fn failed_and_removed_jobs_keep_their_lines_and_are_not_repeated() {
    let mut results: Value = serde_json::from_str(&finished(&[3])).unwrap();
    let error = json!({"code": "function_failed", "component": "function", "message": "boom"});
    let failed = json!({"id": id(1), "status": "failed", "error": error});
    results["finished"].as_array_mut().unwrap().push(failed);
    results["missing"] = json!([id(2)]);
    // The last two lines share an execution, as lines with the same key do.
    let responses = [
        ("202 Accepted", accepted(&[1, 2, 3, 3])),
        ("200 OK", results.to_string()),
    ];
    let (outcome, sent) = run_batch(4, "", &responses);
    assert_eq!(
        (outcome.code, outcome.out.as_str(), sent.len()),
        (1, "null\nnull\n30\n30\n", 2)
    );
    for expected in [
        format!("line 1: execution {} is failed: boom", id(1)),
        format!("line 2: execution {} is no longer stored", id(2)),
        "2 of 4 invocations have no result".to_owned(),
    ] {
        assert!(outcome.err.contains(&expected), "{outcome:?}");
    }
    let (outcome, _) = run_batch(4, "--json", &responses);
    let lines = outcome
        .out
        .lines()
        .map(|line| serde_json::from_str(line).unwrap());
    let lines: Vec<Value> = lines.collect();
    assert!(lines[0]["error"].is_string(), "{outcome:?}");
    assert_eq!(
        (&lines[3]["line"], &lines[3]["result"]["value"]),
        (&json!(4), &json!(30))
    );
}

/// The cluster may delete a large result while an earlier job is still running.
#[test]
fn large_result_is_downloaded_before_its_turn() {
    let result =
        json!({"status": 200, "bytes": 70_000, "truncated": true, "value": "x", "url": "/"});
    let large = json!({"finished": [{"id": id(2), "status": "succeeded", "result": result}], "missing": []});
    let whole = "x".repeat(output::MEMORY_BYTES_MAX + 1);
    let responses = [
        ("202 Accepted", accepted(&[1, 2])),
        ("200 OK", large.to_string()),
        ("200 OK", whole.clone()),
        ("200 OK", finished(&[1])),
    ];
    check_ok(
        &run_batch(2, "", &responses).0,
        &format!("10\n\"{whole}\"\n"),
    );
}

#[test]
fn oversized_payload_fails_only_its_line() {
    let responses = [
        (
            "413 Payload Too Large",
            r#"{"error":"too large"}"#.to_owned(),
        ),
        ("202 Accepted", accepted(&[2])),
        ("200 OK", finished(&[2])),
    ];
    let (outcome, _) = run_batch(2, "--in-flight 1", &responses);
    assert_eq!((outcome.code, outcome.out.as_str()), (1, "null\n20\n"));
    assert!(outcome.err.contains("line 1: too large"), "{outcome:?}");
}

#[test]
fn large_payloads_are_split_over_requests() {
    let job = |(line, bytes): (usize, usize)| {
        let payload = serde_json::value::to_raw_value(&"x".repeat(bytes)).ok();
        let state = JobState::Unqueued(BatchItem {
            payload,
            ..BatchItem::default()
        });
        Job { line, state }
    };
    for (sizes, expected) in [([400_000; 3], &[1, 2][..]), ([2_000_000, 1, 1], &[1][..])] {
        let jobs = VecDeque::from_iter((1..).zip(sizes).map(job));
        assert_eq!(next_request(&jobs).0, expected);
    }
}
