use actors::calls::buckets;

use super::*;

const START_MS: u64 = 1_800_000_000_300;

fn key() -> FunctionKey {
    ("shop".parse().unwrap(), "f".parse().unwrap())
}

/// A node that had the same calls in each second.
fn steady(seconds: u64, calls: u64, micros: u64) -> History {
    let mut history = History::default();
    for second in 0..seconds {
        let sample = Sample {
            durations: vec![(buckets::of(micros), calls)],
            ..Sample::default()
        };
        let counts = vec![(Some(key()), Counts::of(&sample))];
        history.add(START_MS + second * 1_000, counts);
        history.sweep(|_| true);
    }
    history
}

fn merged(nodes: &[History], scope: &Scope) -> CallHistory {
    let answers = nodes
        .iter()
        .map(|node| (String::new(), node.part(scope, HistoryRange::Hour)));
    merge(Vec::from_iter(answers).into(), HistoryRange::Hour)
}

#[test]
fn steady_load_has_the_same_rate_anywhere_in_a_step() {
    for seconds in 58..68 {
        let history = steady(seconds, 7, 1_000);
        assert_eq!(history.now(&history.total).to_rates().calls_per_second, 7.0);
        let nodes = [history, steady(seconds - 1, 3, 1_000)];
        assert_eq!(
            merged(&nodes, &Scope::Cluster).steps[59].calls_per_second,
            10.0
        );
    }
}

#[test]
fn percentiles_are_those_of_all_nodes_together() {
    let nodes = [steady(9, 98, 2_000), steady(9, 2, 500_000)];
    let last = &merged(&nodes, &Scope::Space(key().0)).steps[59];
    assert!((1.75..2.25).contains(&last.p50_ms.unwrap()), "{last:?}");
    assert!((440.0..560.0).contains(&last.p99_ms.unwrap()), "{last:?}");
    let other = Scope::Space("other".parse().unwrap());
    assert_eq!(merged(&nodes, &other).steps[59].p50_ms, None);
}

#[test]
fn history_is_bounded_and_forgets_idle_functions() {
    let mut history = steady(7_200, 1, 1_000);
    let series = &history.functions[&key()];
    assert_eq!((series.recent.0.len(), series.hour.0.len()), (60, 60));
    assert_eq!(series.last_hour(), (3_600, 0));
    history.add(START_MS + 3 * 3_600_000, Vec::new());
    history.sweep(|_| true);
    assert!(!history.has(&key()));
}

#[test]
fn restored_steps_add_to_those_of_this_process() {
    let mut history = steady(20, 1, 1_000);
    let mut earlier = Counts::of_failed_workflows(2);
    (earlier.calls, earlier.errors) = (50.0, 5.0);
    for at_ms in [START_MS - 600_000, START_MS] {
        history.restore(Some(key()), HistoryRange::Hour, at_ms, &earlier);
    }
    let series = &history.functions[&key()];
    assert_eq!(series.last_hour(), (120, 10));
    assert_eq!(series.failed_workflows(), 4);
    assert_eq!(history.now(series).to_rates().calls_per_second, 1.0);
    assert_eq!(history.failing(), [key()]);
}

#[test]
fn counts_without_failed_workflows_are_stored_as_in_version_0_2() {
    type Earlier = (f64, f64, BTreeMap<String, f64>, BTreeMap<u8, f64>);
    let stored = rmp_serde::to_vec(&Counts::default()).unwrap();
    let earlier: Earlier = rmp_serde::from_slice(&stored).unwrap();
    let stored = rmp_serde::to_vec(&earlier).unwrap();
    let read: Counts = rmp_serde::from_slice(&stored).unwrap();
    assert_eq!(read.failed_workflows, 0);
}
