use std::sync::Arc;

use serde_json::json;

use super::*;
use crate::fixtures::function;

/// The nodes of each round. The second one is the coordinator.
const NODES: [&str; 2] = ["a", "b"];

fn progress(options: &str) -> Progress {
    let record = Arc::new(function("f", &json!({})));
    let replacement = Replacement {
        is_required: options.contains("required"),
        may_stop_first: !options.contains("keeps-old"),
        ..Replacement::new(record, [protocol::InstanceKey::hash([b"old".as_slice()])])
    };
    Progress::new(replacement, NODES[1].parse().unwrap())
}

/// Builds a response from words such as `old starting`.
fn response(words: &str) -> Response {
    let has = |word| words.split(' ').any(|other| other == word);
    let failed =
        |code| StandbyState::Failed(Failure::new(code, Component::Provider, Effect::Refused, ""));
    if has("unheard") || has("too-large") {
        return Response::Unheard {
            has_old: has("old"),
            may_respond: has("unheard"),
        };
    }
    let states = [
        ("starting", StandbyState::Starting),
        ("full", StandbyState::Full),
        ("unable", StandbyState::Unable),
        ("crashed", failed(ErrorCode::StartFailed)),
        ("no-image", failed(ErrorCode::ImageNotFound)),
    ];
    let state = states.into_iter().find(|(word, _)| has(*word));
    Response::Report(StandbyReport {
        old: has("old").into(),
        ready: has("ready").into(),
        has_route: !has("no-route"),
        state: state.map_or(StandbyState::Complete, |(_, state)| state),
    })
}

/// Plays rounds of the form `SECONDS: A'S RESPONSE, B'S RESPONSE`, and returns the last verdict with each node's urgency.
fn play(progress: &mut Progress, rounds: &str) -> String {
    let began = Instant::now();
    let ids = NODES.map(|node| node.parse::<NodeId>().unwrap());
    let mut verdict = Verdict::Pending;
    for round in rounds.split("; ") {
        assert_eq!(verdict, Verdict::Pending, "before {round} in {rounds}");
        let (seconds, responses) = round.split_once(": ").unwrap();
        let now = began + Duration::from_secs(seconds.parse().unwrap());
        let responses = responses.split(", ").map(response);
        progress.update(ids.iter().cloned().zip(responses), now);
        verdict = progress.advance(now);
    }
    match verdict {
        Verdict::Pending => format!("{:?}", ids.map(|id| progress.request(&id).urgency)),
        Verdict::Failed(failure) => failure.code.to_string(),
        verdict => format!("{verdict:?}"),
    }
}

#[test]
fn reports_determine_the_verdict_and_the_next_node() {
    #[rustfmt::skip]
    let cases = [
        ("", "0: idle, idle", "Unneeded"),
        ("", "0: old starting, idle", "[Normal, Normal]"),
        ("", "0: old starting, idle; 9: ready, idle", "Ready"),
        ("", "0: old ready, old starting", "[Normal, Normal]"),
        ("", "0: old ready, old full", "Ready"),
        ("", "0: old ready, no-route", "[Normal, Normal]"),
        ("", "0: old ready, no-route; 5: old ready, no-route", "Ready"),
        ("", "0: old crashed, idle", "start_failed"),
        ("", "0: old no-image, idle", "[Normal, Required]"),
        ("", "0: old no-image, idle; 1: old no-image, no-image", "image_not_found"),
        ("", "0: old full, idle", "[Normal, Required]"),
        ("", "0: old full, unable; 2: old full, unable", "[StopFirst, Normal]"),
        ("keeps-old", "0: old full, unable; 2: old full, unable", "overloaded"),
        ("required", "0: idle, idle", "[Normal, Required]"),
        ("required", "0: idle, full", "[Required, Normal]"),
        ("required", "0: idle, idle; 1: no-route, ready", "Ready"),
        ("required", "0: unable, unable", "engine_unavailable"),
    ];
    for (options, rounds, expected) in cases {
        assert_eq!(
            play(&mut progress(options), rounds),
            expected,
            "{options} {rounds}"
        );
    }
}

#[test]
fn unheard_node_with_an_old_instance_delays_the_change_and_never_skips_its_start() {
    #[rustfmt::skip]
    let cases = [
        ("0: unheard, idle", "Unneeded"),
        ("0: unheard old, idle; 4: unheard old, idle", "[Normal, Normal]"),
        ("0: unheard old, idle; 3: old crashed, idle", "start_failed"),
        ("0: unheard old, old ready; 4: unheard old, old ready", "[Normal, Normal]"),
        ("0: unheard old, old ready; 5: unheard old, old ready", "Ready"),
        ("0: unheard old, idle; 5: unheard old, idle", "[Normal, Required]"),
        ("0: unheard old, idle; 5: unheard, idle; 6: unheard, crashed", "start_failed"),
        ("0: unheard old, unable; 5: unheard old, unable", "engine_unavailable"),
        ("0: old starting, idle; 20: unheard, idle; 24: unheard, idle", "[Normal, Normal]"),
        ("0: old starting, idle; 20: unheard, idle; 25: unheard, idle", "[Normal, Required]"),
        ("0: too-large old, idle", "[Normal, Required]"),
    ];
    for (rounds, expected) in cases {
        assert_eq!(play(&mut progress(""), rounds), expected, "{rounds}");
    }
}

#[test]
fn finished_change_names_the_node_with_the_instance_and_the_skipped_one() {
    let mut progress = progress("");
    let rounds = "0: too-large old, idle; 1: too-large old, ready";
    assert_eq!(play(&mut progress, rounds), "Ready");
    assert_eq!(progress.ready_node().unwrap().as_str(), "b");
    let skipped: Vec<_> = progress.skipped_nodes().map(NodeId::as_str).collect();
    assert_eq!(skipped, ["a"]);
}

#[test]
fn instance_replaces_nothing_unless_some_node_has_an_old_one() {
    for (rounds, expected) in [("0: idle, idle", 0), ("0: old full, idle", 1)] {
        let mut progress = progress("required");
        play(&mut progress, rounds);
        let request = progress.request(&NODES[1].parse().unwrap());
        assert_eq!(request.replaces.len(), expected, "{rounds}");
    }
}
