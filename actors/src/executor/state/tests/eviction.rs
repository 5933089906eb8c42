//! Which idle instances are evicted on a full node.

use super::super::stops::STOP_TIMEOUT;
use super::*;
use crate::instances::WaitError;
use crate::instances::budget::one_off::{OneOffKind, OneOffRefusal, OneOffRequest};

#[tokio::test(start_paused = true)]
async fn longest_idle_instance_above_min_is_evicted() {
    let kept = registered("kept", &json!({"scaling": {"min": 1}}));
    let idle = registered("idle", &json!({}));
    let wanted = registered("wanted", &json!({}));
    let mut fixture = StateFixture::with_budget(&[&kept, &idle, &wanted], 256);
    fixture.start_instance(&kept).await.finish(true);
    tokio::time::advance(Duration::from_secs(1)).await;
    fixture.now = Instant::now();
    fixture.start_instance(&idle).await.finish(true);
    fixture.wait(&wanted, 1).await;
    let actions = fixture.check_pool(&wanted, &NOT_HOME);
    assert_eq!(
        stopped(&actions),
        ["started-2"],
        "the older one is its function's min"
    );
    assert!(
        fixture.check_pool(&wanted, &NOT_HOME).is_empty(),
        "room is on its way"
    );
    drop(actions);
    fixture.finish_stop(&instance_id("started-2"));
    assert_eq!(
        starts(&fixture.turn(&NOT_HOME, State::on_capacity_freed)),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn instance_that_does_not_stop_does_not_block_eviction() {
    let stuck = registered("stuck", &json!({}));
    let idle = registered("idle", &json!({}));
    let wanted = registered("wanted", &json!({}));
    let mut fixture = StateFixture::with_budget(&[&stuck, &idle, &wanted], 256);
    fixture.start_instance(&stuck).await.finish(true);
    fixture.start_instance(&idle).await.finish(true);
    let stopping = fixture.turn(&NOT_HOME, |state, turn| {
        state.on_instance_gone(Kind::Process, &instance_id("started-1"), turn);
    });
    fixture.wait(&wanted, 1).await;
    assert!(fixture.check_pool(&wanted, &NOT_HOME).is_empty());
    fixture.now += STOP_TIMEOUT;
    assert_eq!(
        stopped(&fixture.check_pool(&wanted, &NOT_HOME)),
        ["started-2"]
    );
    drop(stopping);
}

#[tokio::test(start_paused = true)]
async fn instance_that_stops_slowly_is_evicted_last_and_is_awaited() {
    let slow = json!({"limits": {"stopTimeoutSeconds": 300}, "scaling": {"idleSeconds": 3600}});
    for (second, expected) in [(&slow, "started-1"), (&json!({}), "started-2")] {
        let [one, wanted] = ["one", "wanted"].map(|id| registered(id, &slow));
        let two = registered("two", second);
        let mut fixture = StateFixture::with_budget(&[&one, &two, &wanted], 256);
        fixture.start_instance(&one).await.finish(true);
        tokio::time::advance(Duration::from_secs(1)).await;
        fixture.start_instance(&two).await.finish(true);
        fixture.wait(&wanted, 1).await;
        let stop = fixture.check_pool(&wanted, &NOT_HOME);
        assert_eq!(stopped(&stop), [expected]);
        fixture.now += Duration::from_secs(6);
        assert!(fixture.check_pool(&wanted, &NOT_HOME).is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_evicted_for_instance_that_never_fits() {
    let idle = registered("idle", &json!({}));
    let large = registered("large", &json!({"limits": {"memoryMb": 512}}));
    let mut fixture = StateFixture::with_budget(&[&idle, &large], 256);
    fixture.start_instance(&idle).await.finish(true);
    fixture.wait(&large, 1).await;
    assert!(fixture.check_pool(&large, &NOT_HOME).is_empty());
    let Err(WaitError::Failed(error)) = fixture.waits.pop().unwrap().await.unwrap() else {
        panic!("it waits for room that cannot come")
    };
    assert_eq!(error.code, ErrorCode::Overloaded);
}

#[tokio::test(start_paused = true)]
async fn instance_with_fewest_expected_calls_is_evicted() {
    let often = registered("often", &json!({"scaling": {"idleSeconds": 3600}}));
    let once = registered("once", &json!({}));
    let wanted = registered("wanted", &json!({}));
    let mut fixture = StateFixture::with_budget(&[&often, &once, &wanted], 256);
    fixture.start_instance(&often).await.finish(true);
    for call in 0..30 {
        fixture.now += Duration::from_secs(10);
        fixture.sweep(&NOT_HOME);
        match call {
            20 => fixture.start_instance(&once).await.finish(true),
            25.. => {}
            _ => fixture.pool(&often).try_checkout().unwrap().finish(true),
        }
    }
    fixture.wait(&wanted, 1).await;
    let actions = fixture.check_pool(&wanted, &NOT_HOME);
    assert_eq!(
        stopped(&actions),
        ["started-2"],
        "though the other one has been idle for longer"
    );
}

/// Starts an instance, which then receives a call every second.
async fn use_regularly(fixture: &mut StateFixture, record: &RegisteredFunction) {
    fixture.start_instance(record).await.finish(true);
    for _ in 0..3 {
        fixture.pool(record).try_checkout().unwrap().finish(true);
        fixture.now += Duration::from_secs(1);
        assert!(fixture.sweep(&NOT_HOME).is_empty());
    }
}

fn in_space(space: &str, id: &str, memory_mb: u32) -> Arc<RegisteredFunction> {
    let limits = json!({"memoryMb": memory_mb});
    let scaling = json!({"idleSeconds": 3600});
    registered(
        id,
        &json!({"space": space, "limits": limits, "scaling": scaling}),
    )
}

#[tokio::test(start_paused = true)]
async fn backlog_spares_the_only_instance_of_a_function_while_it_is_in_regular_use() {
    for space in ["small", "busy"] {
        let small = in_space(space, "small", 128);
        let [backlog, other] = ["backlog", "other"].map(|id| in_space("busy", id, 256));
        let mut fixture = StateFixture::with_budget(&[&small, &backlog, &other], 3 * 256);
        use_regularly(&mut fixture, &small).await;
        let _running = fixture.start_instance(&other).await;
        let _also_running = fixture.start_instance(&backlog).await;
        fixture.wait(&backlog, 20).await;
        assert!(fixture.check_pool(&backlog, &NOT_HOME).is_empty());

        fixture.now += Duration::from_mins(4);
        let mut actions = fixture.sweep(&NOT_HOME);
        actions.extend(fixture.check_pool(&backlog, &NOT_HOME));
        assert_eq!(stopped(&actions), ["started-1"], "in space {space}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_instance_in_regular_use_is_evicted_for_a_first_instance_or_a_smaller_space() {
    for case @ (used_mb, on_peers, stops) in [(256, 1, 0), (256, 0, 1), (384, 1, 1)] {
        let used = in_space("one", "used", used_mb);
        let waiting = in_space("two", "waiting", 256);
        let mut fixture = StateFixture::with_budget(&[&used, &waiting], 384);
        use_regularly(&mut fixture, &used).await;
        fixture.wait(&waiting, 1).await;
        let placement = FakePlacement {
            instances: on_peers,
            is_home: false,
        };
        let actions = fixture.check_pool(&waiting, &placement);
        assert_eq!(stopped(&actions).len(), stops, "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn function_with_half_of_the_memory_evicts_nothing() {
    let idle = registered("idle", &json!({}));
    let greedy = registered("greedy", &json!({}));
    let mut fixture = StateFixture::with_budget(&[&idle, &greedy], 512);
    fixture.start_instance(&idle).await.finish(true);
    fixture.wait(&greedy, 10).await;
    for start in fixture.check_pool(&greedy, &NOT_HOME) {
        fixture.started(start, Ok(()));
    }
    assert_eq!(fixture.pool(&greedy).status().busy, 3);
    assert!(fixture.check_pool(&greedy, &NOT_HOME).is_empty());
}

#[tokio::test(start_paused = true)]
async fn idle_instance_gives_way_to_a_command() {
    let idle = registered("idle", &json!({}));
    let mut fixture = StateFixture::with_budget(&[&idle], 128);
    fixture.start_instance(&idle).await.finish(true);
    let budget = fixture.state.dependencies.budget.clone();
    let request = OneOffRequest {
        space: idle.function.space.clone(),
        kind: OneOffKind::Command,
        memory_mb: 128,
    };
    let reserving = budget.reserve_one_off(InstanceKey::hash([b"command".as_slice()]), request);
    let sweeping = async {
        let actions = fixture.sweep(&NOT_HOME);
        assert_eq!(stopped(&actions), ["started-1"]);
    };
    let (reserved, ()) = tokio::join!(biased; reserving, sweeping);
    reserved.unwrap();
}

fn build_request(memory_mb: u32) -> (InstanceKey, OneOffRequest) {
    let request = OneOffRequest {
        space: "builder".parse().unwrap(),
        kind: OneOffKind::Build,
        memory_mb,
    };
    (InstanceKey::hash([b"build".as_slice()]), request)
}

#[tokio::test(start_paused = true)]
async fn build_evicts_an_unused_instance_but_none_in_regular_use() {
    let used = in_space("one", "used", 128);
    let idle = in_space("one", "idle", 128);
    let mut fixture = StateFixture::with_budget(&[&used, &idle], 256);
    fixture.start_instance(&idle).await.finish(true);
    use_regularly(&mut fixture, &used).await;
    let budget = fixture.state.dependencies.budget.clone();
    let (key, request) = build_request(256);
    let sweeping = async {
        let actions = fixture.sweep(&NOT_HOME);
        assert_eq!(stopped(&actions), ["started-1"]);
    };
    let (reserved, ()) = tokio::join!(biased; budget.reserve_one_off(key, request), sweeping);
    assert_eq!(reserved.unwrap_err(), OneOffRefusal::NoRoom);
}

#[tokio::test(start_paused = true)]
async fn build_is_stopped_only_if_a_function_needs_its_memory() {
    for (build_mb, is_stopped) in [(128, false), (256, true)] {
        let waiting = in_space("one", "waiting", 128);
        let mut fixture = StateFixture::with_budget(&[&waiting], 256);
        let budget = fixture.state.dependencies.budget.clone();
        let (key, request) = build_request(build_mb);
        let build = budget.reserve_one_off(key, request).await.unwrap();
        fixture.wait(&waiting, 1).await;
        fixture.check_pool(&waiting, &NOT_HOME);
        assert_eq!(build.preempted.is_cancelled(), is_stopped, "{build_mb} MiB");
    }
}
