use protocol::alert::AlertFilter;
use protocol::api::Findings;

use super::alert::FLAPPING_ROUNDS;
use super::observation::SKIPPED_CHECK_ROUNDS;
use super::*;

const ROUND_MS: u64 = 20_000;
const HOUR_ROUNDS: u32 = 180;
const NOTHING: [&str; 0] = [];

/// A sender with one target.
#[derive(Clone)]
struct Sender {
    tracker: Tracker,
    target: AlertTarget,
    now_ms: u64,
    is_target_down: bool,
}

fn target(version: &str, created_at_ms: u64) -> AlertTarget {
    AlertTarget {
        name: "ops".parse().unwrap(),
        format: AlertFormat::Json,
        version: version.to_owned(),
        sealed: String::new(),
        filter: AlertFilter::default(),
        created_at_ms,
    }
}

/// An error of the check `disk`, whose subject is also its text.
fn error(subject: &str) -> Finding {
    Finding {
        severity: Severity::Error,
        check: "disk".to_owned(),
        node: None,
        space: None,
        subject: Some(subject.to_owned()),
        problem: subject.to_owned(),
        remedy: String::new(),
        caused_by: None,
        silenced_until_ms: None,
    }
}

fn error_on(node: &str, subject: &str) -> Finding {
    Finding {
        node: Some(node.to_owned()),
        ..error(subject)
    }
}

fn errors_in(space: &str, numbers: std::ops::Range<usize>) -> Vec<Finding> {
    let finding = |number: usize| Finding {
        space: Some(space.to_owned()),
        ..error(&format!("{space}{number}"))
    };
    numbers.map(finding).collect()
}

fn seeing(findings: impl IntoIterator<Item = Finding>) -> Observation {
    Observation {
        report: Findings {
            checks: ["alerts", "disk", "nodes"].map(str::to_owned).into(),
            findings: findings.into_iter().collect(),
        },
        ..Observation::default()
    }
}

fn with_dead(node: &str, findings: impl IntoIterator<Item = Finding>) -> Observation {
    Observation {
        dead: [node.to_owned()].into(),
        ..seeing(findings)
    }
}

impl Sender {
    fn new() -> Self {
        Self {
            tracker: Tracker::default(),
            target: target("v1", 0),
            now_ms: 100 * RETENTION_MS,
            is_target_down: false,
        }
    }

    fn firing(findings: impl IntoIterator<Item = Finding>) -> Self {
        let mut sender = Self::new();
        assert_ne!(sender.run(2, seeing(findings)), NOTHING);
        sender
    }

    /// Runs rounds, and returns what the target received as `STATUS PROBLEM`.
    fn run(&mut self, rounds: u32, mut observation: Observation) -> Vec<String> {
        let mut received = Vec::new();
        for _ in 0..rounds {
            self.now_ms += ROUND_MS;
            observation.now_ms = self.now_ms;
            self.tracker.observe(&observation);
            self.tracker.prune(std::slice::from_ref(&self.target));
            let pending = self.tracker.pending(&self.target, &[]);
            let result = if self.is_target_down {
                Err("down".to_owned())
            } else {
                let describe =
                    |sent: &Notification| format!("{:?} {}", sent.status, sent.finding.problem);
                received.extend(pending.iter().map(describe));
                Ok(())
            };
            self.tracker
                .record(&self.target, &pending, result, self.now_ms);
        }
        received
    }
}

#[test]
fn finding_fires_and_resolves_once_after_two_rounds() {
    let mut sender = Sender::new();
    assert_eq!(sender.run(1, seeing([error("a")])), NOTHING);
    assert_eq!(sender.run(1, seeing([error("a")])), ["Firing a"]);
    let reworded = Finding {
        problem: "a, at 99%".to_owned(),
        ..error("a")
    };
    assert_eq!(sender.run(2 * HOUR_ROUNDS, seeing([reworded])), NOTHING);
    assert_eq!(sender.run(1, seeing([])), NOTHING);
    assert_eq!(sender.run(1, seeing([])), ["Resolved a, at 99%"]);
    assert_eq!(sender.run(HOUR_ROUNDS, seeing([])), NOTHING);
    assert!(sender.tracker.alerts.is_empty());
}

#[test]
fn brief_findings_are_not_posted_but_intermittent_ones_are() {
    let mut sender = Sender::new();
    for _ in 0..3 {
        assert_eq!(sender.run(1, seeing([error("a")])), NOTHING);
        assert_eq!(sender.run(10, seeing([])), NOTHING);
    }
    let mut received = Vec::new();
    for _ in 0..10 {
        received.extend(sender.run(1, seeing([error("a")])));
        received.extend(sender.run(1, seeing([])));
    }
    assert_eq!(received, ["Firing a"]);
}

