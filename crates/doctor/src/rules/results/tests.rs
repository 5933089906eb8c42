use std::collections::BTreeMap;
use std::ops::Range;

use actors::results::ResultSeries;
use protocol::function::AlertingSpec;

use super::*;
use crate::rules::apply_to_results;

/// Results at regular times: the range of their ages and their interval in seconds, then the successes and failures of each.
type Traffic = (Range<u64>, usize, u64, u64);

fn name() -> FunctionKey {
    ("shop".parse().unwrap(), "web".parse().unwrap())
}

/// Each item of `traffic` is reported by a node of its own. The failures of events are dead letters.
fn facts(kind: WorkKind, traffic: &[Traffic]) -> ResultFacts {
    let series = traffic
        .iter()
        .cloned()
        .map(|(ages, interval, succeeded, failed)| {
            let dead_letters = if kind == WorkKind::Event { failed } else { 0 };
            let counts = ResultCounts {
                succeeded,
                failed,
                dead_letters,
            };
            ResultSeries {
                function: name(),
                kind,
                steps: ages
                    .step_by(interval)
                    .map(|age| (Duration::from_secs(age), counts))
                    .collect(),
                last_error: "no\nmail".to_owned(),
            }
        });
    ResultFacts {
        series: series.collect(),
        ..ResultFacts::default()
    }
}

fn findings(facts: ResultFacts) -> Vec<protocol::api::Finding> {
    apply_to_results(&BTreeMap::from([(name(), facts)]), None).findings
}

#[track_caller]
fn check(kind: WorkKind, case: &str, traffic: &[Traffic], is_expected: bool) {
    let found = findings(facts(kind, traffic));
    assert_eq!(found.len(), usize::from(is_expected), "{case}: {found:?}");
}

#[test]
#[rustfmt::skip]
fn calls_are_reported_while_most_of_them_keep_failing() {
    let check = |case, traffic: &[Traffic], is_expected| check(WorkKind::Call, case, traffic, is_expected);
    check("outage of 35 s", &[(0..35, 5, 0, 50), (35..900, 5, 50, 0)], true);
    check("outage of 10 s", &[(0..10, 5, 0, 50), (10..900, 5, 50, 0)], false);
    check("burst on an idle site", &[(100..110, 5, 0, 500)], false);
    check("occasional error", &[(0..900, 5, 50, 1)], false);
    check("few errors on a quiet site", &[(0..900, 100, 0, 1)], false);
    check("quiet site that always fails", &[(0..600, 60, 0, 1), (600..900, 5, 1000, 0)], true);
    check("failures on one of three nodes", &[(0..900, 5, 0, 50), (1..900, 5, 50, 0), (2..900, 5, 50, 0)], false);
    check("most traffic on the failing node", &[(3..900, 5, 0, 90), (0..900, 5, 50, 0)], true);
    check("clients have given up", &[(600..700, 5, 0, 50)], true);
    check("outage is forgotten", &[(901..1000, 5, 0, 50)], false);
    check("busy site is repaired", &[(0..15, 5, 50, 0), (15..900, 5, 0, 500)], false);
    check("one success proves little", &[(0..1, 5, 1, 0), (30..900, 5, 0, 50)], true);
    check("quiet site is repaired", &[(0..1, 5, 1, 0), (60..900, 5, 0, 50)], false);
}

#[test]
#[rustfmt::skip]
fn background_work_is_reported_until_it_succeeds_again() {
    for kind in [WorkKind::Job, WorkKind::Workflow, WorkKind::Message, WorkKind::Notification] {
        check(kind, "batch has just failed", &[(5..6, 5, 0, 18)], false);
        check(kind, "batch has failed", &[(1800..1801, 5, 0, 18)], true);
        check(kind, "two failures", &[(60..70, 5, 0, 1)], false);
        check(kind, "rare failure", &[(0..900, 5, 20, 1)], false);
        check(kind, "retried", &[(0..1, 5, 18, 0), (30..31, 5, 0, 18)], false);
    }
}

