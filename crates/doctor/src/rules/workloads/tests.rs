use std::collections::BTreeSet;

use actors::availability::FunctionAvailability;

use super::*;

/// A node's view of a worker whose only replica has been missing for this long.
fn down(seconds: u64, cause: Option<CauseKind>) -> FunctionAvailability {
    FunctionAvailability {
        min: 1,
        short_for: Duration::from_secs(seconds),
        can_run: true,
        cause: cause.map(|kind| Cause {
            kind,
            detail: "DETAIL".to_owned(),
        }),
        ..FunctionAvailability::default()
    }
}

/// A node's view of a running worker that crashed this many seconds ago.
fn crashed(ages: &[u64]) -> FunctionAvailability {
    FunctionAvailability {
        min: 1,
        running: 1,
        crashes: ages.iter().copied().map(Duration::from_secs).collect(),
        crash_cause: "out of memory".to_owned(),
        ..FunctionAvailability::default()
    }
}

/// Formats the finding for the reports of the nodes n1, n2 and n3, while n9 is down and n8 is drained.
fn find_with(
    reports: &[FunctionAvailability],
    change: impl FnOnce(&mut WorkloadFacts<'_>),
) -> String {
    let name = ("shop".parse().unwrap(), "db".parse().unwrap());
    let nodes = ["n1", "n2", "n3"].into_iter().zip(reports);
    let views = nodes.map(|(node, availability)| NodeView {
        node,
        is_witness: true,
        availability,
    });
    let mut facts = WorkloadFacts {
        name: &name,
        noun: "worker",
        application: None,
        is_in_release: false,
        volume_node: None,
        views: views.collect(),
        witnesses: reports.len(),
        down_nodes: &["n9".to_owned()],
        drained_nodes: &BTreeSet::from(["n8".to_owned()]),
    };
    change(&mut facts);
    find(&facts).map_or_default(|problem| {
        assert_eq!(problem.subject.as_deref(), Some("function/db"));
        assert_eq!(problem.space.as_deref(), Some("shop"));
        assert_eq!(problem.node, None);
        let text = problem.text.strip_prefix("worker db in space shop ");
        let cause = problem.caused_by.as_ref().map(|node| format!(" [{node}]"));
        format!(
            "{} {}{}",
            problem.severity.as_str(),
            text.unwrap(),
            cause.unwrap_or_default()
        )
    })
}

#[track_caller]
fn check(reports: &[FunctionAvailability], expected: &str) {
    let found = find_with(reports, |_| ());
    assert!(found.starts_with(expected), "{found:?}");
    assert_eq!(found.is_empty(), expected.is_empty(), "{found:?}");
}

#[test]
#[rustfmt::skip]
fn outage_is_named_with_its_cause_after_the_grace_period() {
    use CauseKind::{Held, NoCapacity, StartFailed, Starting, Unhealthy};
    check(&[down(29, Some(StartFailed))], "");
    check(&[down(30, Some(StartFailed))], "error is down: on node n1, DETAIL");
    check(&[down(30, Some(Unhealthy))], "error is down: it fails its health check on node n1: DETAIL");
    check(&[down(30, Some(NoCapacity))], "error is down: node n1 has no free memory");
    check(&[down(30, Some(NoCapacity)), down(30, Some(StartFailed))], "error is down: on node n2");
    check(&[down(30, None)], "error is down: no node has started");
    check(&[down(49, Some(Starting))], "");
    check(&[down(50, Some(Starting))], "warning is down: it is still starting");
    check(&[down(49, Some(Held))], "");
    check(&[down(50, Some(Held))], "warning is down: it is stopped on node n1, because DETAIL");
    check(&[FunctionAvailability { can_run: false, ..down(30, None) }], "error is down: no remaining node can run it without n9");
    check(&[FunctionAvailability { min: 3, running: 2, ..down(30, None) }], "warning has only 2 of 3 instances");
    check(&[FunctionAvailability { running: 0, short_for: GRACE, cause: down(0, Some(Starting)).cause, ..crashed(&[31]) }], "error is down: on node n1, out of memory");
}

#[test]
fn release_lengthens_the_grace_period() {
    let during_release =
        |seconds| find_with(&[down(seconds, None)], |facts| facts.is_in_release = true);
    assert_eq!(during_release(49), "");
    assert!(during_release(50).starts_with("warning is down"));
}

#[test]
fn database_on_a_dead_node_names_that_node() {
    let found = find_with(&[down(30, None)], |facts| {
        facts.volume_node = Some("n9".to_owned());
    });
    let expected = "error is down: node n9, which has its volume, is down or unreachable [n9]";
    assert_eq!(found, expected);
}

#[test]
#[rustfmt::skip]
fn outage_needs_the_agreement_of_all_witnesses() {
    check(&[down(90, None), down(10, None)], "");
    assert_eq!(find_with(&[down(90, None)], |facts| facts.witnesses = 2), "");
    let restarted = find_with(&[down(90, None), down(10, None)], |facts| (facts.views[1].is_witness, facts.witnesses) = (false, 1));
    assert!(restarted.starts_with("error is down"), "{restarted}");
    let unheard = FunctionAvailability { min: 2, running: 1, running_here: 1, ..down(90, None) };
    check(&[unheard.clone(), unheard], "");
    let idle = FunctionAvailability { min: 0, ..down(30, Some(CauseKind::StartFailed)) };
    assert!(find_with(&[idle], |facts| facts.witnesses = 3).starts_with("error is down"));
}

#[test]
#[rustfmt::skip]
fn crash_loop_is_reported_while_the_instance_runs_and_ends_after_a_quiet_time() {
    let expected = "error keeps crashing (3 times in 10 minutes): on node n1, out of memory";
    check(&[crashed(&[20, 10])], "");
    check(&[crashed(&[30, 20, 10])], expected);
    check(&[crashed(&[10]), crashed(&[20]), crashed(&[30])], expected);
    check(&[crashed(&[10]), crashed(&[11]), crashed(&[12])], "");
    check(&[crashed(&[80, 70, 60])], "");
    check(&[crashed(&[390, 270, 150])], expected);
    check(&[FunctionAvailability { min: 0, ..crashed(&[30, 20, 10]) }], "warning keeps crashing");
}

#[test]
fn instances_that_keep_leaving_service_without_a_crash_are_reported() {
    let lapsed = |ages: &[u64]| FunctionAvailability {
        lapses: ages.iter().copied().map(Duration::from_secs).collect(),
        lapse_cause: "the instance is unhealthy".to_owned(),
        ..crashed(&[])
    };
    let expected = "warning does not stay in service (3 times in 5 minutes): on node n2, the instance is unhealthy";
    check(&[lapsed(&[50, 30]), lapsed(&[10])], expected);
    check(&[lapsed(&[100, 80, 60])], "");
    // Three replicas notice two restarts of their database.
    check(
        &[lapsed(&[110, 10]), lapsed(&[115, 15]), lapsed(&[120, 20])],
        "",
    );
}

#[test]
fn output_of_a_function_stays_one_short_line() {
    let report = FunctionAvailability {
        crash_cause: format!("a\n\u{1b}[2J{}", "ü".repeat(10_000)),
        ..crashed(&[30, 20, 10])
    };
    let found = find_with(&[report], |_| ());
    assert!(!found.contains(['\n', '\u{1b}']), "{found}");
    assert!(found.chars().count() < 1000, "{found}");
}

#[test]
fn database_on_a_drained_node_is_an_error_only_after_15_minutes() {
    let on_drained = |reports: &[FunctionAvailability]| {
        find_with(reports, |facts| facts.volume_node = Some("n8".to_owned()))
    };
    let text = "is down: node n8, which has its volume, is drained [n8]";
    assert_eq!(on_drained(&[down(899, None)]), format!("warning {text}"));
    // The second node has rebooted during the outage.
    assert_eq!(
        on_drained(&[down(900, None), down(70, None)]),
        format!("error {text}")
    );
    check(
        &[down(900, Some(CauseKind::Starting))],
        "error is down: it is still starting",
    );
}

#[test]
fn function_without_a_node_names_the_only_unavailable_one() {
    let stuck = [FunctionAvailability {
        can_run: false,
        ..down(30, None)
    }];
    assert!(find_with(&stuck, |_| ()).ends_with("without n9"));
    let only_drained = find_with(&stuck, |facts| facts.down_nodes = &[]);
    assert_eq!(only_drained, "warning is down: no node can run it [n8]");
    let failing = find_with(&[down(30, Some(CauseKind::StartFailed))], |facts| {
        facts.down_nodes = &[];
    });
    assert_eq!(failing, "error is down: on node n1, DETAIL");
}

#[test]
fn truncated_traceback_keeps_its_last_line() {
    let report = FunctionAvailability {
        crash_cause: format!(
            "Traceback:\n{}KeyError: 'id'",
            "  File \"a.py\"\n".repeat(100)
        ),
        ..crashed(&[30, 20, 10])
    };
    check(
        &[report],
        "error keeps crashing (3 times in 10 minutes): KeyError: 'id' (context: on node n1, Traceback: | File",
    );
}
