//! Functions without `scaling.idleSeconds`.

use super::*;

const HOUR: u64 = 3600;

/// Sweeps once a second `until` a deadline, completing all starts. Returns how many instances started and stopped.
fn sweep_until(fixture: &mut StateFixture, until: Instant) -> (usize, usize) {
    let mut total = (0, 0);
    while fixture.now < until {
        fixture.now += Duration::from_secs(1);
        let mut actions = fixture.sweep(&NOT_HOME);
        total.0 += starts(&actions);
        total.1 += stopped(&actions).len();
        let is_start = |action: &mut Action| matches!(action, Action::Start { .. });
        for start in actions.extract_if(.., is_start) {
            fixture.started(start, Ok(()));
        }
        for id in stopped(&actions) {
            fixture.finish_stop(&instance_id(&id));
        }
    }
    total
}

/// Makes an instant call, and returns whether it was warm.
async fn call(fixture: &mut StateFixture, record: &RegisteredFunction) -> bool {
    let warm = fixture.pool(record).try_checkout();
    let is_warm = warm.is_some();
    let checkout = match warm {
        Some(checkout) => checkout,
        None => fixture.start_instance(record).await,
    };
    checkout.finish(true);
    is_warm
}

#[tokio::test(start_paused = true)]
async fn instance_of_function_that_was_called_once_stays_for_a_while() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    let start = fixture.now;
    assert!(!call(&mut fixture, &record).await);
    let minute = start + Duration::from_mins(1);
    assert_eq!(sweep_until(&mut fixture, minute), (0, 0));
    let half_an_hour = start + Duration::from_secs(HOUR / 2);
    assert_eq!(sweep_until(&mut fixture, half_an_hour), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn instance_starts_ahead_of_regular_call() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    let start = fixture.now;
    let mut warm = Vec::new();
    for hour in 1..=6 {
        warm.push(call(&mut fixture, &record).await);
        sweep_until(&mut fixture, start + Duration::from_secs(hour * HOUR));
    }
    assert_eq!(warm, [false, false, false, true, true, true]);
}

#[tokio::test(start_paused = true)]
async fn adopted_instance_stays_for_a_while() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    let adopt = only(fixture.list(vec![found("warm", &record, Generation(4))]));
    assert!(fixture.adopt(adopt, true).is_empty());
    let minute = fixture.now + Duration::from_mins(1);
    assert_eq!(sweep_until(&mut fixture, minute), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn lost_instance_is_not_started_again_without_a_call() {
    let record = function(json!({}));
    let mut fixture = StateFixture::new(&[&record]);
    call(&mut fixture, &record).await;
    fixture.now += Duration::from_secs(1);
    assert!(fixture.sweep(&NOT_HOME).is_empty());
    let id = instance_id("started-1");
    let actions = fixture.turn(&NOT_HOME, |state, turn| {
        state.on_instance_gone(Kind::Process, &id, turn);
    });
    assert_eq!((stopped(&actions).len(), starts(&actions)), (1, 0));
    fixture.finish_stop(&id);
    let later = fixture.now + Duration::from_secs(100);
    assert_eq!(sweep_until(&mut fixture, later), (0, 0));
}