#[test]
#[rustfmt::skip]
fn dead_letters_are_reported_while_they_grow_whatever_their_share() {
    let check = |case, traffic: &[Traffic], is_expected| check(WorkKind::Event, case, traffic, is_expected);
    check("one in a hundred", &[(0..900, 5, 99, 1)], true);
    check("a single one", &[(0..900, 5, 99, 0), (10..11, 5, 0, 1)], false);
    check("old ones do not keep it open", &[(0..900, 5, 99, 0), (60..900, 5, 0, 9)], false);
    check("slow growth does not flap", &[(0..900, 5, 99, 0), (190..900, 200, 0, 1)], true);
}

#[test]
fn function_can_tune_or_turn_off_the_findings() {
    let count = |kind, alerting| {
        findings(ResultFacts {
            alerting,
            ..facts(kind, &[(0..100, 5, 9, 1)])
        })
        .len()
    };
    let sensitive = AlertingSpec {
        failed_percent: Some(10),
        ..AlertingSpec::default()
    };
    assert_eq!(count(WorkKind::Call, AlertingSpec::default()), 0);
    for kind in [WorkKind::Call, WorkKind::Job, WorkKind::Event] {
        assert_eq!(count(kind, sensitive), 1);
        assert_eq!(
            count(
                kind,
                AlertingSpec {
                    failures_min: Some(21),
                    ..sensitive
                }
            ),
            0
        );
        assert_eq!(
            count(
                kind,
                AlertingSpec {
                    enabled: Some(false),
                    ..sensitive
                }
            ),
            0
        );
    }
}

#[test]
fn symptoms_make_one_finding_whose_identity_does_not_change() {
    let mut all = facts(WorkKind::Event, &[(0..30, 5, 0, 2)]);
    all.series
        .extend(facts(WorkKind::Job, &[(0..30, 5, 0, 1)]).series);
    all.application = Some("store".to_owned());
    let [finding] = &findings(all)[..] else {
        panic!("expected one finding")
    };
    assert_eq!(finding.check, "background_work");
    assert_eq!(finding.subject.as_deref(), Some("function/web"));
    assert_eq!(finding.node, None);
    assert!(!finding.problem.contains('\n'));
    for text in [
        "function web of application store in space shop",
        "jobs (6 of the last 6",
        "12 new dead letters",
        "mail",
    ] {
        assert!(finding.problem.contains(text), "{finding:?}");
    }
    for text in [
        "hearth logs web --space shop",
        "dead-letter redrive",
        "hearth rollback store",
    ] {
        assert!(finding.remedy.contains(text), "{finding:?}");
    }
}

#[test]
fn shortages_of_all_nodes_make_one_warning_that_names_the_limits() {
    let short = |waiting_calls, throttled_share, memory_share| Shortages {
        waiting_calls,
        throttled_share,
        memory_share,
    };
    let facts = |enabled| ResultFacts {
        shortages: vec![
            short(Some(3.0), Some(0.3), None),
            short(Some(4.0), Some(0.8), Some(0.93)),
        ],
        limits: Some(monitor::api::FunctionLimits {
            cpus: Some(0.5),
            memory_mb: 256,
            concurrency: 4,
            instances_max: 2,
        }),
        alerting: AlertingSpec {
            enabled,
            ..AlertingSpec::default()
        },
        ..ResultFacts::default()
    };
    let [finding] = &findings(facts(None))[..] else {
        panic!("expected one finding")
    };
    assert_eq!(
        (finding.check.as_str(), finding.severity),
        ("resources", Warning)
    );
    assert_eq!(finding.subject.as_deref(), Some("function/web"));
    for text in [
        "80% of the time (limits.cpus is 0.5)",
        "93% of its memory limit (limits.memoryMb is 256)",
        "7 at once (scaling.max is 2, and limits.concurrency is 4)",
    ] {
        assert!(finding.problem.contains(text), "{finding:?}");
    }
    assert_eq!(findings(facts(Some(false))), []);
}

#[test]
fn one_space_cannot_hide_the_failures_of_another() {
    let names = (0..30).map(|number| {
        (
            "noisy".parse().unwrap(),
            format!("f{number}").parse().unwrap(),
        )
    });
    let functions = names
        .chain([name()])
        .map(|name| (name, facts(WorkKind::Call, &[(0..60, 5, 0, 9)])));
    let found = apply_to_results(&functions.collect(), None).findings;
    assert_eq!(found.len(), 21);
    assert_eq!(found[20].space.as_deref(), Some("shop"));
}
