//! Restarts on a node that is full, and of instances that cannot overlap.

use super::*;

impl StateFixture {
    /// Lets some seconds pass, and repeats the request of a restart.
    fn restart_after(
        &mut self,
        seconds: u64,
        may_stop_first: bool,
    ) -> (RestartReport, Vec<Action>) {
        self.now += Duration::from_secs(seconds);
        let request = RestartRequest {
            id: 1,
            space: Space::default_space(),
            function_id: "function".parse().unwrap(),
            may_stop_first,
        };
        let mut turn = Turn::new(self.now, &NOT_HOME);
        let report = self.state.on_restart_request(&request, &mut turn);
        (report, turn.into_actions())
    }

    /// Finishes the only action, which is a stop, and returns the start that follows.
    fn start_after_stop(&mut self, actions: Vec<Action>) -> Action {
        let ids = stopped(&actions);
        drop(only(actions));
        self.finish_stop(&instance_id(&ids[0]));
        only(self.turn(&NOT_HOME, State::on_sweep))
    }
}

/// A node with memory for `fitting` instances, and idle ones of `function`.
async fn running(instances: usize, fitting: u64) -> (StateFixture, Arc<Pool>) {
    let record = function(json!({"scaling": {"max": instances, "idleSeconds": 3600}}));
    let mut fixture = StateFixture::with_budget(&[&record], fitting * 128);
    let mut calls = Vec::new();
    for _ in 0..instances {
        calls.push(fixture.start_instance(&record).await);
    }
    drop(calls);
    let pool = fixture.pool(&record);
    (fixture, pool)
}

#[tokio::test(start_paused = true)]
async fn memory_for_one_more_instance_is_enough_to_never_stop_first() {
    let (mut fixture, pool) = running(2, 3).await;
    let mut start = only(fixture.restart_after(0, true).1);
    assert!(fixture.restart_after(5, true).1.is_empty());
    assert!(fixture.started(start, Ok(())).is_empty());
    let (_, stop) = fixture.restart_after(0, true);
    assert!(fixture.restart_after(8, true).1.is_empty());
    start = fixture.start_after_stop(stop);
    assert_eq!(pool.status().open, 2);
    fixture.started(start, Ok(()));

    let (report, stop) = fixture.restart_after(0, true);
    assert_eq!(
        (report.phase, report.has_stopped_first),
        (Phase::Done, false)
    );
    assert_eq!(stopped(&stop), ["started-2"]);
}

#[tokio::test(start_paused = true)]
async fn full_node_stops_one_instance_in_its_turn_and_no_more_after_a_failed_start() {
    let (mut fixture, pool) = running(2, 2).await;
    for (seconds, phase) in [(0, Phase::Waiting), (2, Phase::Full), (5, Phase::Full)] {
        let (report, actions) = fixture.restart_after(seconds, false);
        assert_eq!((report.phase, actions.len()), (phase, 0));
    }
    let (_, stop) = fixture.restart_after(0, true);
    assert!(fixture.restart_after(8, true).1.is_empty());
    assert!(fixture.budget.has_claim(pool.key()));
    let start = fixture.start_after_stop(stop);
    assert!(fixture.started(start, Err(failure())).is_empty());

    let (report, actions) = fixture.restart_after(5, true);
    assert_eq!(report.failure, Some(failure()));
    assert!(report.has_stopped_first && actions.is_empty());
    assert_eq!(pool.status().open, 1);
}

#[tokio::test(start_paused = true)]
async fn restart_that_is_no_longer_requested_keeps_the_old_instances() {
    let (mut fixture, pool) = running(1, 1).await;
    fixture.restart_after(0, false);
    for (seconds, outdated) in [(9, 1), (10, 0)] {
        let now = fixture.now + Duration::from_secs(seconds);
        assert!(fixture.sweep_at(now, &NOT_HOME).is_empty());
        assert_eq!(pool.outdated(), outdated, "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn volumes_and_single_workers_stop_before_their_replacement_starts() {
    let with_volume = json!({
        "type": "container",
        "provider": {"image": "app", "contract": "http"},
        "volumes": {"data": {"path": "/data", "sizeMb": 64}},
    });
    for fields in [
        with_volume,
        json!({"worker": true, "scaling": {"min": 1, "max": 1}}),
    ] {
        let record = function(fields);
        let mut fixture = StateFixture::new(&[&record]);
        fixture.start_instance(&record).await.finish(true);
        let (report, stop) = fixture.restart_after(0, false);
        assert_eq!(report.phase, Phase::Waiting);
        let start = fixture.start_after_stop(stop);
        assert_eq!(fixture.restart_after(0, false).0.phase, Phase::Starting);
        fixture.started(start, Ok(()));

        let (report, actions) = fixture.restart_after(0, false);
        assert_eq!(
            (report.phase, report.instances, actions.len()),
            (Phase::Done, 1, 0)
        );
    }
}
