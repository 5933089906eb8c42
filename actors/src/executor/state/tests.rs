use std::collections::HashSet;
use std::time::Duration;
use std::time::SystemTime;

use protocol::{Component, Effect, ErrorCode};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;
use crate::fixtures::{Echo, instance_id, journal, launched, registered, registry};
use crate::instances::{Checkout, Pool};
use crate::router::plan::Plan;

mod active;
mod adoption;
mod demand;
mod eviction;
mod health;
mod order;
mod releases;
mod replacement;
mod restart;
mod secrets;
mod share;
mod shutdown;
mod volumes;
mod workers;

struct FakePlacement {
    instances: u32,
    is_home: bool,
}

impl InstancePlacement for FakePlacement {
    fn instances(&self, _: InstanceKey) -> u32 {
        self.instances
    }

    fn plan(&self, registered: &RegisteredFunction, pool: &PoolKind, adopting: u32) -> Plan {
        let scaling = registered.function.scaling();
        let status = pool.status();
        let kept = if self.is_home { scaling.min } else { 0 };
        let present = status.open + status.starting + adopting + self.instances;
        Plan {
            on_peers: self.instances,
            quota: scaling.max,
            kept,
            for_min: kept.saturating_sub(present),
            ..Plan::default()
        }
    }
}

const HOME: FakePlacement = FakePlacement {
    instances: 0,
    is_home: true,
};
const NOT_HOME: FakePlacement = FakePlacement {
    instances: 0,
    is_home: false,
};
const OWN: Generation = Generation(5);

/// An executor state, with invocations that wait at its pools.
struct StateFixture {
    state: State,
    budget: Budget,
    now: Instant,
    waits: Vec<tokio::task::JoinHandle<Result<Checkout, super::super::WaitError>>>,
    tracker: tokio_util::task::TaskTracker,
    started: u32,
}

impl StateFixture {
    fn new(records: &[&Arc<RegisteredFunction>]) -> Self {
        Self::with_budget(records, 100_000)
    }

    fn with_budget(records: &[&Arc<RegisteredFunction>], memory_mb: u64) -> Self {
        Self::with_limits(records, memory_mb, 1000)
    }

    fn with_limits(records: &[&Arc<RegisteredFunction>], memory_mb: u64, instances: u32) -> Self {
        let budget = Budget::new(memory_mb, instances);
        let settings = ExecutorSettings {
            starts_max: Some(100),
            ..ExecutorSettings::default()
        };
        let dependencies = Dependencies {
            generation: OWN,
            settings,
            wait_limit: WaitLimit::of(&config::Settings::default()),
            start_timeout: Duration::from_secs(30),
            cpus: 2,
            cpu_bound_kinds: Vec::new(),
            budget: budget.clone(),
            pool_checks: PoolChecks::default(),
            journal: journal(),
        };
        let state = State::new(dependencies, &Pools::default());
        let tracker = tokio_util::task::TaskTracker::new();
        let mut fixture = Self {
            state,
            budget,
            now: Instant::now(),
            waits: Vec::new(),
            tracker,
            started: 0,
        };
        fixture.set_registry(records);
        fixture
    }

