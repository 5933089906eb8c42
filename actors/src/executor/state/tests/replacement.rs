//! What happens to the instances of a function whose record is replaced.

use super::*;
use crate::instances::WaitError;

/// The pools for which the actions start an instance.
fn started_keys(actions: &[Action]) -> Vec<InstanceKey> {
    let keys = actions.iter().filter_map(|action| match action {
        Action::Start { id, .. } => Some(id.key()),
        _ => None,
    });
    keys.collect()
}

/// Two records of a function.
fn records() -> (Arc<RegisteredFunction>, Arc<RegisteredFunction>) {
    let new = json!({"limits": {"memoryMb": 64}});
    (function(json!({})), function(new))
}

/// Finishes the only start among these actions.
fn finish_start(fixture: &mut StateFixture, mut actions: Vec<Action>, result: Result<(), Failure>) {
    actions.retain(|action| matches!(action, Action::Start { .. }));
    fixture.started(only(actions), result);
}

#[tokio::test(start_paused = true)]
async fn replaced_function_never_mixes_old_and_new_instances() {
    let (old, new) = records();
    let mut fixture = StateFixture::new(&[&old]);
    let running = fixture.start_instance(&old).await;
    fixture.wait(&old, 1).await;
    let pending = only(fixture.check_pool(&old, &NOT_HOME));
    let actions = fixture.set_registry(&[&new]);
    assert!(stopped(&actions).is_empty(), "a running call continues");
    for wait in fixture.waits.drain(..) {
        assert_eq!(
            wait.await.unwrap().unwrap_err(),
            WaitError::Closed,
            "look the function up again"
        );
    }
    assert_eq!(
        stopped(&fixture.started(pending, Ok(()))),
        ["started-2"],
        "a start of the old one is too late"
    );
    assert!(fixture.pool(&old).try_checkout().is_none());
    assert_eq!(started_keys(&actions), [new.key]);
    running.finish(true);
    assert_eq!(stopped(&fixture.check_pool(&old, &NOT_HOME)), ["started-1"]);
    fixture.finish_stop(&instance_id("started-2"));
    fixture.finish_stop(&instance_id("started-1"));
    assert!(!fixture.state.pools().pools.contains_key(&old.key));
}

#[tokio::test(start_paused = true)]
async fn function_restored_to_earlier_record_reopens_its_pool() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    let running = fixture.start_instance(&record).await;
    fixture.set_registry(&[]);
    assert!(fixture.pool(&record).try_checkout().is_none());
    fixture.set_registry(&[&record]);
    running.finish(true);
    assert!(
        fixture.pool(&record).try_checkout().is_none(),
        "a draining instance continues to drain"
    );
    fixture.wait(&record, 1).await;
    let actions = fixture.check_pool(&record, &NOT_HOME);
    assert_eq!((stopped(&actions).len(), starts(&actions)), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn new_record_gets_an_instance_where_the_old_one_had_some() {
    let record = |more| function(json!({"scaling": {"max": 1}, "limits": more}));
    let old = record(json!({}));
    let new = record(json!({"memoryMb": 64}));
    let other = registered("other", &json!({}));
    let mut fixture = StateFixture::new(&[&old]);
    let actions = fixture.set_registry(&[&new]);
    assert_eq!(started_keys(&actions), [], "the old one had none");
    fixture.set_registry(&[&old]);

    fixture.start_instance(&old).await.finish(true);
    let actions = fixture.set_registry(&[&new, &other]);
    assert_eq!(stopped(&actions), ["started-1"]);
    assert_eq!(started_keys(&actions), [new.key]);
    finish_start(&mut fixture, actions, Err(failure()));
    let later = fixture.now + Duration::from_hours(1);
    let actions = fixture.sweep_at(later, &NOT_HOME);
    assert_eq!(started_keys(&actions), [], "one that fails is not retried");
}

#[tokio::test(start_paused = true)]
async fn restored_record_gets_an_instance_again() {
    let (old, new) = records();
    let mut fixture = StateFixture::new(&[&old]);
    let running = fixture.start_instance(&old).await;
    let actions = fixture.set_registry(&[&new]);
    finish_start(&mut fixture, actions, Ok(()));
    let actions = fixture.set_registry(&[&old]);
    assert_eq!(started_keys(&actions), [old.key]);
    drop(running);
}

#[tokio::test(start_paused = true)]
async fn instance_of_new_record_stays_when_calls_are_likely() {
    let (old, new) = records();
    let mut fixture = StateFixture::new(&[&old]);
    // No sweep has seen this call.
    fixture.start_instance(&old).await.finish(true);
    let actions = fixture.set_registry(&[&new]);
    finish_start(&mut fixture, actions, Ok(()));
    fixture.now += Duration::from_secs(1);
    let actions = fixture.sweep(&NOT_HOME);
    assert_eq!(stopped(&actions), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn instances_of_a_version_start_the_next_version_but_not_the_current_record() {
    for (fields, expected) in [(json!({"version": 2}), 1), (json!({}), 0)] {
        let old = function(json!({"version": 1}));
        let new = function(fields);
        let mut fixture = StateFixture::new(&[&old]);
        fixture.start_instance(&old).await.finish(true);
        assert_eq!(starts(&fixture.set_registry(&[&new])), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn publishing_a_version_starts_nothing_while_calls_use_the_current_record() {
    let current = function(json!({}));
    let version = function(json!({"version": 1}));
    let mut fixture = StateFixture::new(&[&current]);
    fixture.start_instance(&current).await.finish(true);

    let pools = &mut fixture.state.inventory.pools;
    assert!(pools.set_record(&version, &fixture.state.dependencies));
    pools.inherit_demand(&[version.key]);

    assert!(!pools[version.key].demand().wants_replacement());
}

#[tokio::test(start_paused = true)]
async fn change_of_all_versions_restarts_only_the_one_that_ran() {
    let version = |number: u32, memory_mb: u32| {
        function(json!({"version": number, "limits": {"memoryMb": memory_mb}}))
    };
    let live = version(2, 32);
    let mut fixture = StateFixture::new(&[&live]);
    fixture.start_instance(&live).await.finish(true);
    let keys = [1, 3, 2].map(|number| {
        let changed = version(number, 64);
        let state = &mut fixture.state;
        assert!(
            state
                .inventory
                .pools
                .set_record(&changed, &state.dependencies)
        );
        changed.key
    });
    fixture.state.inventory.pools.inherit_demand(&keys);
    let starts_ahead = keys.map(|key| {
        fixture.state.inventory.pools[key]
            .demand()
            .wants_replacement()
    });
    assert_eq!(starts_ahead, [false, false, true]);
}
