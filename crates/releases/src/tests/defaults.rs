//! The defaults of scheduled commands, and the note about servers that scale to zero.

use protocol::ClusterVersion;

use super::*;

fn job(program: &str) -> Value {
    let mut function = record(program);
    function["provider"]["contract"] = json!("stdio");
    json!({"function": function, "schedules": [{"scheduleId": "hourly", "every": "1h"}]})
}

/// Deploys a function as `job`, and returns the plan.
async fn apply(shop: &Shop, function: &Value) -> ReleasePlan {
    let request = deploy(json!({"job": function}));
    let (plan, deploy) = shop.begin(request).await.unwrap();
    if let Some(deploy) = deploy {
        deploy.run(&shop.runs).await.unwrap();
    }
    plan
}

/// The job's attempts, timeout, `logOutput` and overlap, as they are stored.
async fn settings(shop: &Shop) -> Value {
    let catalog = &shop.node.catalog;
    let function = json!(catalog.read::<Function>("default", "job").await.unwrap());
    let schedule = catalog.read::<ScheduleRecord>("default", "hourly").await;
    json!([
        function["delivery"]["attempts"],
        function["limits"]["timeoutMs"],
        function["logOutput"],
        json!(schedule.unwrap())["overlap"]
    ])
}

#[tokio::test(start_paused = true)]
async fn new_scheduled_command_keeps_the_defaults_of_cron() {
    let shop = Shop::start();
    let of_cron = json!([1, 3_600_000, true, "skip"]);
    let plan = apply(&shop, &job("one")).await;
    assert!(plan.notes[0].contains("limits.timeoutMs = 3600000"));
    assert_eq!(settings(&shop).await, of_cron);
    assert_eq!(apply(&shop, &job("one")).await, ReleasePlan::default());

    apply(&shop, &job("two")).await;
    shop.apply(request(ReleaseSource::Rollback(None))).await;
    let mut subscribed = job("three");
    subscribed["subscriptions"] = json!([{"event": "order.paid"}]);
    let plan = apply(&shop, &subscribed).await;
    assert!(plan.warnings[0].contains("keeps the defaults of cron"));
    assert_eq!(settings(&shop).await, of_cron);

    subscribed["function"]["delivery"] = json!({"attempts": 5});
    subscribed["function"]["limits"] = json!({"timeoutMs": 9});
    subscribed["function"]["logOutput"] = json!(false);
    subscribed["schedules"][0]["overlap"] = json!("allow");
    assert!(apply(&shop, &subscribed).await.warnings.is_empty());
    assert_eq!(settings(&shop).await, json!([5, 9, false, "allow"]));
}

#[tokio::test(start_paused = true)]
async fn defaults_of_cron_do_not_depend_on_the_previous_deploy() {
    let mut unscheduled = job("one");
    unscheduled["schedules"] = json!([]);
    let mut server = job("one");
    server["function"] = record("one");
    for first in [unscheduled, server] {
        let shop = Shop::start();
        assert!(apply(&shop, &first).await.notes.is_empty());
        let plan = apply(&shop, &job("two")).await;
        assert!(plan.notes[0].contains("the defaults of cron"));
        assert_eq!(settings(&shop).await, json!([1, 3_600_000, true, "skip"]));
        apply(&shop, &first).await;
        assert_eq!(settings(&shop).await, json!([null, null, null, null]));
    }
}

#[tokio::test(start_paused = true)]
async fn function_that_gets_its_domain_later_has_the_defaults_of_a_server() {
    let private = json!({"function": {"type": "container", "provider": {"image": "web:1"}}});
    let mut public = private.clone();
    public["domains"] = json!(["shop.localhost"]);
    let mut records = Vec::new();
    for deploys in [vec![&public], vec![&private, &public]] {
        let shop = Shop::with_images(Arc::default());
        for function in deploys {
            apply(&shop, function).await;
        }
        let record = shop.node.catalog.read::<Function>("default", "job").await;
        records.push(record.unwrap().unwrap());
    }
    assert_eq!(records[1].limits().memory_mb, 512);
    assert_eq!(records[0], records[1]);
}

#[tokio::test(start_paused = true)]
async fn newer_default_capabilities_wait_until_all_nodes_are_upgraded() {
    let mut shop = Shop::with_images(Arc::default());
    let (version, watched) = tokio::sync::watch::channel(None);
    let catalog = shop.node.catalog.clone();
    shop.releases = Releases::new(catalog.with_cluster_version(Some(watched)));
    let function = json!({"type": "container", "provider": {"image": "web:1"}});
    let server = json!({"function": function, "domains": ["shop.localhost"]});
    for (current, expected) in [(ClusterVersion::V0_2, 6), (ClusterVersion::V0_3, 9)] {
        version.send_replace(Some(current));
        apply(&shop, &server).await;
        let record = shop.node.catalog.read::<Function>("default", "job").await;
        let capabilities = record.unwrap().unwrap().sandbox().capabilities;
        assert_eq!(capabilities.len(), expected, "{capabilities:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_new_server_without_a_minimum_gets_the_note_about_scaling() {
    for (scaling, expected) in [
        (json!({}), 1),
        (json!({"min": 0}), 0),
        (json!({"min": 1}), 0),
    ] {
        let shop = Shop::start();
        let mut web = json!({"function": record("one"), "domains": ["shop.localhost"]});
        web["function"]["scaling"] = scaling;
        let notes = apply(&shop, &web).await.notes.concat();
        assert_eq!(notes.matches("scaling.min").count(), expected, "{notes}");
        assert!(apply(&shop, &web).await.notes.is_empty());
    }
}
