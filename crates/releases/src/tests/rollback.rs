//! Rollbacks to an earlier release.

use super::*;

#[tokio::test(start_paused = true)]
async fn rollbacks_restore_routes_and_removed_functions_and_go_further_back() {
    let shop = Shop::start();
    let mut web = serving("one", "/:a");
    web["release"] = json!(["migrate"]);
    shop.apply(deploy(json!({"web": web, "old": serving("old", "/:a/x")})))
        .await;
    shop.apply(deploy(json!({"web": serving("two", "/:a/x")})))
        .await;
    assert_eq!(shop.ids::<Function>().await, ["web"]);
    shop.apply(deploy(json!({"web": serving("three", "/:b")})))
        .await;
    shop.runs.0.lock().clear();

    let back = || request(ReleaseSource::Rollback(None));
    let release = shop.apply(back()).await;
    assert_eq!((release.number, release.restores), (4, Some(2)));
    assert_eq!(release.functions, shop.release(2).await.functions);
    assert_eq!(shop.apply(back()).await.restores, Some(1));
    assert_eq!([shop.live("web"), shop.live("old")], ["one", "old"]);
    assert_eq!(shop.ids::<Subscription>().await.len(), 2);
    assert_eq!(*shop.runs.0.lock(), ["check two", "check old", "check one"]);
    assert_eq!(shop.release(3).await.status, ReleaseStatus::Superseded);
    assert!(shop.refusal(back()).await.contains("no earlier release"));
}

#[tokio::test(start_paused = true)]
async fn only_a_rollback_that_replaces_processes_warns_about_their_files() {
    let shop = Shop::start();
    let same = serving("same", "/same");
    let first = json!({"web": serving("one", "/"), "old": serving("old", "/old"), "same": same});
    shop.apply(deploy(first)).await;
    let second = deploy(json!({"web": serving("two", "/"), "same": same}));
    let (plan, begun) = shop.begin(second).await.unwrap();
    assert_eq!(plan.warnings, [""; 0]);
    begun.unwrap().run(&shop.runs).await.unwrap();

    let back = || request(ReleaseSource::Rollback(None));
    let (plan, _) = shop.begin(back()).await.unwrap();
    let expected = "a rollback restores the settings of processes, but not their files; \
        to run the code of release 1, restore the files of: old, web";
    assert_eq!(plan.warnings, [expected]);

    let shop = Shop::with_images(Arc::default());
    for image in ["web:1", "web:2"] {
        shop.apply(deploy(json!({"web": container(image)}))).await;
    }
    let (plan, _) = shop.begin(back()).await.unwrap();
    assert_eq!(plan.warnings, [""; 0]);
}

#[tokio::test]
async fn rollback_without_a_number_only_cancels_a_deploy_under_way() {
    let shop = Shop::start();
    let version = |program: &str| deploy(json!({"web": serving(program, "/")}));
    let back = || request(ReleaseSource::Rollback(None));
    shop.apply(version("one")).await;
    shop.apply(version("two")).await;
    let (_, third) = shop.begin(version("three")).await.unwrap();

    for (mode, status) in [
        (ReleaseMode::DryRun, ReleaseStatus::Checking),
        (ReleaseMode::Apply, ReleaseStatus::Failed),
    ] {
        let (plan, begun) = shop.begin(ReleaseRequest { mode, ..back() }).await.unwrap();
        assert!(plan.release.is_none() && begun.is_none());
        let cancelled = json!([{"action": "cancel", "kind": "release", "name": "3"}]);
        assert_eq!(json!(plan.changes), cancelled);
        assert_eq!(shop.release(3).await.status, status);
    }
    assert!(third.unwrap().run(&shop.runs).await.is_err());
    assert_eq!(shop.release(2).await.status, ReleaseStatus::Live);

    // A rollback that is under way is replaced, not just cancelled.
    let (_, _stuck) = shop.begin(back()).await.unwrap();
    assert_eq!(shop.apply(back()).await.restores, Some(1));
}

#[tokio::test(start_paused = true)]
async fn rollback_checks_the_image_of_a_version_whose_number_was_used_again() {
    let images = Arc::new(Images::default());
    let shop = Shop::with_images(Arc::clone(&images));
    // A personal space uses only public images.
    let space = accounts::UserId::random().own_space();
    let in_space = |request: ReleaseRequest| ReleaseRequest {
        space: space.clone(),
        ..request
    };
    for functions in [
        json!({"web": container("web:1")}),
        json!({"api": container("api:1")}),
        json!({"web": container("web:2")}),
    ] {
        let (_, begun) = shop.begin(in_space(deploy(functions))).await.unwrap();
        begun.unwrap().run(&shop.runs).await.unwrap();
    }
    images.is_closed.store(true, Ordering::SeqCst);
    let rollback = in_space(request(ReleaseSource::Rollback(Some(1))));
    let why = shop.refusal(rollback).await;
    let field = "functions.web.function.provider.image: ";
    assert!(why.starts_with(field), "{why}");
}
