//! Instances of an earlier generation: adopted, removed, or waited for.

use super::*;

#[tokio::test(start_paused = true)]
async fn instances_of_current_functions_are_adopted_and_others_removed() {
    let record = function(json!({}));
    let deleted = registered("deleted", &json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    let unfit = FoundInstance {
        is_adoptable: false,
        ..found("unfit", &record, Generation(4))
    };
    let mut actions = fixture.list(vec![
        found("warm", &record, Generation(4)),
        unfit,
        found("foreign", &deleted, Generation(4)),
    ]);
    assert_eq!(stopped(&actions), ["unfit", "foreign"]);
    assert!(
        fixture
            .list(vec![
                found("warm", &record, Generation(4)),
                found("foreign", &deleted, Generation(4))
            ])
            .is_empty()
    );
    assert!(fixture.adopt(actions.remove(0), true).is_empty());
    assert_eq!(
        fixture
            .pool(&record)
            .try_checkout()
            .unwrap()
            .instance_id()
            .as_str(),
        "warm"
    );
    assert_eq!(fixture.budget.used().instances, 1);
    assert!(
        fixture
            .list(vec![found("warm", &record, Generation(4))])
            .is_empty(),
        "it is in the pool already"
    );
}

#[tokio::test(start_paused = true)]
async fn adoption_stops_at_max_instances() {
    let record = function(json!({"scaling": {"max": 2}}));
    let mut fixture = StateFixture::new(&[&record]);
    let actions = fixture.list(
        ["a", "b", "c"]
            .map(|id| found(id, &record, Generation(4)))
            .into(),
    );
    assert_eq!(stopped(&actions), ["c"]);
}

#[tokio::test(start_paused = true)]
async fn instance_that_fails_adoption_is_replaced_for_waiters() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    let adopt = only(fixture.list(vec![found("gone", &record, Generation(4))]));
    fixture.wait(&record, 1).await;
    assert!(
        fixture.check_pool(&record, &NOT_HOME).is_empty(),
        "the instance may serve them soon"
    );
    let actions = fixture.adopt(adopt, false);
    assert_eq!(
        (stopped(&actions), starts(&actions)),
        (vec!["gone".to_owned()], 1)
    );
}

#[tokio::test(start_paused = true)]
async fn no_instance_starts_before_first_listing() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    let before = fixture.state.on_listing(Kind::Process);
    fixture.wait(&record, 1).await;
    assert!(fixture.check_pool(&record, &NOT_HOME).is_empty());
    fixture.state.on_listing_ended(Kind::Process);
    let found = vec![found("warm", &record, Generation(4))];
    let adopt = only(fixture.turn(&NOT_HOME, |state, turn| {
        state.on_listed(Kind::Process, found, &before, turn);
    }));
    assert!(fixture.turn(&NOT_HOME, State::on_capacity_freed).is_empty());
    fixture.adopt(adopt, true);
    assert_eq!(
        fixture
            .waits
            .pop()
            .unwrap()
            .await
            .unwrap()
            .unwrap()
            .instance_id()
            .as_str(),
        "warm"
    );
}

#[tokio::test(start_paused = true)]
async fn unknown_instance_is_kept_while_start_is_pending() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.wait(&record, 1).await;
    let start = only(fixture.check_pool(&record, &NOT_HOME));
    assert!(fixture.list(vec![found("new", &record, OWN)]).is_empty());
    let adopt = only(fixture.list(vec![
        found("new", &record, OWN),
        found("old", &record, Generation(4)),
    ]));
    assert!(matches!(&adopt, Action::Adopt { found, .. } if found.id.as_str() == "old"));
    fixture.started(start, Ok(()));
    let found = vec![found("new", &record, OWN), found("started-1", &record, OWN)];
    assert_eq!(
        only(fixture.list(found)).id(),
        "new",
        "no start is pending any more"
    );
}

impl Action {
    fn id(&self) -> &str {
        match self {
            Self::Stop { id, .. } => id.as_str(),
            Self::Adopt { found, .. } => found.id.as_str(),
            Self::Start { .. }
            | Self::Forget { .. }
            | Self::Freezer { .. }
            | Self::CheckHealth(..) => "",
        }
    }
}

#[tokio::test(start_paused = true)]
async fn instance_started_during_listing_is_not_considered_lost() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.wait(&record, 1).await;
    let start = only(fixture.check_pool(&record, &NOT_HOME));
    let before = fixture.state.on_listing(Kind::Process);
    fixture.started(start, Ok(()));
    assert!(
        fixture
            .turn(&NOT_HOME, |state, turn| state.on_listed(
                Kind::Process,
                Vec::new(),
                &before,
                turn
            ))
            .is_empty()
    );
    assert_eq!(fixture.pool(&record).status().up, 1);
    assert_eq!(
        stopped(&fixture.list(Vec::new())),
        ["started-1"],
        "the next list would have it"
    );
}

#[tokio::test(start_paused = true)]
async fn busy_slots_of_adopted_instance_free_after_timeout() {
    let record = function(json!({"limits": {"timeoutMs": 5000}}));
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("busy");
    Journal::open_file(&path)
        .unwrap()
        .open(&instance_id("warm"))
        .begin();
    let mut fixture = StateFixture::new(&[&record]);
    fixture.state.dependencies.journal = Journal::open_file(&path).unwrap();
    let adopt = only(fixture.list(vec![found("warm", &record, Generation(4))]));
    fixture.adopt(adopt, true);
    fixture.wait(&record, 1).await;
    fixture.sweep_at(Instant::now(), &NOT_HOME);
    assert_eq!(
        fixture.pool(&record).status().waiters,
        1,
        "a call of the last generation may still run"
    );
    tokio::time::advance(Duration::from_secs(5)).await;
    fixture.sweep_at(Instant::now(), &NOT_HOME);
    assert_eq!(
        fixture
            .waits
            .pop()
            .unwrap()
            .await
            .unwrap()
            .unwrap()
            .instance_id()
            .as_str(),
        "warm"
    );
}
