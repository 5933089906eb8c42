//! Instances that wait for a health check, or for their release to go live.

use catalog::registry::Role;

use super::*;

#[tokio::test(start_paused = true)]
async fn checked_instance_stays_until_the_alias_of_its_release_can_have_arrived() {
    let record = registered("f", &json!({"scaling": {"idleSeconds": 1}}));
    let mut fixture = StateFixture::new(&[&record]);
    fixture.start_instance(&record).await.finish(true);
    let now = fixture.now;
    fixture.state.inventory.pools[record.key].drain_idle(
        Role::Candidate,
        0,
        Duration::ZERO,
        &mut Turn::new(now, &NOT_HOME),
    );
    for (seconds, expected) in [(5, 0), (11, 1)] {
        let actions = fixture.sweep_at(now + Duration::from_secs(seconds), &NOT_HOME);
        assert_eq!(stopped(&actions).len(), expected, "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn instance_that_waits_for_its_health_check_lets_others_start() {
    let web = registered("web", &json!({}));
    let other = registered("other", &json!({}));
    let mut fixture = StateFixture::new(&[&web, &other]);
    fixture.set_starts_max(Some(1));
    fixture.wait(&web, 1).await;
    let warming = only(fixture.check_pool(&web, &NOT_HOME));
    fixture.wait(&other, 1).await;
    assert_eq!(starts(&fixture.check_pool(&other, &NOT_HOME)), 0);
    fixture.state.on_listening(start_id(&warming));
    assert_eq!(starts(&fixture.check_pool(&other, &NOT_HOME)), 1);
    fixture.started(warming, Ok(()));
    let pending = [web.key, other.key].map(|key| fixture.state.inventory.starts.count(key));
    assert_eq!(pending, [0, 1]);
}
