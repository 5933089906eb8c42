//! Where a call of a container runs, and how many containers it starts.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_tests::api::function_path;
use cluster_tests::{Node, Record, Sandbox, until};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn call_is_forwarded_to_warm_container() {
    let sandbox = Sandbox::containers(3).await;
    let (first, home) = sandbox
        .register_warm(&Record::container("hello", "hello"), json!({}))
        .await;

    for node in sandbox.nodes() {
        let answer = node.invoke("hello", json!({ "name": "Ada" })).await;
        assert_eq!(answer.instance(), first.instance());
        assert_eq!(answer.node.as_deref(), Some(home.name()), "{answer:?}");
        assert_eq!(answer.start.as_deref(), Some("warm"), "{answer:?}");
    }
    assert_eq!(sandbox.containers_now().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn timing_fifty_first_calls_start_one_container() {
    let sandbox = Sandbox::containers(3).await;
    sandbox
        .register(&Record::container("sleep", "sleep").concurrency(50))
        .await;
    let node = sandbox.node(0);
    // The home is one of the nodes that have the image, so it can change whenever the node learns of another one.
    until(
        "n1 knows that all nodes have the image",
        Duration::from_secs(10),
        || async {
            let route = node.route("sleep").await.expect("n1 says where it runs");
            let sites = route.inputs.values().filter_map(|input| input.get("site"));
            sites.filter(|site| site["hasImage"] == true).count() == 3
        },
    )
    .await;

    let answers = join_all((0..50).map(|_| node.invoke("sleep", json!({ "ms": 200 })))).await;

    let instances: BTreeSet<_> = answers.iter().map(|answer| answer.instance()).collect();
    assert_eq!(instances.len(), 1, "{instances:?}");
    assert_eq!(sandbox.containers_now().await.len(), 1);
    assert!(
        answers
            .iter()
            .any(|answer| answer.start.as_deref() == Some("cold"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stdio_function_runs_in_container() {
    let sandbox = Sandbox::containers(1).await;
    sandbox
        .register(&Record::container("count", "wordcount").stdio())
        .await;

    let answer = sandbox.node(0).invoke("count", json!("one two two")).await;

    assert!(
        answer
            .result()
            .as_str()
            .is_some_and(|text| text.contains(r#""words":3"#)),
        "{answer:?}"
    );
    until("its container is gone", Duration::from_secs(5), || async {
        sandbox.containers_now().await.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_containers_are_thawed_by_calls_through_any_node() {
    let sandbox = Sandbox::builder()
        .nodes(2)
        .containers()
        .env("HEARTH_EXECUTOR__FREEZE_AFTER", "100ms")
        .env("HEARTH_EXECUTOR__SWEEP_INTERVAL", "50ms")
        .start()
        .await;
    let http = Record::container("hello", "hello");
    let lambda = Record::container("lambda", "lambda").lambda();
    for (record, is_default) in [(http, false), (lambda, true)] {
        let id = record.id();
        let (_, home) = sandbox.register_warm(&record, json!({})).await;
        let other = sandbox.others(home.name()).remove(0);
        assert_eq!(scaling(&other, id).await["freeze"], is_default);
        let mut changed = sandbox.record(&record);
        changed["scaling"]["freeze"] = json!(true);
        home.update(&changed).await;
        // An update without the field keeps it.
        home.update(&sandbox.record(&record)).await;

        let at_home = async || {
            let report = scaling(&other, id).await;
            let mut nodes = report["nodes"].as_array().unwrap().iter();
            nodes
                .find(|node| node["node"] == home.name())
                .unwrap()
                .clone()
        };
        for node in [&other, &home] {
            until(
                "the peer sees it frozen",
                Duration::from_secs(20),
                || async {
                    let nodes = other.cluster().await.unwrap().nodes;
                    let mut hints = nodes.iter().flat_map(|node| &node.hints);
                    hints.any(|hint| {
                        hint.function == Some(format!("default/{id}")) && hint.frozen == 1
                    }) && at_home().await["instances"][0]["state"] == "frozen"
                },
            )
            .await;
            let answer = node.invoke(id, json!({})).await;
            assert!(answer.is_ok(), "{answer:?}");
            assert_eq!(answer.start.as_deref(), Some("warm"), "{answer:?}");
        }
        let report = at_home().await;
        let decisions = report["decisions"].as_array().unwrap().iter();
        let actions: Vec<_> = decisions.map(|decision| &decision["action"]).collect();
        assert_eq!(actions[..5], ["start", "freeze", "thaw", "freeze", "thaw"]);
        assert_eq!(report["expected"][0]["instances"], 1, "{report}");
        assert!(home.metric("hearth_freezer_operations_total", "thaw").await >= 2.0);
    }
    let path = format!("{}/scaling", function_path("unknown"));
    let answer = sandbox.node(0).config(Method::GET, &path, None).await;
    assert_eq!(answer.status, 404, "{answer:?}");
}

async fn scaling(node: &Node, id: &str) -> Value {
    let path = format!("{}/scaling", function_path(id));
    node.config(Method::GET, &path, None).await.json()
}
