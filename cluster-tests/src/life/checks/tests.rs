use super::*;

const SLOT: &str = "100000 slot 1970-01-01T00:01:40Z\n";

/// The checks that a failed visit and a job that began twice, all at second 100, break during a disturbance.
fn broken(disturbance: Disturbance, expected: &'static str) -> Vec<Check> {
    let history = History {
        windows: vec![Window {
            disturbance,
            span: 99_000..101_000,
        }],
        ended_ms: 101_000,
        work: vec![Work {
            name: "a".to_owned(),
            path: String::new(),
            sent_ms: 50_000,
            accepted_ms: 50_000,
            delay_ms: 0,
            expected,
            status: "succeeded null".to_owned(),
        }],
        visits: vec![Visit {
            machine: 0,
            span: 100_000..100_100,
            page: Err(String::new()),
        }],
        ..History::default()
    };
    let found = history.evaluate(&format!("{SLOT}100000 job a\n100500 job a\n"));
    found.into_iter().map(|(check, _)| check).collect()
}

#[test]
fn only_faults_excuse_failed_visits_and_repeated_jobs() {
    use {Check::*, Disturbance::*};
    assert_eq!(broken(Fault, "succeeded"), []);
    assert_eq!(
        broken(ShortPause, "succeeded"),
        [VisitSucceeds, JobRunsOnce]
    );
    assert_eq!(broken(Absent(0), "succeeded"), [JobRunsOnce]);
    assert_eq!(broken(Absent(1), "succeeded"), [VisitSucceeds, JobRunsOnce]);
    assert_eq!(broken(Fault, "queued"), [WaitLasts]);
    assert_eq!(broken(Fault, "cancelled"), [WorkEnds]);
}

#[test]
fn early_repeated_and_missing_slots_are_found() {
    let count = |record: &str, ended_ms| {
        History {
            ended_ms,
            ..History::default()
        }
        .evaluate(record)
        .len()
    };
    assert_eq!(count(SLOT, 101_000), 0);
    assert_eq!(count(SLOT, 120_000), 1);
    assert_eq!(count(&SLOT.repeat(2), 101_000), 1);
    assert_eq!(count(&SLOT.replace("100000", "99000"), 101_000), 1);
    assert_eq!(count("", 101_000), 1);
}

/// The checks that a history and these lines break.
fn checks(history: &mut History, lines: &str) -> Vec<Check> {
    history.ended_ms = 101_000;
    let found = history.evaluate(&format!("{SLOT}{lines}"));
    found.into_iter().map(|(check, _)| check).collect()
}

#[test]
fn job_that_starts_before_its_delay_or_in_a_pause_is_found() {
    let mut history = History::default();
    history.work.push(Work {
        name: "a".to_owned(),
        path: String::new(),
        sent_ms: 50_000,
        accepted_ms: 50_100,
        delay_ms: 4_000,
        expected: "succeeded",
        status: "succeeded null".to_owned(),
    });
    assert_eq!(checks(&mut history, "50200 job a\n"), [Check::WaitLasts]);
    assert_eq!(checks(&mut history, "54200 job a\n"), []);
    history.pauses.push(53_000..58_000);
    assert_eq!(checks(&mut history, "54200 job a\n"), [Check::PauseHolds]);
    assert_eq!(checks(&mut history, "58200 job a\n"), []);
}

#[test]
fn restore_excuses_the_loss_of_a_grouped_job_but_no_swap() {
    let mut history = History::default();
    for number in 0..2 {
        history.grouped.push((Job { group: 0, number }, 50_000));
    }
    let second = "51200 run 0 1 51000 51200 succeeded\n";
    let swapped = format!("{second}52200 run 0 0 52000 52200 succeeded\n");
    assert_eq!(checks(&mut history, second), [Check::GroupKeepsOrder]);
    let summary = history.summary(&swapped);
    assert!(
        summary.contains("2 jobs in groups, 1 out of order, 0 lost"),
        "{summary}"
    );
    history.windows.push(Window {
        disturbance: Disturbance::Restore,
        span: 49_000..60_000,
    });
    assert_eq!(checks(&mut history, second), []);
    assert_eq!(checks(&mut history, &swapped), [Check::GroupKeepsOrder]);
}

#[test]
fn repeated_step_and_missing_notification_of_a_resumed_workflow_are_found() {
    let mut history = History::default();
    history.resumed.push(Resumed {
        name: "w".to_owned(),
        execution: "id".to_owned(),
    });
    let steps = "50000 step w/step-0\n50100 step w/step-1\n55000 step w/step-1\n";
    assert_eq!(checks(&mut history, steps), []);
    let repeated = format!("{steps}54900 step w/step-0\n");
    assert_eq!(checks(&mut history, &repeated), [Check::WorkflowResumes]);
    assert!(history.find_unnotified("50200 notice other\n").is_some());
    assert_eq!(history.find_unnotified("50200 notice id\n"), None);
}
