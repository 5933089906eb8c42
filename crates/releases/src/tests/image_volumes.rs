//! Releases of images that declare a `VOLUME`.

use super::*;

fn start() -> (Shop, Arc<Images>) {
    let volumes = [
        ("db", Some(vec!["/var/db"])),
        ("relative", Some(vec!["var/db/"])),
        ("unreadable", None),
    ];
    let images = Arc::new(Images {
        volumes: volumes.into(),
        ..Images::default()
    });
    (Shop::with_images(Arc::clone(&images)), images)
}

/// Deploys a worker `db`. `volume` and `temporary` are paths, or empty.
fn db(image: &str, program: &str, volume: &str, temporary: &str) -> ReleaseRequest {
    let provider = json!({"image": image, "command": [program]});
    let mut db = json!({"function": {"type": "container", "provider": provider, "worker": true}});
    if !volume.is_empty() {
        db["function"]["volumes"] = json!({"data": {"path": volume, "sizeMb": 64}});
    }
    if !temporary.is_empty() {
        db["temporary"] = json!([temporary]);
    }
    deploy(json!({"db": db}))
}

#[tokio::test(start_paused = true)]
async fn first_deploy_needs_a_volume_or_a_temporary_path() {
    for (image, volume, temporary, is_accepted) in [
        ("db", "", "", false),
        ("relative", "", "", false),
        ("db", "/var/db/data", "", false),
        ("db", "/var/d", "/var/db2", false),
        ("db", "/var/db", "", true),
        ("relative", "/var", "", true),
        ("db", "", "/var/db/", true),
    ] {
        let (shop, _) = start();
        let request = db(image, "one", volume, temporary);
        if is_accepted {
            assert_eq!(shop.apply(request).await.status, ReleaseStatus::Live);
            continue;
        }
        let question = shop.question(request).await;
        let line = r#"volumes.db-db = { path = "/var/db", sizeMb = 1024 }"#;
        assert!(question.contains(line), "{question}");
        assert!(
            question.contains("temporary = [") && question.ends_with(r#""/var/db"]"#),
            "{question}"
        );
        assert!(!question.contains("dump"), "{question}");
    }
}

#[tokio::test(start_paused = true)]
async fn files_of_a_running_function_are_discarded_only_with_a_confirmation() {
    let (shop, _) = start();
    shop.apply(confirmed(db("db", "one", "", ""))).await;
    for request in [
        db("db", "two", "", ""),
        db("db", "one", "/var/db", ""),
        db("plain", "one", "", ""),
        deploy(json!({"web": container("web")})),
    ] {
        let question = shop.question(request).await;
        assert!(
            question.contains("this release discards the files there: dump its data first"),
            "{question}"
        );
    }
    let (plan, repeat) = shop.begin(db("db", "one", "", "")).await.unwrap();
    assert!(
        repeat.is_none() && plan.warnings[0].contains("its next restart"),
        "{plan:?}"
    );

    shop.apply(confirmed(db("db", "one", "/var/db", ""))).await;
    let question = shop.question(request(ReleaseSource::Rollback(None))).await;
    assert!(question.contains("has VOLUME /var/db"), "{question}");
}

#[tokio::test(start_paused = true)]
async fn temporary_path_restarts_nothing_and_also_covers_rollbacks() {
    let (shop, images) = start();
    shop.apply(confirmed(db("db", "one", "", ""))).await;
    let declared = shop.apply(db("db", "one", "", "/var/db")).await;
    assert_eq!(changes(&declared), ["update function db temporary"]);
    assert_eq!(shop.versions("db").await, [1]);
    shop.apply(db("db", "two", "", "/var/db")).await;
    images.is_closed.store(true, Ordering::SeqCst);
    shop.apply(request(ReleaseSource::Rollback(Some(1)))).await;
    assert_eq!(shop.live("db"), "one");
}

#[tokio::test(start_paused = true)]
async fn image_that_cannot_be_read_needs_a_confirmation_and_a_dry_run_says_so() {
    let (shop, _) = start();
    let request = db("unreadable", "one", "", "");
    let question = shop.question(request.clone()).await;
    assert!(
        question.contains("cannot be checked for a VOLUME"),
        "{question}"
    );
    let mode = ReleaseMode::DryRun;
    let (plan, _) = shop
        .begin(ReleaseRequest { mode, ..request })
        .await
        .unwrap();
    assert_eq!(plan.warnings, [question]);
    assert_eq!(plan.notes, ["this release needs a confirmation"]);
}

#[tokio::test(start_paused = true)]
async fn command_that_runs_once_per_call_needs_no_declaration() {
    let (shop, _) = start();
    let mut dump = container("db");
    dump["function"]["provider"]["contract"] = json!("stdio");
    let release = shop.apply(deploy(json!({"dump": dump}))).await;
    assert_eq!(release.status, ReleaseStatus::Live);
}
