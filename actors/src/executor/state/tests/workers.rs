//! Workers that must run alone.

use super::*;

/// The view of the node that is second in line to start `scaling.min` instances.
struct SecondInTurn {
    sees_copy: bool,
}

impl InstancePlacement for SecondInTurn {
    fn instances(&self, _: InstanceKey) -> u32 {
        0
    }

    fn plan(&self, _: &RegisteredFunction, _: &PoolKind, _: u32) -> Plan {
        Plan {
            below_min: Some((1, 1)),
            ..Plan::default()
        }
    }

    fn may_have_copy(&self, _: &Function) -> bool {
        self.sees_copy
    }
}

fn single_worker() -> Arc<RegisteredFunction> {
    function(json!({"worker": true, "scaling": {"min": 1, "max": 1}}))
}

#[tokio::test(start_paused = true)]
async fn turns_begin_anew_after_a_copy_has_ended() {
    let record = single_worker();
    let mut fixture = StateFixture::new(&[&record]);
    for (seconds, sees_copy, expected) in [
        (0, false, 0),
        (2, true, 0),
        (20, false, 0),
        (29, false, 0),
        (30, false, 1),
    ] {
        let now = fixture.now + Duration::from_secs(seconds);
        let placement = SecondInTurn { sees_copy };
        let actions = fixture.turn_at(now, &placement, |state, turn| {
            state.check_pool(record.key, turn);
        });
        assert_eq!(starts(&actions), expected, "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn withdrawn_start_fails_no_check_and_is_repeated_after_a_pause() {
    let record = single_worker();
    let mut fixture = StateFixture::new(&[&record]);
    fixture.wait(&record, 1).await;
    let id = start_id(&only(fixture.check_pool(&record, &HOME)));
    fixture
        .state
        .on_start_withdrawn(id, &Turn::new(fixture.now, &HOME));
    assert!(fixture.check_pool(&record, &HOME).is_empty());
    assert_eq!(fixture.pool(&record).status().waiters, 1);
    fixture.now += Duration::from_secs(4);
    assert_eq!(starts(&fixture.check_pool(&record, &HOME)), 1);
}
