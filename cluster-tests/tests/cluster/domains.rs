//! Domains on a real node: who may take a host, and what its clients reach.

use cluster_tests::account::Person;
use cluster_tests::{Answer, Record, Sandbox, api};
use reqwest::Method;
use serde_json::json;

const DOMAINS: &str = "/v1/spaces/team/domains";

#[tokio::test(flavor = "multi_thread")]
async fn member_serves_an_allowed_host_that_no_other_space_can_take() {
    let builder = Sandbox::builder().nodes(1).embedded().auth_required();
    let sandbox = builder.start().await;
    let node = sandbox.node(0);
    let record = sandbox.record(&Record::process("web", "hello").event_format("raw"));
    for space in ["team", "default"] {
        let path = format!("/v1/spaces/{space}/functions");
        let created = node.config(Method::POST, &path, Some(&record)).await;
        assert_eq!(created.status, 201, "{created:?}");
    }
    let member = Person::sign_up(&sandbox).await;
    let key = member.api_key(&["write"]).await;
    let domain = json!({"name": "shop.example.com", "functionId": "web"});
    let add = || {
        let request = sandbox.client().post(node.config_url(DOMAINS));
        send(request.bearer_auth(&key).json(&domain))
    };
    let refused = add().await;
    assert_eq!(refused.status, 403, "{refused:?}");
    assert!(refused.body.contains("hearth space set"), "{refused:?}");
    let allowed = json!({"domains": ["*.example.com"]});
    let changed = node.config(Method::PATCH, "/v1/spaces/team", Some(&allowed));
    assert_eq!(changed.await.json()["domains"], allowed["domains"]);
    let added = add().await;
    assert_eq!(added.status, 201, "{added:?}");

    let path = json!({"name": "shop.example.com/api", "functionId": "web"});
    let taken = node.config(Method::POST, "/v1/spaces/default/domains", Some(&path));
    assert_eq!(taken.await.status, 409);

    let visit = |host: &str| {
        let request = sandbox.client().post(node.events_url("/any/path"));
        let request = request.header("host", host).header("space", "team");
        send(request.header("event", "a.b").json(&json!({"name": "Ada"})))
    };
    let served = visit("shop.example.com").await;
    assert_eq!(served.status, 200, "{served:?}");
    assert_eq!(served.json()["hello"], "Ada");
    assert_eq!(visit("other.example.com").await.status, 401);
}

async fn send(request: reqwest::RequestBuilder) -> Answer {
    api::send(request).await.expect("the node answers")
}