#[test]
fn flapping_alert_stays_open_until_it_is_stable() {
    let mut sender = Sender::new();
    let mut received = Vec::new();
    for _ in 0..100 {
        received.extend(sender.run(3, seeing([])));
        received.extend(sender.run(3, seeing([error("a")])));
    }
    assert_eq!(
        received,
        [
            "Firing a",
            "Resolved a",
            "Firing a",
            "Resolved a",
            "Firing a"
        ]
    );
    assert!(sender.tracker.pending(&target("new", 0), &[])[0].flapping);
    assert_eq!(sender.run(FLAPPING_ROUNDS - 1, seeing([])), NOTHING);
    assert_eq!(sender.run(HOUR_ROUNDS / 2 + 1, seeing([])), ["Resolved a"]);
    assert_eq!(sender.run(2, seeing([error("a")])), ["Firing a"]);
    assert_eq!(sender.run(2, seeing([])), ["Resolved a"]);
}

#[test]
fn change_of_severity_or_a_second_finding_is_posted() {
    let warning = Finding {
        severity: Severity::Warning,
        ..error("a")
    };
    let second = Finding {
        problem: "b".to_owned(),
        ..error("a")
    };
    let mut sender = Sender::firing([warning.clone()]);
    assert_eq!(sender.run(5, seeing([error("a")])), ["Firing a"]);
    assert_eq!(sender.run(5, seeing([error("a"), second])), ["Firing a; b"]);
    assert_eq!(sender.run(5, seeing([warning])), ["Firing a"]);
    assert_eq!(sender.run(5, seeing([])), ["Resolved a"]);
}

#[test]
fn finding_of_a_silent_or_starting_node_is_unknown() {
    let unchecked = Finding {
        check: "nodes".to_owned(),
        ..error_on("n2", "unchecked")
    };
    let starting = Observation {
        starting: ["n2".to_owned()].into(),
        ..seeing([])
    };
    let mut sender = Sender::firing([error_on("n2", "a")]);
    assert_eq!(sender.run(9, with_dead("n2", [])), NOTHING);
    assert_eq!(sender.run(9, seeing([unchecked])), ["Firing unchecked"]);
    assert_eq!(sender.run(9, starting), ["Resolved unchecked"]);
    assert_eq!(sender.run(2, with_dead("n3", [])), ["Resolved a"]);
}

#[test]
fn drain_resolves_although_its_node_has_died_since() {
    let drained = Finding {
        check: "drains".to_owned(),
        ..error_on("n2", "drained")
    };
    let mut sender = Sender::firing([drained]);
    let mut undrained = with_dead("n2", []);
    undrained.report.checks.push("drains".to_owned());
    assert_eq!(sender.run(2, undrained), ["Resolved drained"]);
}

#[test]
fn cluster_finding_that_disappears_with_a_node_is_unknown() {
    let mut sender = Sender::firing([error("a"), error("b")]);
    assert_eq!(sender.run(9, with_dead("n2", [error("b")])), NOTHING);
    assert_eq!(sender.run(9, with_dead("n2", [])), ["Resolved b"]);
    assert_eq!(sender.run(9, seeing([])), ["Resolved a"]);
}

#[test]
fn finding_about_a_dead_node_resolves_while_it_is_dead() {
    let mut sender = Sender::new();
    let volume = error_on("n2", "volume");
    assert_eq!(sender.run(2, with_dead("n2", [volume])), ["Firing volume"]);
    assert_eq!(sender.run(2, with_dead("n2", [])), ["Resolved volume"]);
}

#[test]
fn finding_of_a_skipped_check_resolves_only_in_a_complete_round() {
    let mut sender = Sender::firing([error("a")]);
    let store_down = Observation {
        is_incomplete: true,
        ..Observation::default()
    };
    assert_eq!(sender.run(2 * HOUR_ROUNDS, store_down), NOTHING);
    assert_eq!(
        sender.run(SKIPPED_CHECK_ROUNDS - 1, Observation::default()),
        NOTHING
    );
    assert_eq!(sender.run(1, Observation::default()), ["Resolved a"]);
}

#[test]
fn finding_that_gains_or_loses_its_node_does_not_resolve() {
    let mut sender = Sender::firing([error("a")]);
    assert_eq!(
        sender.run(9, with_dead("n2", [error_on("n1", "a")])),
        NOTHING
    );
    assert_eq!(sender.run(9, seeing([error("a")])), NOTHING);
    assert_eq!(sender.run(9, seeing([])), ["Resolved a"]);

    let mut sender = Sender::firing([error_on("n1", "a")]);
    assert_eq!(sender.run(9, seeing([error("a")])), ["Firing a"]);
    assert_eq!(sender.run(9, seeing([])), ["Resolved a", "Resolved a"]);
}

