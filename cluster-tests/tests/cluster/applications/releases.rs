//! A release is whole: the one before it ends, calls stay in it, and nothing blocks the next one.

use cluster_tests::api::function_path;
use cluster_tests::full_length;
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Map, Value, json};

use super::{APPLICATION, PROGRAM, Site, release_path};

#[tokio::test(flavor = "multi_thread")]
async fn old_release_stops_when_its_last_request_has_ended() {
    let site = Site::start(1).await;
    let functions = |release: &str| {
        let mut web = site.server(release);
        web["function"]["scaling"] = json!({"min": 1, "idleSeconds": 3600});
        json!({"web": web})
    };
    site.deploy(functions("one")).await;
    site.wait_served("one").await;

    let switch = async {
        site.wait_notes("waiting", 1).await;
        site.deploy(functions("two")).await;
        site.wait_served("two").await;
        site.create("go");
    };
    let (page, ()) = tokio::join!(Box::pin(site.page("/wait")), Box::pin(switch));
    assert_eq!(page["release"], "one");
    site.wait_processes("web", "one", 0).await;
    site.wait_processes("web", "two", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scaling_max_holds_across_releases() {
    let site = Site::start(1).await;
    let mut names = Vec::new();
    for release in ["one", "two"] {
        let api = site.spec(&site.record("api", release).max(1));
        let deployed = site.deploy(json!({"api": api})).await;
        names.push((format!("api:{}", deployed["functions"]["api"]), release));
    }
    names.push(("api".to_owned(), "two"));

    let node = &site.node;
    let calls = names.iter().map(|(name, release)| async move {
        let result = node.invoke(name, json!({"exclusive": true})).await.result();
        assert_eq!(result["release"], *release, "{name}");
        assert_eq!(result["alone"], true, "{name}");
    });
    join_all(calls).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn call_without_a_qualifier_stays_in_the_release_of_its_caller() {
    let site = Site::start(1).await;
    let functions = |release: &str| {
        let mut web = site.server(release);
        // It passes only if the check reaches the `api` of its own release, which is not in service yet.
        web["check"] = json!({"health": "/same-release"});
        json!({"web": web, "api": site.spec(&site.record("api", release))})
    };
    site.deploy(functions("one")).await;
    site.wait_served("one").await;

    let switch = async {
        site.wait_notes("waiting", 1).await;
        site.deploy(functions("two")).await;
        site.wait_served("two").await;
        site.create("go");
    };
    let (old, ()) = tokio::join!(Box::pin(site.page("/wait-and-call")), Box::pin(switch));
    assert_eq!(old["release"], "one", "{old}");
    assert_eq!(old["api"], "one", "{old}");
    assert_eq!(site.page("/wait-and-call").await["api"], "two");
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_cancels_a_release_and_lets_its_command_finish() {
    let site = Site::start(1).await;
    for release in ["one", "two"] {
        site.deploy(json!({"web": site.server(release)})).await;
    }
    let mut web = site.server("three");
    web["release"] = json!([PROGRAM, "migrate"]);
    let third = site.begin(json!({"web": web})).await;
    site.wait_notes("migrating", 1).await;

    let path = format!("{APPLICATION}/rollback");
    let first = json!({"release": 1});
    let begun = site.node.config(Method::POST, &path, Some(&first)).await;
    let rollback = site.wait_ended(&release_path(&begun)).await;
    assert_eq!(rollback["status"], "live", "{rollback}");
    assert_eq!(rollback["restores"], 1, "{rollback}");
    site.wait_served("one").await;

    site.create("go");
    site.wait_notes("migrated", 1).await;
    let cancelled = site.wait_ended(&third).await;
    assert_eq!(cancelled["status"], "failed", "{cancelled}");
    let error = cancelled["error"].as_str().unwrap();
    assert!(error.starts_with("cancelled by a rollback"), "{error}");
    assert_eq!(site.page("/").await["release"], "one");
}

/// Functions that each have a domain which names the release.
fn many_functions(len: usize, release: &str) -> Value {
    let provider = json!({"command": [PROGRAM], "env": {"RELEASE": release}});
    let function = json!({"type": "process", "provider": provider});
    let all = (0..len).map(|number| {
        let domain = format!("f{number}.{release}.example.com");
        let spec = json!({"function": function, "domains": [domain]});
        (format!("f{number}"), spec)
    });
    all.collect::<Map<_, _>>().into()
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_large_application_deploys_and_rolls_back_on_a_default_etcd() {
    let site = Site::start(2).await;
    // The short form also exceeds etcd's limit of 128 operations.
    let len = if full_length() { 100 } else { 24 };
    for (release, changes) in [("one", 2 * len), ("two", 3 * len)] {
        let deployed = site.deploy(many_functions(len, release)).await;
        assert_eq!(deployed["changes"].as_array().unwrap().len(), changes);
    }
    let stored = site.sandbox.stored("f23").await;
    assert_eq!(stored["provider"]["env"]["RELEASE"], "two", "{stored}");

    let path = format!("{APPLICATION}/rollback");
    let first = json!({"release": 1});
    let begun = site.node.config(Method::POST, &path, Some(&first)).await;
    let rollback = site.wait_ended(&release_path(&begun)).await;
    assert_eq!(rollback["status"], "live", "{rollback}");
    let stored = site.sandbox.stored("f23").await;
    assert_eq!(stored["provider"]["env"]["RELEASE"], "one", "{stored}");
    let domains = site
        .node
        .config(Method::GET, "/v1/spaces/default/domains", None)
        .await;
    assert!(
        domains.body.contains("f23.one.") && !domains.body.contains(".two."),
        "{domains:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn change_by_hand_warns_that_it_does_not_reach_the_site() {
    let site = Site::start(1).await;
    site.deploy(json!({"web": site.server("one")})).await;
    site.sandbox.register(&site.record("other", "one")).await;
    for (id, is_of_application) in [("web", true), ("other", false)] {
        let record = site.sandbox.record(&site.record(id, "edited"));
        let url = site.node.config_url(&function_path(id));
        let request = site.node.request(Method::PUT, &url).json(&record);
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 200, "{response:?}");
        let warning = response.headers().get("x-hearth-warning");
        let points_to_up =
            warning.is_some_and(|value| value.to_str().unwrap().contains("`hearth up`"));
        assert_eq!(points_to_up, is_of_application, "{response:?}");
    }
    assert_eq!(site.page("/").await["release"], "one");
}
