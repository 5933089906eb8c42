//! Which pool starts an instance first when start permits are scarce.

use super::*;

fn started_key(actions: &[Action]) -> Vec<InstanceKey> {
    let keys = actions.iter().filter_map(|action| match action {
        Action::Start { id, .. } => Some(id.key()),
        _ => None,
    });
    keys.collect()
}

#[tokio::test(start_paused = true)]
async fn start_permit_goes_to_longest_waiting_pool() {
    let first = registered("first", &json!({}));
    let mut others = ["a", "b", "c", "d"].map(|id| registered(id, &json!({})));
    // Not in the order of the keys, so that only the waiting time can decide.
    others.sort_by_key(|record| std::cmp::Reverse(record.key));
    let known: Vec<_> = others.iter().chain([&first]).collect();
    let mut fixture = StateFixture::new(&known);
    fixture.set_starts_max(Some(1));
    fixture.wait(&first, 1).await;
    let mut start = only(fixture.check_pool(&first, &NOT_HOME));
    for record in &others {
        tokio::time::advance(Duration::from_millis(1)).await;
        fixture.wait(record, 1).await;
        assert!(
            fixture.check_pool(record, &NOT_HOME).is_empty(),
            "no permit is left"
        );
    }
    for record in &others {
        let actions = fixture.started(start, Ok(()));
        assert_eq!(started_key(&actions), [record.key]);
        start = only(actions);
    }
}

#[tokio::test(start_paused = true)]
async fn longest_waiting_of_requested_pools_starts_first() {
    for first_waits in [true, false] {
        let records = ["a", "b"].map(|id| registered(id, &json!({})));
        let mut fixture = StateFixture::new(&records.iter().collect::<Vec<_>>());
        fixture.set_starts_max(Some(1));
        let (early, late) = if first_waits { (0, 1) } else { (1, 0) };
        fixture.wait(&records[early], 1).await;
        tokio::time::advance(Duration::from_millis(1)).await;
        fixture.wait(&records[late], 1).await;
        let keys = records.iter().map(|record| record.key).collect();
        let actions = fixture.turn(&NOT_HOME, |state, turn| state.check_pools(keys, turn));
        assert_eq!(started_key(&actions), [records[early].key]);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_start_frees_its_permit_while_another_awaits_its_health_check() {
    let web = registered("web", &json!({"limits": {"concurrency": 1}}));
    let other = registered("other", &json!({}));
    let mut fixture = StateFixture::new(&[&web, &other]);
    fixture.set_starts_max(Some(1));
    fixture.wait(&web, 2).await;
    let listening = only(fixture.check_pool(&web, &NOT_HOME));
    fixture.state.on_listening(start_id(&listening));
    let failing = only(fixture.check_pool(&web, &NOT_HOME));
    fixture.wait(&other, 1).await;
    assert!(fixture.check_pool(&other, &NOT_HOME).is_empty());

    let actions = fixture.started(failing, Err(failure()));
    assert_eq!(started_key(&actions), [other.key]);
}

#[tokio::test(start_paused = true)]
async fn start_takes_its_permit_back_when_it_uses_the_cpu_again() {
    let web = registered("web", &json!({"limits": {"concurrency": 1}}));
    let mut fixture = StateFixture::new(&[&web]);
    fixture.state.dependencies.cpu_bound_kinds = vec![Kind::Process];
    fixture.set_starts_max(None);
    fixture.wait(&web, 4).await;
    let starts = fixture.check_pool(&web, &NOT_HOME);
    assert_eq!(starts.len(), 2);

    let id = start_id(&starts[0]);
    fixture.state.on_start_activity(id, StartActivity::Idle);
    let third = only(fixture.check_pool(&web, &NOT_HOME));
    fixture.state.on_start_activity(id, StartActivity::Running);
    fixture.state.on_listening(start_id(&third));
    assert!(fixture.check_pool(&web, &NOT_HOME).is_empty());
}
