//! How spaces share a node that is full.

use super::*;

fn in_space(space: &str, min: u32) -> Arc<RegisteredFunction> {
    registered("f", &json!({"space": space, "scaling": {"min": min}}))
}

impl StateFixture {
    /// Completes these starts and stops, and all that follow from them. Returns how many instances stopped.
    fn complete(&mut self, mut actions: Vec<Action>) -> usize {
        let mut stops = 0;
        while let Some(action) = actions.pop() {
            match action {
                Action::Start { .. } => actions.extend(self.started(action, Ok(()))),
                Action::Stop {
                    id, reservation, ..
                } => {
                    stops += 1;
                    drop(reservation);
                    self.finish_stop(&id);
                    actions.extend(self.turn(&HOME, State::on_capacity_freed));
                }
                _ => {}
            }
        }
        stops
    }

    fn sweep_and_complete(&mut self) -> usize {
        let actions = self.sweep(&HOME);
        self.complete(actions)
    }

    fn open(&self, record: &RegisteredFunction) -> u32 {
        self.pool(record).status().open
    }
}

#[tokio::test(start_paused = true)]
async fn min_of_one_space_gives_way_and_does_not_take_the_room_back() {
    for (memory_mb, instances) in [(512, 1000), (100_000, 4)] {
        // Each function has less than half of the node.
        let hogs = ["a", "b", "c", "d", "e"]
            .map(|id| registered(id, &json!({"space": "hog", "scaling": {"min": 1}})));
        let other = registered(
            "f",
            &json!({"space": "other", "scaling": {"idleSeconds": 60}}),
        );
        let all: Vec<_> = hogs.iter().chain([&other]).collect();
        let mut fixture = StateFixture::with_limits(&all, memory_mb, instances);
        assert_eq!(fixture.sweep_and_complete(), 0);
        assert_eq!(fixture.budget.used().instances, 4);
        fixture.wait(&other, 1).await;
        let stop = fixture.check_pool(&other, &HOME);
        assert_eq!(fixture.complete(stop), 1);
        let call = fixture.waits.pop().unwrap().await.unwrap();
        call.unwrap().finish(true);
        assert_eq!(fixture.sweep_and_complete(), 0);
        assert_eq!(fixture.open(&other), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn spaces_that_want_everything_get_equal_shares() {
    let records = ["one", "two", "three"].map(|space| in_space(space, 7));
    let mut fixture = StateFixture::with_budget(&records.each_ref(), 7 * 128);
    for _ in 0..7 {
        fixture.sweep_and_complete();
    }
    let mut open = records.each_ref().map(|record| fixture.open(record));
    open.sort_unstable();
    assert_eq!(open, [2, 2, 3]);
    assert_eq!(fixture.sweep_and_complete(), 0);
}

#[tokio::test(start_paused = true)]
async fn busy_instance_ends_its_call_and_its_room_is_kept_for_the_other_space() {
    let hog = in_space("hog", 0);
    let other = in_space("other", 0);
    let mut fixture = StateFixture::with_budget(&[&hog, &other], 3 * 128);
    let mut calls = Vec::new();
    for _ in 0..3 {
        calls.push(fixture.start_instance(&hog).await);
    }
    fixture.wait(&other, 1).await;
    for _ in 0..3 {
        assert!(fixture.check_pool(&other, &HOME).is_empty());
        assert_eq!(fixture.open(&hog), 2, "one instance drains");
    }
    calls.pop().unwrap().finish(true);
    fixture.wait(&hog, 1).await;
    assert_eq!(stopped(&fixture.check_pool(&hog, &HOME)), ["started-3"]);
    assert_eq!(starts(&fixture.check_pool(&hog, &HOME)), 0);
    assert_eq!(starts(&fixture.check_pool(&other, &HOME)), 1);
}

#[tokio::test(start_paused = true)]
async fn room_is_not_kept_for_a_call_that_gave_up() {
    let hog = in_space("hog", 2);
    let other = in_space("other", 0);
    let mut fixture = StateFixture::with_budget(&[&hog, &other], 2 * 128);
    fixture.sweep_and_complete();
    fixture.wait(&other, 1).await;
    let stop = fixture.check_pool(&other, &HOME);
    fixture.pool(&other).fail_waiters(&failure());
    assert_eq!(fixture.complete(stop), 1);
    assert_eq!(fixture.open(&hog), 1);
    fixture.sweep_and_complete();
    fixture.sweep_and_complete();
    assert_eq!((fixture.open(&hog), fixture.open(&other)), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn starts_that_hang_delay_only_their_own_space() {
    let records = ["hog", "one", "two", "three"].map(|space| in_space(space, 0));
    let mut fixture = StateFixture::new(&records.each_ref());
    fixture.set_starts_max(Some(2));
    for (record, expected) in records.iter().zip([2, 1, 1, 0]) {
        fixture.wait(record, 5).await;
        assert_eq!(starts(&fixture.check_pool(record, &HOME)), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn evicted_worker_keeps_its_stop_timeout_and_its_memory_goes_to_the_waiting_space() {
    let workers = ["a", "b", "c"].map(|id| {
        let limits = json!({"stopTimeoutSeconds": 300});
        let scaling = json!({"min": 1});
        registered(
            id,
            &json!({"space": "hog", "limits": limits, "scaling": scaling}),
        )
    });
    let other = in_space("other", 1);
    let mut all: Vec<_> = workers.iter().collect();
    let mut fixture = StateFixture::with_budget(&all, 3 * 128);
    fixture.sweep_and_complete();
    all.push(&other);
    let mut stop = fixture.set_registry(&all);
    for _ in 0..30 {
        stop.extend(fixture.sweep(&HOME));
        fixture.now += Duration::from_secs(10);
    }
    assert!(matches!(stop[..], [Action::Stop { .. }]), "{stop:?}");
    fixture.complete(stop);
    assert_eq!(fixture.open(&other), 1);
}

#[tokio::test(start_paused = true)]
async fn instance_that_stops_quickly_is_displaced_before_a_slow_one() {
    let [a, quick, b] = [("a", 300), ("quick", 10), ("b", 300)].map(|(id, seconds)| {
        let limits = json!({"stopTimeoutSeconds": seconds});
        let scaling = json!({"min": 1});
        registered(
            id,
            &json!({"space": "hog", "limits": limits, "scaling": scaling}),
        )
    });
    let other = in_space("other", 0);
    let mut fixture = StateFixture::with_budget(&[&a, &quick, &b, &other], 3 * 128);
    fixture.sweep_and_complete();
    fixture.wait(&other, 1).await;
    let stop = fixture.check_pool(&other, &HOME);
    fixture.complete(stop);
    assert_eq!(
        [&a, &quick, &b].map(|record| fixture.open(record)),
        [1, 0, 1]
    );
}

#[tokio::test(start_paused = true)]
async fn start_that_does_not_become_ready_gives_way_to_a_smaller_space() {
    let hog = in_space("hog", 3);
    let other = in_space("other", 0);
    let mut fixture = StateFixture::with_budget(&[&hog, &other], 3 * 128);
    let mut warming = fixture.check_pool(&hog, &HOME);
    assert_eq!(starts(&warming), 3);
    for start in &warming {
        fixture.state.on_listening(start_id(start));
    }
    let is_cancelled =
        |action: &Action| matches!(action, Action::Start { cancel, .. } if cancel.is_cancelled());
    fixture.wait(&other, 1).await;
    for expected in [0, 1, 1] {
        assert!(fixture.check_pool(&other, &HOME).is_empty());
        assert_eq!(
            warming.iter().filter(|start| is_cancelled(start)).count(),
            expected
        );
        fixture.now += Duration::from_secs(10);
    }
    warming.sort_by_key(is_cancelled);
    let next = only(fixture.started(warming.pop().unwrap(), Err(failure())));
    assert!(matches!(next, Action::Start { id, .. } if id.key() == other.key));
}

fn database(image: &str, memory_mb: u32) -> Arc<RegisteredFunction> {
    let fields = json!({
        "space": "production",
        "type": "container",
        "provider": {"image": image},
        "worker": true,
        "volumes": {"data": {"path": "/data", "sizeMb": 64}},
        "limits": {"memoryMb": memory_mb, "stopTimeoutSeconds": 300},
    });
    registered("db", &fields)
}

#[tokio::test(start_paused = true)]
async fn largest_space_loses_its_other_instances_but_not_its_database() {
    let db = database("db", 512);
    let web = in_space("production", 1);
    let staging = in_space("staging", 2);
    let mut fixture = StateFixture::with_budget(&[&db, &web], 512 + 128);
    fixture.sweep_and_complete();
    fixture.set_registry(&[&db, &web, &staging]);
    let stops: usize = (0..4).map(|_| fixture.sweep_and_complete()).sum();
    assert_eq!(stops, 1);
    assert_eq!(
        [&db, &web, &staging].map(|record| fixture.open(record)),
        [1, 0, 1]
    );
}

#[tokio::test(start_paused = true)]
async fn database_gets_back_the_memory_that_smaller_spaces_took_while_it_was_down() {
    let db = database("db", 512);
    let others = ["production", "one", "two", "three"].map(|space| in_space(space, 1));
    let mut all: Vec<_> = others.iter().collect();
    let mut fixture = StateFixture::with_budget(&all, 512);
    fixture.sweep_and_complete();
    all.push(&db);
    fixture.set_registry(&all);
    let stops: usize = (0..4).map(|_| fixture.sweep_and_complete()).sum();
    assert_eq!((stops, fixture.open(&db)), (4, 1));
}

#[tokio::test(start_paused = true)]
async fn slow_start_of_a_database_is_not_cancelled() {
    let db = database("db", 512);
    let other = in_space("other", 0);
    let mut fixture = StateFixture::with_budget(&[&db, &other], 512);
    let start = only(fixture.check_pool(&db, &HOME));
    fixture.wait(&other, 1).await;
    fixture.now += Duration::from_mins(1);
    assert!(fixture.check_pool(&other, &HOME).is_empty());
    assert!(matches!(start, Action::Start { cancel, .. } if !cancel.is_cancelled()));
}

#[tokio::test(start_paused = true)]
async fn memory_of_a_stopping_database_is_kept_while_its_function_claims_it() {
    for (new_memory_mb, is_given_away) in [(512, false), (64, true)] {
        let other = in_space("other", 0);
        let mut fixture = StateFixture::with_budget(&[&database("old", 512), &other], 512);
        fixture.sweep_and_complete();
        let _stopping = fixture.set_registry(&[&database("new", new_memory_mb), &other]);
        fixture.wait(&other, 1).await;
        fixture.check_pool(&other, &HOME);
        assert_eq!(
            fixture.budget.has_claim(other.key),
            is_given_away,
            "{new_memory_mb} MiB"
        );
    }
}
