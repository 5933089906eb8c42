//! Instances that have the old value of a secret.

use catalog::Versioned;
use protocol::SecretRecord;
use store::Revision;

use super::*;

/// A function that uses one version of the secret `db`.
fn with_secret(mut fields: Value, version: &str, follows: Option<&str>) -> Arc<RegisteredFunction> {
    fields["provider"] = json!({"command": ["run"], "secrets": [{"name": "db"}]});
    let plain = function(fields);
    let secret = SecretRecord {
        space: Space::default_space(),
        name: "db".parse().unwrap(),
        version: version.to_owned(),
        follows: follows.map(str::to_owned),
        previous: None,
        sealed: String::new(),
        created_at_ms: 1,
        updated_at_ms: 1,
    };
    Arc::new(RegisteredFunction {
        key: plain.function.instance_key(|_| Some(version)),
        secrets: vec![Versioned {
            record: Arc::new(secret),
            revision: Revision(1),
        }],
        ..RegisteredFunction::clone(&plain)
    })
}

fn server(version: &str, follows: Option<&str>) -> Arc<RegisteredFunction> {
    let fields = json!({"health": "/up", "scaling": {"max": 1, "idleSeconds": 3600}});
    with_secret(fields, version, follows)
}

#[tokio::test(start_paused = true)]
async fn server_with_old_secret_serves_until_its_replacement_is_ready() {
    let old = server("1", None);
    let new = server("2", Some("1"));
    let mut fixture = StateFixture::new(&[&old]);
    let running = fixture.start_instance(&old).await;
    let start = only(fixture.set_registry(&[&new]));
    let pool = fixture.pool(&new);
    assert_eq!((pool.key(), pool.status().busy), (new.key, 1));
    running.finish(true);
    let visit = pool.try_checkout().unwrap();
    assert_eq!(visit.instance_id().as_str(), "started-1");

    assert!(fixture.started(start, Ok(())).is_empty());
    assert!(fixture.check_pool(&new, &NOT_HOME).is_empty());
    visit.finish(true);
    assert_eq!(stopped(&fixture.check_pool(&new, &NOT_HOME)), ["started-1"]);
    assert_eq!(pool.instance_ids(), [instance_id("started-2")]);
}

#[tokio::test(start_paused = true)]
async fn only_servers_and_workers_that_may_overlap_keep_an_old_secret() {
    let worker = |max: u32| json!({"worker": true, "scaling": {"min": 1, "max": max}});
    for (fields, follows, expected_stops) in [
        (json!({"health": "/up"}), Some("1"), 0),
        (worker(2), Some("1"), 0),
        (worker(1), Some("1"), 1),
        (json!({}), Some("1"), 1),
        // A forced value, and a value whose predecessor this node never saw.
        (json!({"health": "/up"}), None, 1),
        (json!({"health": "/up"}), Some("2"), 1),
    ] {
        let old = with_secret(fields.clone(), "1", None);
        let mut fixture = StateFixture::new(&[&old]);
        fixture.start_instance(&old).await.finish(true);
        let actions = fixture.set_registry(&[&with_secret(fields.clone(), "3", follows)]);
        let stops = stopped(&actions).len();
        assert_eq!(stops, expected_stops, "{fields} {follows:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn forced_secret_ends_a_gradual_replacement() {
    let old = server("1", None);
    let mut fixture = StateFixture::new(&[&old]);
    fixture.start_instance(&old).await.finish(true);
    let start = only(fixture.set_registry(&[&server("2", Some("1"))]));
    let actions = fixture.set_registry(&[&server("3", None)]);
    assert_eq!(stopped(&actions), ["started-1"]);
    assert_eq!(stopped(&fixture.started(start, Ok(()))), ["started-2"]);
}

#[tokio::test(start_paused = true)]
async fn old_secret_is_out_of_use_after_the_start_timeout() {
    let old = server("1", None);
    let new = server("2", Some("1"));
    let mut fixture = StateFixture::new(&[&old]);
    fixture.start_instance(&old).await.finish(true);
    let start = only(fixture.set_registry(&[&new]));
    fixture.started(start, Err(failure()));
    for (seconds, expected) in [(89, 0), (90, 1)] {
        let now = fixture.now + Duration::from_secs(seconds);
        let actions = fixture.sweep_at(now, &NOT_HOME);
        assert_eq!(stopped(&actions).len(), expected, "after {seconds} s");
    }
}