#[test]
fn space_is_capped_without_affecting_others() {
    let mut sender = Sender::new();
    let findings = [
        errors_in("noisy", 0..1_000),
        errors_in("shop", 0..1),
        vec![error("a")],
    ];
    let received = sender.run(5, seeing(findings.concat()));
    assert_eq!(received.len(), SPACE_ALERTS_MAX + 3);
    assert_eq!(received[0], "Firing a");
    assert!(received.contains(&"Firing shop0".to_owned()));
    assert!(
        received
            .iter()
            .any(|line| line.ends_with("further findings: 980"))
    );
    assert_eq!(sender.run(5, seeing([])).len(), SPACE_ALERTS_MAX + 3);
}

#[test]
fn space_cannot_evade_its_cap_with_new_subjects() {
    let mut sender = Sender::new();
    let mut received = Vec::new();
    for step in 0..50 {
        let findings = errors_in("noisy", step * 10..step * 10 + 10);
        received.extend(sender.run(3, seeing(findings)));
    }
    assert_eq!(received.len(), 2 * SPACE_ALERTS_MAX + 1);
}

#[test]
fn many_spaces_do_not_displace_alerts_of_the_cluster() {
    let findings = (0..100).flat_map(|space| errors_in(&format!("s{space}"), 0..10));
    let findings: Vec<_> = findings.collect();
    let mut sender = Sender::firing(findings.clone());
    assert_eq!(sender.tracker.alerts.len(), ALL_SPACES_ALERTS_MAX + 1);
    let findings = findings.into_iter().chain([error("a")]);
    assert_eq!(sender.run(2, seeing(findings)), ["Firing a"]);
}

#[test]
fn target_receives_the_latest_state_after_its_outage() {
    let mut sender = Sender::firing([error("old")]);
    sender.is_target_down = true;
    sender.run(3 * HOUR_ROUNDS, seeing([]));
    sender.run(2, seeing([error("brief")]));
    sender.run(2, seeing([]));
    sender.run(2, seeing([error("new")]));
    sender.is_target_down = false;
    let received = sender.run(9, seeing([error("new")]));
    assert_eq!(received, ["Resolved old", "Resolved brief", "Firing new"]);
}

#[test]
fn new_target_receives_only_firing_alerts() {
    let mut sender = Sender::firing([error("a"), error("b")]);
    sender.run(2, seeing([error("a")]));
    sender.target = target("v2", sender.now_ms);
    assert_eq!(sender.run(9, seeing([error("a")])), ["Firing a"]);
}

#[test]
fn outdated_copy_does_not_repeat_or_revive_alerts() {
    for rounds in [2, HOUR_ROUNDS, 3 * HOUR_ROUNDS] {
        let mut sender = Sender::firing([error("a"), error("b")]);
        let outdated = sender.tracker.clone();
        assert_eq!(sender.run(rounds, seeing([error("b")])), ["Resolved a"]);
        let mut returned = Sender {
            tracker: outdated.clone(),
            ..sender.clone()
        };
        returned.tracker.merge(sender.tracker.clone());
        sender.tracker.merge(outdated);
        assert_eq!(sender.tracker, returned.tracker);
        assert_eq!(sender.run(9, seeing([error("b")])), NOTHING);
    }
}

#[test]
fn alerts_of_both_sides_of_a_partition_resolve_once() {
    let mut left = Sender::firing([error("both"), error("left")]);
    let mut right = Sender::new();
    right.run(1, seeing([]));
    right.run(2, seeing([error("both"), error("right")]));
    left.tracker.merge(right.tracker);
    let mut received = left.run(9, seeing([]));
    received.sort();
    assert_eq!(
        received,
        ["Resolved both", "Resolved left", "Resolved right"]
    );
}

#[test]
fn alerts_work_after_the_time_is_set_back() {
    let mut sender = Sender::firing([error("a")]);
    sender.now_ms = 0;
    assert_eq!(sender.run(2, seeing([])), ["Resolved a"]);
    sender.run(2 * HOUR_ROUNDS, seeing([]));
    assert!(sender.tracker.alerts.is_empty());
}

#[test]
fn unchanged_round_needs_no_write() {
    let mut sender = Sender::firing([error("a")]);
    let before = sender.tracker.fingerprint();
    sender.run(9, seeing([error("a")]));
    assert_eq!(sender.tracker.fingerprint(), before);
    sender.run(2, seeing([]));
    assert_ne!(sender.tracker.fingerprint(), before);
}
