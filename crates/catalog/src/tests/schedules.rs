//! Schedules: conflicts between two nodes, and the progress when a record changes.

use futures_util::future::join_all;
use protocol::ScheduleRecord;
use store::EmbeddedStore;

use super::*;
use crate::progress::progress_key;

fn schedule(id: &str, more: &Value) -> ScheduleRecord {
    let mut body = json!({"scheduleId": id, "every": "30s", "eventType": "tick"});
    for (name, value) in more.as_object().unwrap() {
        body[name] = value.clone();
    }
    ScheduleRecord::parse("default", None, body.to_string().as_bytes()).unwrap()
}

#[tokio::test]
async fn schedule_limit_of_space_holds_across_nodes() {
    let (mut one, mut other, _) = two_nodes().await;
    for node in [&mut one, &mut other] {
        node.catalog.schedules.per_space_max = 5;
    }
    let creates = (0..12).map(|number| {
        let node = if number % 2 == 0 { &one } else { &other };
        let id = format!("s{number}");
        node.catalog.create(schedule(&id, &json!({})))
    });
    let created = join_all(creates).await;
    let refused = created.iter().filter_map(|created| created.as_ref().err());
    let refused: Vec<String> = refused.map(ToString::to_string).collect();
    assert_eq!(refused.len(), 7, "{refused:?}");
    let expected = "space default has 5 schedules, the maximum (schedules.per_space_max)";
    assert!(refused.iter().all(|error| error == expected), "{refused:?}");
    let all = one.catalog.list::<ScheduleRecord>("default").await.unwrap();
    assert_eq!(all.len(), 5);
    let id = all[0].record.schedule_id.to_string();
    other
        .catalog
        .delete::<ScheduleRecord>("default", &id, None)
        .await
        .unwrap();
    one.catalog
        .create(schedule("more", &json!({})))
        .await
        .unwrap();
}

/// Each extra key in a commit rewrites a path of pages, whose length grows with the file.
#[tokio::test]
async fn schedule_limit_holds_in_embedded_store_with_one_key_for_each() {
    let dir = tempfile::tempdir().unwrap();
    let store: Arc<dyn Store> = Arc::new(EmbeddedStore::open(dir.path().join("store")).unwrap());
    let mut node = TestCatalog::start(Arc::clone(&store));
    node.catalog.schedules.per_space_max = 5;
    let creates = (0..12).map(|number| {
        let id = format!("s{number}");
        node.catalog.create(schedule(&id, &json!({})))
    });
    let created = join_all(creates).await;
    let refused = created
        .iter()
        .filter(|created| matches!(created, Err(Error::Full { max: 5, .. })));
    assert_eq!(refused.count(), 7);
    assert_eq!(store.count("schedules/default/").await.unwrap(), 5);
    assert_eq!(store.count("counts/").await.unwrap(), 0);
}

#[tokio::test]
async fn concurrent_schedule_create_and_function_delete_exclude_each_other() {
    let (one, other, store) = two_nodes().await;
    for round in 0..40 {
        one.catalog.create(function("f")).await.unwrap();
        let (created, deleted) = tokio::join!(
            one.catalog
                .create(schedule("a", &json!({"functionId": "f"}))),
            other.catalog.delete::<Function>("default", "f", None),
        );
        match (created, deleted) {
            (Ok(_), Err(Error::InUse { .. })) => {
                if round % 2 == 0 {
                    one.catalog
                        .delete::<ScheduleRecord>("default", "a", None)
                        .await
                        .unwrap();
                } else {
                    let moved = schedule("a", &json!({}));
                    one.catalog.update(moved, None).await.unwrap();
                }
                other
                    .catalog
                    .delete::<Function>("default", "f", None)
                    .await
                    .unwrap();
                let _ = one
                    .catalog
                    .delete::<ScheduleRecord>("default", "a", None)
                    .await;
            }
            (Err(Error::UnknownFunction(_)), Ok(())) => {}
            outcome => panic!("round {round}: {outcome:?}"),
        }
    }
    assert!(store.list("fires/").await.unwrap().entries.is_empty());
}

/// The progress is kept while the schedule is due at the same times.
#[tokio::test]
async fn schedule_progress_resets_when_timing_changes_or_reenabled() {
    let (node, _, store) = two_nodes().await;
    let key = progress_key("default", "a");
    let fired = br#"{"untilMs":30000,"fired":{"slotMs":30000,"atMs":30001,"node":"n1"}}"#;
    node.catalog
        .create(schedule("a", &json!({})))
        .await
        .unwrap();
    for (more, is_kept) in [
        (json!({"data": 1, "metadata": {"a": "b"}}), true),
        (json!({"every": "30s", "missed": "once"}), true),
        (json!({"every": "60s"}), false),
        (json!({"every": "60s", "enabled": false}), true),
        (json!({"every": "60s", "enabled": false, "data": 2}), true),
        (json!({"every": "60s", "enabled": true}), false),
    ] {
        let value = bytes::Bytes::from_static(fired);
        store.put(&key, value, None).await.unwrap();
        let updated = node.catalog.update(schedule("a", &more), None);
        updated.await.unwrap();
        let progress = node.catalog.schedule_progress("default", "a");
        let progress = progress.await.unwrap();
        let fired = progress.and_then(|progress| progress.fired);
        assert_eq!(
            fired.map(|fired| fired.slot_ms),
            is_kept.then_some(30_000),
            "{more}"
        );
        assert_eq!(store.get(&key).await.unwrap().is_some(), is_kept, "{more}");
    }
    node.catalog
        .delete::<ScheduleRecord>("default", "a", None)
        .await
        .unwrap();
    assert!(store.get(&key).await.unwrap().is_none());
}

#[tokio::test]
async fn schedule_more_frequent_than_interval_min_is_refused() {
    let (mut node, ..) = two_nodes().await;
    node.catalog.schedules.interval_min = std::time::Duration::from_mins(1);
    for (more, expected) in [
        (
            json!({}),
            r#"every is "30s", expected at least 60s between runs"#,
        ),
        (
            json!({"every": null, "cron": "*/30 * * * * *"}),
            r#"cron is "*/30 * * * * *", expected at least 60s"#,
        ),
        (
            json!({"every": null, "cron": "0,59 0 * * * *"}),
            r#"cron is "0,59 0 * * * *", expected at least 60s"#,
        ),
    ] {
        let created = node.catalog.create(schedule("a", &more)).await;
        let refused = message(created);
        assert!(refused.contains(expected), "{refused}");
    }
    let cron = json!({"every": null, "cron": "* * * * *"});
    node.catalog.create(schedule("a", &cron)).await.unwrap();
}
