//! Workloads with volumes, which never have two instances.

use super::*;

/// A node on which instances with volumes must not run.
enum Unavailable {
    Held,
    Drained,
}

impl InstancePlacement for Unavailable {
    fn instances(&self, _: InstanceKey) -> u32 {
        0
    }

    fn plan(&self, registered: &RegisteredFunction, pool: &PoolKind, adopting: u32) -> Plan {
        HOME.plan(registered, pool, adopting)
    }

    fn hold_reason(&self, _: &Function) -> Option<&'static str> {
        matches!(self, Self::Held).then_some("its volume is being moved")
    }

    fn is_drained(&self) -> bool {
        matches!(self, Self::Drained)
    }
}

fn with_volume(image: &str, is_worker: bool) -> Arc<RegisteredFunction> {
    function(json!({
        "type": "container",
        "provider": {"image": image, "contract": "http"},
        "volumes": {"data": {"path": "/data", "sizeMb": 64}},
        "worker": is_worker,
        "health": (!is_worker).then_some("/up"),
    }))
}

async fn running(record: &Arc<RegisteredFunction>) -> StateFixture {
    let mut fixture = StateFixture::new(&[record]);
    fixture.start_instance(record).await.finish(true);
    fixture
}

/// Sweeps some seconds into the test, and returns the numbers of stops and starts.
fn sweep_at(fixture: &mut StateFixture, seconds: u64) -> (usize, usize) {
    let now = fixture.now + Duration::from_secs(seconds);
    let actions = fixture.sweep_at(now, &HOME);
    (stopped(&actions).len(), starts(&actions))
}

#[tokio::test(start_paused = true)]
async fn replacement_starts_as_soon_as_the_old_instance_is_gone() {
    for is_worker in [false, true] {
        let mut fixture = running(&with_volume("old", is_worker)).await;
        let new = with_volume("new", is_worker);
        let stop = only(fixture.set_registry(&[&new]));
        assert_eq!(sweep_at(&mut fixture, 0), (0, 0));
        drop(stop);
        fixture.finish_stop(&instance_id("started-1"));
        let start = only(fixture.turn(&HOME, State::on_capacity_freed));
        assert_eq!(start_id(&start).key(), new.key);
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_waits_for_a_start_of_the_old_record() {
    let old = with_volume("old", false);
    let mut fixture = StateFixture::new(&[&old]);
    let start = only(fixture.check_pool(&old, &HOME));
    fixture.set_registry(&[&with_volume("new", false)]);
    assert_eq!(sweep_at(&mut fixture, 0), (0, 0));
    assert_eq!(stopped(&fixture.started(start, Ok(()))), ["started-1"]);
    assert_eq!(sweep_at(&mut fixture, 0), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn running_call_delays_the_replacement_for_five_seconds() {
    let old = with_volume("old", false);
    let mut fixture = StateFixture::new(&[&old]);
    let _call = fixture.start_instance(&old).await;
    fixture.set_registry(&[&with_volume("new", false)]);
    let sweeps = [0, 4, 5, 6].map(|seconds| sweep_at(&mut fixture, seconds));
    assert_eq!(sweeps, [(0, 0), (0, 0), (1, 0), (0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn hold_or_drain_keeps_the_instance_stopped_although_calls_wait() {
    for node in [Unavailable::Held, Unavailable::Drained] {
        let record = with_volume("app", false);
        let mut fixture = running(&record).await;
        assert_eq!(stopped(&fixture.sweep(&node)), ["started-1"]);
        fixture.wait(&record, 1).await;
        assert!(fixture.sweep(&node).is_empty());
        assert_eq!(sweep_at(&mut fixture, 0), (0, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn unhealthy_instance_restarts_after_a_minute_without_overlap() {
    let record = with_volume("app", false);
    let mut fixture = running(&record).await;
    let pool = fixture.pool(&record);
    let later = fixture.now + Duration::from_mins(1);
    for _ in 0..3 {
        pool.begin_health_checks(later).remove(0).finish(false);
    }
    let sweeps = [0, 59, 60, 61].map(|seconds| sweep_at(&mut fixture, seconds));
    assert_eq!(sweeps, [(0, 0), (0, 0), (1, 0), (0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn instance_outlives_the_node_only_on_request() {
    for (shutdown, stops) in [(Shutdown::KeepPinned, 0), (Shutdown::StopAll, 1)] {
        let mut fixture = running(&with_volume("db", true)).await;
        let (actions, remaining) = fixture.shut_down(shutdown, DrainStep::Rest);
        assert_eq!(stopped(&actions).len(), stops);
        assert_eq!(remaining, stops);
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_executor_keeps_the_instance_before_it_has_a_registry() {
    let mut fixture = running(&with_volume("db", true)).await;
    fixture.state = State::new(fixture.state.dependencies.clone(), &fixture.state.pools());
    assert_eq!(sweep_at(&mut fixture, 0), (0, 0));
}
