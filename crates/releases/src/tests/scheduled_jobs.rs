//! Which functions a deploy or rollback invokes.

use protocol::application::Release;

use super::*;

fn job(program: &str, check: &Value) -> Value {
    json!({"function": record(program), "schedules": [{"every": "1h"}], "check": check})
}

/// Runs a release, and returns the functions that its dry run listed and the checks that ran.
async fn plan_and_apply(shop: &Shop, request: ReleaseRequest) -> Value {
    let dry_run = ReleaseRequest {
        mode: ReleaseMode::DryRun,
        ..request.clone()
    };
    let (plan, _) = shop.begin(dry_run).await.unwrap();
    shop.runs.0.lock().clear();
    assert_eq!(shop.apply(request).await.status, ReleaseStatus::Live);
    json!([plan.invokes, *shop.runs.0.lock()])
}

#[tokio::test(start_paused = true)]
async fn dry_run_lists_only_changed_functions_with_a_check() {
    let shop = Shop::start();
    let functions = |program: &str| {
        deploy(
            json!({"api": serving("same", "/a"), "web": serving(program, "/b"), "job": job(program, &Value::Null)}),
        )
    };
    let first = plan_and_apply(&shop, functions("one")).await;
    assert_eq!(first, json!([["api", "web"], ["check same", "check one"]]));
    let second = plan_and_apply(&shop, functions("two")).await;
    assert_eq!(second, json!([["web"], ["check two"]]));
}

#[tokio::test(start_paused = true)]
async fn rollback_invokes_a_job_only_if_its_deploy_asked_for_it() {
    let invoked = json!([["job"], ["check one"]]);
    let skipped = json!([[], ["start one"]]);
    for (check, lacks_trial, expected) in [
        (json!({"invoke": null}), false, &invoked),
        (json!({"invoke": null}), true, &skipped),
        (json!({"responds": "/"}), true, &skipped),
        (json!({"invoke": {"test": true}}), true, &invoked),
    ] {
        let shop = Shop::start();
        shop.apply(deploy(json!({"job": job("one", &check)}))).await;
        shop.apply(deploy(json!({"job": job("two", &check)}))).await;
        if lacks_trial {
            let stored = shop.store.list("releases/").await.unwrap();
            let entry = &stored.entries[0];
            let mut release: Release = serde_json::from_slice(&entry.value).unwrap();
            release.functions.get_mut("job").unwrap().has_job_trial = false;
            let mut change = catalog::Change::default();
            change.replace(Some(entry), &release);
            assert!(shop.releases.commit_applied(change).await.unwrap());
        }
        let rollback = request(ReleaseSource::Rollback(None));
        assert_eq!(plan_and_apply(&shop, rollback).await, *expected, "{check}");
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_calls_an_event_handler_with_null_only_after_a_trial() {
    for (trial, expected) in [
        (false, json!([[], ["start one"]])),
        (true, json!([["mail"], ["check one"]])),
    ] {
        let shop = Shop::start();
        for program in ["one", "two"] {
            let mail = json!({"function": record(program), "subscriptions": [{"event": "order.placed"}], "check": {"invoke": null}, "trial": trial});
            shop.apply(deploy(json!({"mail": mail}))).await;
        }
        let rollback = request(ReleaseSource::Rollback(None));
        assert_eq!(plan_and_apply(&shop, rollback).await, expected, "{trial}");
    }
}

#[tokio::test(start_paused = true)]
async fn job_is_started_without_a_call_and_a_failed_start_fails_the_release() {
    let shop = Shop::start();
    let functions = |program: &str| deploy(json!({"job": job(program, &json!("starts"))}));
    assert_eq!(
        plan_and_apply(&shop, functions("one")).await,
        json!([[], ["start one"]])
    );
    assert_eq!(
        shop.apply(functions("broken")).await.status,
        ReleaseStatus::Failed
    );
    assert_eq!(shop.live("job"), "one");
}

#[tokio::test(start_paused = true)]
async fn stdio_job_is_checked_without_a_call() {
    let shop = Shop::start();
    let mut job = job("one", &json!("starts"));
    job["function"]["provider"]["contract"] = json!("stdio");
    assert_eq!(
        plan_and_apply(&shop, deploy(json!({"job": job}))).await,
        json!([[], ["start one"]])
    );
}

#[tokio::test(start_paused = true)]
async fn job_with_a_volume_gets_no_request() {
    let shop = Shop::with_images(Arc::default());
    let mut job = container("app");
    job["function"]["volumes"] = json!({"data": {"path": "/data", "sizeMb": 16}});
    job["schedules"] = json!([{"every": "1h"}]);
    let outcome = plan_and_apply(&shop, deploy(json!({"job": job}))).await;
    assert_eq!(outcome, json!([[], []]));
}

#[tokio::test(start_paused = true)]
async fn needed_command_runs_first_and_is_never_invoked() {
    let shop = Shop::with_images(Arc::default());
    let functions = |program: &str| {
        let mut migration = container("tools");
        migration["function"]["provider"]["contract"] = json!("stdio");
        migration["release"] = json!(["migrate"]);
        let mut app = container("app");
        app["function"]["needs"] = json!(["migration"]);
        app["release"] = json!([program]);
        deploy(json!({"app": app, "migration": migration}))
    };
    let first = plan_and_apply(&shop, functions("one")).await;
    assert_eq!(first, json!([[], ["run migrate", "run one"]]));
    let second = plan_and_apply(&shop, functions("two")).await;
    assert_eq!(second, json!([[], ["run two"]]));
}
