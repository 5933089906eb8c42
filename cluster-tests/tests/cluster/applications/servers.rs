//! A function with a domain is a server: its timeouts, headers, health and affinity.

use std::collections::BTreeMap;

use cluster_tests::{Node, eventually, until};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;

use super::{HOST, Site, WAIT_MAX, request, visit};

/// The page of a server with a short timeout, which a busy machine can miss. Any other failure ends the test.
async fn page_in_time(site: &Site) -> serde_json::Value {
    eventually("a visit ends in time", WAIT_MAX, || async {
        let answer = visit(&site.node, "/").await;
        assert!(answer.is_ok() || answer.status == 504, "{answer:?}");
        let page = answer.is_ok().then(|| answer.json());
        page.ok_or(answer.body)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn timeout_of_a_visitor_leaves_the_instance_and_other_requests_alone() {
    let site = Site::start(1).await;
    let mut web = site.server("one");
    web["function"]["limits"]["timeoutMs"] = json!(2000);
    // The check of the release would have that timeout too.
    web["check"] = json!(null);
    web["function"]["scaling"] = json!({"min": 1, "max": 1});
    site.deploy(json!({"web": web})).await;
    site.wait_served("one").await;
    let before = page_in_time(&site).await;

    let other = async {
        site.wait_notes("waiting", 1).await;
        page_in_time(&site).await
    };
    let (slow, meanwhile) = tokio::join!(Box::pin(visit(&site.node, "/wait")), Box::pin(other));
    assert_eq!(slow.status, 504, "{slow:?}");
    assert_eq!(meanwhile, before);
    assert_eq!(page_in_time(&site).await, before, "it is the same process");
}

#[tokio::test(flavor = "multi_thread")]
async fn domain_passes_headers_unchanged_and_refuses_grpc() {
    let site = Site::start(1).await;
    site.deploy(json!({"web": site.server("one")})).await;
    site.wait_served("one").await;

    for path in ["/", "/upload"] {
        let response = request(&site.node, Method::GET, path).send().await.unwrap();
        let fields = response.headers();
        assert_eq!(response.status(), 200, "{path}");
        for name in ["x-hearth-node", "x-hearth-route", "x-hearth-start"] {
            assert!(!fields.contains_key(name), "{path}: {fields:?}");
        }
        let values = |name: &str| -> Vec<&str> {
            let all = fields.get_all(name).iter();
            all.map(|value| value.to_str().unwrap()).collect()
        };
        let expected = if path == "/" {
            (vec!["application/json"], vec![])
        } else {
            (vec![], vec!["db;dur=1"])
        };
        assert_eq!((values("content-type"), values("server-timing")), expected);
    }

    for (media_type, expected) in [
        ("application/grpc", Some("12")),
        ("application/grpc+proto", Some("12")),
        ("application/grpc-web", None),
    ] {
        let call = request(&site.node, Method::POST, "/shop.Orders/List");
        let response = call
            .header("content-type", media_type)
            .send()
            .await
            .unwrap();
        let status = response.headers().get("grpc-status");
        assert_eq!(response.status(), 200, "{media_type}");
        assert_eq!(
            status.map(|value| value.to_str().unwrap()),
            expected,
            "{media_type}"
        );
    }

    let path = format!("/v1/spaces/default/domains/{HOST}");
    let domain = json!({"functionId": "web", "alias": "live", "debugHeaders": true});
    let changed = site.node.config(Method::PUT, &path, Some(&domain)).await;
    assert_eq!(changed.status, 200, "{changed:?}");
    let answer = visit(&site.node, "/").await;
    assert_eq!(answer.node.as_deref(), Some("n1"), "{answer:?}");
    assert!(answer.timing.is_some(), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn visitor_waits_until_a_new_instance_has_passed_its_health_check() {
    let site = Site::start(1).await;
    let mut web = site.server("one");
    web["function"]["health"] = json!("/healthz");
    // Without the check of the release, the visitor causes the first start.
    web["check"] = json!(null);
    site.create("sick");
    site.deploy(json!({"web": web})).await;

    let mut page = Box::pin(site.page("/"));
    tokio::select! {
        page = &mut page => panic!("an instance that never passed has served {page}"),
        () = site.wait_notes("refused", 4) => {}
    }
    site.remove("sick");
    assert_eq!(page.await["release"], "one");
}

#[tokio::test(flavor = "multi_thread")]
async fn light_unhealthy_instance_serves_only_until_another_one_passes() {
    let site = Site::start(1).await;
    let mut web = site.server("one");
    web["function"]["health"] = json!("/healthz");
    web["function"]["scaling"] = json!({"min": 1, "max": 1});
    site.deploy(json!({"web": web})).await;
    site.wait_served("one").await;
    let first = site.page("/").await;
    let pid = first["pid"].to_string();

    // The database is away: the replacement fails too.
    site.create("sick");
    until("a replacement is checked", WAIT_MAX, || async {
        assert_eq!(site.page("/").await, first);
        site.notes("refused").iter().any(|other| *other != pid)
    })
    .await;
    assert_eq!(site.page("/").await, first);

    site.create(&format!("sick-{pid}"));
    site.remove("sick");
    until("the replacement serves", WAIT_MAX, || async {
        site.page("/").await != first
    })
    .await;
    for _ in 0..10 {
        assert_ne!(site.page("/").await, first);
    }
}

/// Returns the process that has served a visit, and the cookie that the node has set.
async fn visit_with(node: &Node, path: &str, cookie: &str) -> (u64, Option<String>) {
    let request = request(node, Method::GET, path).header("cookie", cookie);
    let response = request.send().await.expect("the node answers");
    assert_eq!(response.status(), 200, "{response:?}");
    let set = response.headers().get("set-cookie");
    let set = set.and_then(|line| Some(line.to_str().ok()?.split(';').next()?.to_owned()));
    let page: serde_json::Value = response.json().await.expect("the page is JSON");
    (page["pid"].as_u64().expect("it names its process"), set)
}

#[tokio::test(flavor = "multi_thread")]
async fn cookie_keeps_a_visitor_with_its_instance_through_any_node() {
    let site = Site::start(2).await;
    let mut web = site.server("one");
    web["function"]["affinity"] = json!("cookie");
    web["function"]["scaling"] = json!({"min": 2, "max": 2});
    site.deploy(json!({"web": web})).await;
    site.wait_served("one").await;

    let nodes = site.sandbox.nodes();
    let cookies = eventually("new visitors get both instances", WAIT_MAX, || async {
        let mut cookies = BTreeMap::new();
        // More than one instance takes, since both may be on the same node.
        let burst = nodes.iter().cycle().take(10);
        let visits = burst.map(|node| visit_with(node, "/slow", "theme=dark"));
        for (pid, cookie) in join_all(visits).await {
            cookies.insert(pid, cookie.expect("a new visitor gets a cookie"));
        }
        (cookies.len() == 2)
            .then_some(cookies)
            .ok_or("one instance")
    })
    .await;
    for (pid, cookie) in &cookies {
        let sent = format!("theme=dark; {cookie}");
        for node in nodes.iter().cycle().take(10) {
            assert_eq!(
                visit_with(node, "/", &sent).await,
                (*pid, None),
                "{}",
                node.name()
            );
        }
    }

    let cookie = cookies.values().next().unwrap();
    let (name, _) = cookie.split_once('=').unwrap();
    for value in ["1.2", "nonsense"] {
        let (_, set) = visit_with(&site.node, "/", &format!("{name}={value}")).await;
        assert!(set.is_some(), "{value} names no instance, and is replaced");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn light_unhealthy_instance_is_replaced_although_visitors_keep_it_full() {
    let site = Site::start(1).await;
    let mut web = site.server("one");
    web["function"]["health"] = json!("/healthz");
    web["function"]["limits"]["concurrency"] = json!(1);
    web["function"]["limits"]["timeoutMs"] = json!(1000);
    // The check of the release would have that timeout too.
    web["check"] = json!(null);
    web["function"]["scaling"] = json!({"min": 1, "max": 1});
    site.deploy(json!({"web": web})).await;
    site.wait_served("one").await;
    let first = page_in_time(&site).await["pid"].to_string();

    let visitor = || async {
        while site.notes("waiting").iter().all(|pid| *pid == first) {
            visit(&site.node, "/hang").await;
        }
    };
    let visitors = async { tokio::join!(Box::pin(visitor()), Box::pin(visitor())) };
    let replaced = tokio::time::timeout(WAIT_MAX, visitors).await;
    assert!(replaced.is_ok(), "only process {first} got visitors");
}
