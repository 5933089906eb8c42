//! Which pools a change or a sweep visits.

use super::*;
use crate::instances::wait_queue::Waiter;

impl StateFixture {
    fn active(&self) -> Vec<InstanceKey> {
        let pools = self.state.pools();
        let published: BTreeSet<_> = pools.active().map(|(key, ..)| key).collect();
        assert_eq!(
            published,
            self.state
                .inventory
                .pools
                .active()
                .map(|(key, _)| key)
                .collect()
        );
        published.into_iter().collect()
    }

    /// Sweeps after some time, and completes the stops.
    fn sweep_after(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        for id in stopped(&self.sweep(&NOT_HOME)) {
            self.finish_stop(&instance_id(&id));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn change_among_many_functions_touches_only_its_pools() {
    let records: Vec<_> = (0..500)
        .map(|number| registered(&format!("f{number}"), &json!({})))
        .collect();
    let mut all = registry(&records.iter().collect::<Vec<_>>());
    let mut fixture = StateFixture::new(&[]);
    fixture.turn(&NOT_HOME, |state, turn| state.on_registry(&all, turn));
    fixture.sweep_after(1);
    assert!(fixture.active().is_empty() && fixture.state.inventory.pools.unswept().is_empty());
    assert!(fixture.state.take_pool_changes());
    fixture.sweep_after(1);
    assert!(!fixture.state.take_pool_changes());

    let before = fixture.state.pools();
    let new = registered("f7", &json!({"limits": {"memoryMb": 64}}));
    all.functions.insert(Arc::clone(&new));
    fixture.turn(&NOT_HOME, |state, turn| state.on_registry(&all, turn));
    assert_eq!(
        fixture.state.inventory.pools.unswept(),
        &BTreeSet::from([new.key])
    );
    fixture.sweep_after(1);
    let after = fixture.state.pools();
    assert_eq!(after.pools.changes_since(&before.pools).len(), 2);
    assert!(after.get(records[7].key).is_none() && after.get(new.key).is_some());
    assert_eq!(fixture.state.inventory.pools.history_count(), records.len());
}

#[tokio::test(start_paused = true)]
async fn pool_is_active_from_a_call_until_its_demand_has_expired() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    for _ in 0..2 {
        assert!(fixture.active().is_empty());
        fixture.start_instance(&record).await.finish(true);
        fixture.sweep_after(1);
        assert_eq!(fixture.active(), [record.key]);
        for _ in 0..24 {
            fixture.sweep_after(3600);
        }
    }
    assert!(fixture.active().is_empty());
}

#[tokio::test(start_paused = true)]
async fn pool_is_active_while_its_function_has_a_minimum() {
    let idle = function(json!({}));
    let kept = function(json!({"scaling": {"min": 1}}));
    let mut fixture = StateFixture::new(&[&idle]);
    fixture.sweep_after(1);
    fixture.set_registry(&[&kept]);
    fixture.sweep_after(1);
    assert_eq!(fixture.active(), [kept.key]);
    fixture.set_registry(&[&idle]);
    fixture.sweep_after(1);
    assert!(fixture.active().is_empty());
    fixture.set_registry(&[]);
    fixture.sweep_after(1);
    assert_eq!(fixture.state.inventory.pools.iter().count(), 0);
    assert_eq!(fixture.state.inventory.pools.history_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn each_run_of_an_idle_function_activates_its_pool() {
    let record = function(json!({"provider": {"command": ["run"], "contract": "stdio"}}));
    let mut fixture = StateFixture::new(&[&record]);
    let PoolKind::Runs(runs) = fixture.state.inventory.pools[record.key]
        .pool_kind()
        .clone()
    else {
        panic!("the function has no runs")
    };
    for _ in 0..2 {
        let until = fixture.now + Duration::from_mins(1);
        let waiter = Waiter::local_call(Instant::now());
        let permit = runs.permit(waiter, until).await.unwrap();
        let checks = fixture.state.dependencies.pool_checks.next();
        let keys = tokio::time::timeout_at(until, checks).await.unwrap();
        fixture.turn(&NOT_HOME, |state, turn| state.check_pools(keys, turn));
        fixture.sweep_after(1);
        assert_eq!(fixture.active(), [record.key]);
        drop(permit);
        fixture.sweep_after(1);
        assert!(fixture.active().is_empty());
    }
}