    /// Runs a handler at the fixture's time, and returns its actions.
    fn turn(
        &mut self,
        placement: &dyn InstancePlacement,
        handler: impl FnOnce(&mut State, &mut Turn<'_>),
    ) -> Vec<Action> {
        self.turn_at(self.now, placement, handler)
    }

    fn turn_at(
        &mut self,
        now: Instant,
        placement: &dyn InstancePlacement,
        handler: impl FnOnce(&mut State, &mut Turn<'_>),
    ) -> Vec<Action> {
        let mut turn = Turn::new(now, placement);
        handler(&mut self.state, &mut turn);
        turn.into_actions()
    }

    fn sweep(&mut self, placement: &dyn InstancePlacement) -> Vec<Action> {
        self.turn(placement, State::on_sweep)
    }

    fn sweep_at(&mut self, now: Instant, placement: &dyn InstancePlacement) -> Vec<Action> {
        self.turn_at(now, placement, State::on_sweep)
    }

    fn finish_stop(&mut self, id: &InstanceId) {
        self.turn(&NOT_HOME, |state, turn| state.on_stopped(id, turn));
    }

    /// Runs a step of the shutdown. Returns its actions, and how many instances it still waits for.
    fn shut_down(&mut self, shutdown: Shutdown, step: DrainStep) -> (Vec<Action>, usize) {
        let mut turn = Turn::new(self.now, &NOT_HOME);
        let progress = self.state.shut_down(shutdown, step, &mut turn);
        (turn.into_actions(), progress.remaining)
    }

    fn set_starts_max(&mut self, starts_max: Option<usize>) {
        self.state.dependencies.settings.starts_max = starts_max;
        self.state.scaler = Scaler::new(self.state.dependencies.clone());
    }

    fn set_registry(&mut self, records: &[&Arc<RegisteredFunction>]) -> Vec<Action> {
        self.turn(&NOT_HOME, |state, turn| {
            state.on_registry(&registry(records), turn);
        })
    }

    fn pool(&self, record: &RegisteredFunction) -> Arc<Pool> {
        Arc::clone(self.state.inventory.pools.pool(record.key).unwrap())
    }

    async fn wait(&mut self, record: &RegisteredFunction, count: usize) {
        let pool = self.pool(record);
        for _ in 0..count {
            let pool = Arc::clone(&pool);
            let until = self.now + Duration::from_hours(1);
            self.waits.push(
                self.tracker
                    .spawn(async move { pool.checkout(until).await }),
            );
        }
        let expected = self.pool(record).status().waiters + count;
        while pool.status().waiters < expected {
            tokio::task::yield_now().await;
        }
    }

    fn check_pool(
        &mut self,
        record: &RegisteredFunction,
        placement: &FakePlacement,
    ) -> Vec<Action> {
        self.turn(placement, |state, turn| state.check_pool(record.key, turn))
    }

    /// Finishes a start.
    fn started(&mut self, action: Action, result: Result<(), Failure>) -> Vec<Action> {
        let Action::Start {
            id, reservation, ..
        } = action
        else {
            panic!("no start: {action:?}")
        };
        self.started += 1;
        let result = result.map(|()| launched(&format!("started-{}", self.started)));
        self.turn(&NOT_HOME, |state, turn| {
            state.on_started(id, result, reservation, turn);
        })
    }

    /// Starts the pool's first instance and returns its slot.
    async fn start_instance(&mut self, record: &RegisteredFunction) -> Checkout {
        self.wait(record, 1).await;
        let start = only(self.check_pool(record, &NOT_HOME));
        assert!(self.started(start, Ok(())).is_empty());
        self.waits.pop().unwrap().await.unwrap().unwrap()
    }

    fn list(&mut self, found: Vec<FoundInstance>) -> Vec<Action> {
        let before = self.state.on_listing(Kind::Process);
        self.state.on_listing_ended(Kind::Process);
        self.turn(&NOT_HOME, |state, turn| {
            state.on_listed(Kind::Process, found, &before, turn);
        })
    }

    fn adopt(&mut self, action: Action, is_well: bool) -> Vec<Action> {
        let Action::Adopt { kind, found, .. } = action else {
            panic!("no adoption: {action:?}")
        };
        let result: Result<Arc<dyn providers::Invoke>, _> = if is_well {
            Ok(Arc::new(Echo))
        } else {
            Err(failure())
        };
        self.turn(&NOT_HOME, |state, turn| {
            state.on_adopted(kind, &found, result, SystemTime::now(), turn);
        })
    }
}

fn failure() -> Failure {
    Failure::new(
        ErrorCode::StartFailed,
        Component::Provider,
        Effect::Refused,
        "exit code 1",
    )
}

fn only(mut actions: Vec<Action>) -> Action {
    assert_eq!(actions.len(), 1, "{actions:?}");
    actions.remove(0)
}

fn start_id(action: &Action) -> StartId {
    let Action::Start { id, .. } = action else {
        panic!("no start: {action:?}")
    };
    *id
}

fn starts(actions: &[Action]) -> usize {
    actions
        .iter()
        .filter(|action| matches!(action, Action::Start { .. }))
        .count()
}

fn stopped(actions: &[Action]) -> Vec<String> {
    let stopped = actions.iter().filter_map(|action| match action {
        Action::Stop { id, .. } => Some(id.to_string()),
        _ => None,
    });
    stopped.collect()
}

fn found(id: &str, record: &RegisteredFunction, generation: Generation) -> FoundInstance {
    FoundInstance {
        id: instance_id(id),
        space: record.function.space.clone(),
        function_id: record.function.function_id.clone(),
        key: record.key,
        generation,
        is_adoptable: true,
        created_at: SystemTime::now(),
    }
}

fn function(more: Value) -> Arc<RegisteredFunction> {
    registered("function", &more)
}

#[tokio::test(start_paused = true)]
async fn starts_only_instances_that_waiters_need() {
    // (waiters, concurrency, max, instances on peers) -> starts
    let check =
        async |waiters: usize, concurrency: u32, max: u32, instances: u32, expected: usize| {
            let record =
                function(json!({"limits": {"concurrency": concurrency}, "scaling": {"max": max}}));
            let mut fixture = StateFixture::new(&[&record]);
            fixture.wait(&record, waiters).await;
            let placement = FakePlacement {
                instances,
                is_home: false,
            };
            let actions = fixture.check_pool(&record, &placement);
            assert_eq!(
                starts(&actions),
                expected,
                "{waiters} waiters, {concurrency} slots, max {max}"
            );
            assert_eq!(
                starts(&fixture.check_pool(&record, &placement)),
                0,
                "those that start are enough"
            );
        };
    check(1, 1, 10, 0, 1).await;
    check(50, 50, 10, 0, 1).await;
    check(51, 50, 10, 0, 2).await;
    check(50, 1, 10, 0, 10).await;
    check(5, 1, 3, 0, 3).await;
    check(5, 1, 5, 3, 2).await;
    // One local instance always starts, because those that peers report may be gone.
    check(5, 1, 3, 3, 1).await;
    check(0, 1, 10, 0, 0).await;
}

#[tokio::test(start_paused = true)]
async fn one_start_serves_all_its_slots() {
    let record = function(json!({"limits": {"concurrency": 50}}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.wait(&record, 50).await;
    let start = only(fixture.check_pool(&record, &NOT_HOME));
    assert!(fixture.started(start, Ok(())).is_empty());
    for wait in fixture.waits.drain(..) {
        assert!(wait.await.unwrap().is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn only_starts_up_to_min_are_marked_as_such() {
    let record = function(json!({"scaling": {"min": 1}}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.wait(&record, 2).await;
    let actions = fixture.check_pool(&record, &HOME);
    let marks = actions.iter().filter_map(|action| match action {
        Action::Start { is_for_min, .. } => Some(*is_for_min),
        _ => None,
    });
    assert_eq!(marks.collect::<Vec<_>>(), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn only_home_node_keeps_min_instances() {
    let record = function(json!({"scaling": {"min": 2, "idleSeconds": 1}}));
    let mut fixture = StateFixture::new(&[&record]);
    assert_eq!(starts(&fixture.sweep(&NOT_HOME)), 0);
    let actions = fixture.sweep(&FakePlacement {
        instances: 1,
        is_home: true,
    });
    assert_eq!(starts(&actions), 1, "a peer has the other");
    for action in actions.into_iter().chain(fixture.sweep(&HOME)) {
        fixture.started(action, Ok(()));
    }
    tokio::time::advance(Duration::from_secs(5)).await;
    let now = Instant::now();
    assert!(
        fixture.sweep_at(now, &HOME).is_empty(),
        "min stays up though idle"
    );
    assert_eq!(
        stopped(&fixture.sweep_at(now, &NOT_HOME)).len(),
        2,
        "another node is the home now"
    );
}

#[tokio::test(start_paused = true)]
async fn instance_that_dies_at_once_is_restarted_with_backoff() {
    let record = function(json!({"scaling": {"min": 1}}));
    let mut fixture = StateFixture::new(&[&record]);
    let start = only(fixture.sweep(&HOME));
    fixture.started(start, Ok(()));
    let actions = fixture.turn(&HOME, |state, turn| {
        state.on_instance_gone(Kind::Process, &instance_id("started-1"), turn);
    });
    assert_eq!((stopped(&actions).len(), starts(&actions)), (1, 0));
    assert_eq!(starts(&fixture.sweep(&HOME)), 0);
    let later = fixture.now + fixture.state.dependencies.settings.start_backoff;
    assert_eq!(starts(&fixture.sweep_at(later, &HOME)), 1);
}

#[tokio::test(start_paused = true)]
async fn idle_instances_stop_after_idle_seconds() {
    let record = function(json!({"scaling": {"idleSeconds": 60}}));
    let mut fixture = StateFixture::new(&[&record]);
    let checkout = fixture.start_instance(&record).await;
    tokio::time::advance(Duration::from_secs(100)).await;
    assert!(
        fixture.sweep_at(Instant::now(), &NOT_HOME).is_empty(),
        "it is busy"
    );
    checkout.finish(true);
    let idle_since = Instant::now();
    assert!(
        fixture
            .sweep_at(idle_since + Duration::from_secs(59), &NOT_HOME)
            .is_empty()
    );
    let actions = fixture.sweep_at(idle_since + Duration::from_mins(1), &NOT_HOME);
    assert_eq!(stopped(&actions), ["started-1"]);
    assert_eq!(
        fixture.budget.used().instances,
        1,
        "its share comes back when it is gone"
    );
    drop(actions);
    assert_eq!(fixture.budget.used().instances, 0);
}

#[tokio::test(start_paused = true)]
async fn lowered_max_stops_idle_instances() {
    let record = function(json!({"scaling": {"max": 3}}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.wait(&record, 3).await;
    for action in fixture.check_pool(&record, &NOT_HOME) {
        fixture.started(action, Ok(()));
    }
    let mut checkouts = Vec::new();
    for wait in fixture.waits.drain(..) {
        checkouts.push(wait.await.unwrap().unwrap());
    }
    checkouts.truncate(2);
    fixture.set_registry(&[&function(json!({"scaling": {"max": 1}}))]);
    assert_eq!(
        stopped(&fixture.sweep(&NOT_HOME)).len(),
        1,
        "busy ones go on"
    );
    checkouts.truncate(1);
    assert_eq!(stopped(&fixture.sweep(&NOT_HOME)).len(), 1);
    checkouts.clear();
    assert!(fixture.sweep(&NOT_HOME).is_empty());
}

#[tokio::test(start_paused = true)]
async fn failing_starts_are_reported_and_back_off_exponentially() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    for (failures, pause_ms) in [1000, 2000, 4000, 8000, 16_000, 30_000, 30_000]
        .into_iter()
        .enumerate()
    {
        fixture.wait(&record, 1).await;
        let start = only(fixture.check_pool(&record, &NOT_HOME));
        assert!(fixture.started(start, Err(failure())).is_empty());
        let Err(super::super::WaitError::Failed(error)) =
            fixture.waits.pop().unwrap().await.unwrap()
        else {
            panic!("the waiting invocation did not fail")
        };
        assert_eq!(
            (error.code, error.retry_after_ms),
            (ErrorCode::StartFailed, Some(pause_ms)),
            "after {failures}"
        );
        // Invocations that arrive during the pause fail at once, and start nothing.
        fixture.wait(&record, 1).await;
        fixture.now += Duration::from_millis(pause_ms - 1);
        assert!(fixture.check_pool(&record, &NOT_HOME).is_empty());
        assert!(fixture.waits.pop().unwrap().await.unwrap().is_err());
        fixture.now += Duration::from_millis(1);
    }
    assert_eq!(fixture.budget.used().instances, 0);
    let checkout = fixture.start_instance(&record).await;
    assert_eq!(
        fixture.state.inventory.pools[record.key]
            .backoff()
            .failures(),
        0
    );
    checkout.finish(true);
}

#[tokio::test(start_paused = true)]
async fn concurrent_start_failures_count_as_one_for_backoff() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.wait(&record, 10).await;
    let actions = fixture.check_pool(&record, &NOT_HOME);
    assert_eq!(starts(&actions), 10);
    for action in actions {
        fixture.started(action, Err(failure()));
    }
    for wait in fixture.waits.drain(..) {
        let Err(super::super::WaitError::Failed(error)) = wait.await.unwrap() else {
            panic!("a waiting invocation did not fail")
        };
        assert_eq!(error.retry_after_ms, Some(1000));
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_are_served_by_replacement_when_instance_dies() {
    let record = function(json!({"scaling": {"max": 1}}));
    let mut fixture = StateFixture::new(&[&record]);
    let checkout = fixture.start_instance(&record).await;
    fixture.wait(&record, 1).await;
    assert!(
        fixture.check_pool(&record, &NOT_HOME).is_empty(),
        "max is reached"
    );
    let actions = fixture.turn(&NOT_HOME, |state, turn| {
        state.on_instance_gone(Kind::Process, &instance_id("started-1"), turn);
    });
    assert_eq!((stopped(&actions).len(), starts(&actions)), (1, 1));
    assert!(
        fixture
            .turn(&NOT_HOME, |state, turn| state.on_instance_gone(
                Kind::Process,
                &instance_id("started-1"),
                turn
            ))
            .is_empty()
    );
    drop(checkout);
}

#[tokio::test(start_paused = true)]
async fn drain_stops_idle_instances_and_waits_for_busy_ones() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    let running = fixture.start_instance(&record).await;
    fixture.wait(&record, 1).await;
    let pending = only(fixture.check_pool(&record, &NOT_HOME));
    let (actions, remaining) = fixture.shut_down(Shutdown::StopAll, DrainStep::Rest);
    assert_eq!((actions.len(), remaining), (0, 2));
    assert_eq!(stopped(&fixture.started(pending, Ok(()))), ["started-2"]);
    running.finish(true);
    assert_eq!(
        stopped(&fixture.check_pool(&record, &NOT_HOME)),
        ["started-1"]
    );
    fixture.finish_stop(&instance_id("started-1"));
    fixture.finish_stop(&instance_id("started-2"));
    assert_eq!(fixture.shut_down(Shutdown::StopAll, DrainStep::Rest).1, 0);
    assert_eq!(
        stopped(&fixture.list(vec![found("late", &record, Generation(4))])),
        ["late"]
    );
}

#[tokio::test(start_paused = true)]
async fn restarted_executor_checks_pool_whose_request_was_lost() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.wait(&record, 1).await;
    let lost: HashSet<InstanceKey> = fixture.state.dependencies.pool_checks.next().await;
    assert!(lost.contains(&record.key));
    let restarted = State::new(fixture.state.dependencies.clone(), &fixture.state.pools());
    fixture.state = restarted;
    assert_eq!(starts(&fixture.sweep(&NOT_HOME)), 1);
    fixture.wait(&record, 1).await;
    assert!(
        fixture
            .state
            .dependencies
            .pool_checks
            .next()
            .await
            .contains(&record.key),
        "it asks again"
    );
}
