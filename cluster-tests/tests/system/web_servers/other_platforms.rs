//! Each shape of program in docs/compatibility/openfaas-knative.md, at its plain URL, with auth and through both nodes.

use cluster_tests::api::send;
use cluster_tests::{Record, Sandbox, program};
use reqwest::Method;
use serde_json::json;
use sha2::{Digest, Sha256};

fn stand_in(name: &str) -> Record {
    let script = program::path("other_platforms.py").display().to_string();
    Record::command(name, ["python3", &script, name]).concurrency(100)
}

#[tokio::test(flavor = "multi_thread")]
async fn openfaas_and_knative_programs_respond_at_their_plain_urls() {
    let sandbox = Sandbox::builder().auth_required().nodes(2).start().await;
    let watchdog = stand_in("watchdog").limit("startTimeoutSeconds", json!(60));
    let mut watchdog = sandbox.record(&watchdog);
    watchdog["health"] = json!("/_/ready");
    let node = sandbox.node(0);
    let registered = node
        .config(
            Method::POST,
            "/v1/spaces/default/functions",
            Some(&watchdog),
        )
        .await;
    assert_eq!(registered.status, 201, "{registered:?}");
    sandbox
        .register(&stand_in("knative").event_format("cloudevents-binary"))
        .await;
    sandbox
        .register(&Record::command("classic", ["wc", "-w"]).stdio())
        .await;
    sandbox
        .register(&Record::process("lambda", "lambda").lambda())
        .await;

    let file = vec![7; 20_000_000];
    let digest = String::from_iter(
        Sha256::digest(&file)
            .iter()
            .map(|byte| format!("{byte:02x}")),
    );
    for node in sandbox.nodes() {
        let post = |path: &str| {
            node.request(
                Method::POST,
                &node.functions_url(&format!("/function/{path}")),
            )
        };
        for (request, status, expected) in [
            (
                post("watchdog/files?a=b").body(file.clone()),
                200,
                format!("POST /files?a=b None {digest}"),
            ),
            (
                post("watchdog/missing"),
                404,
                "POST /missing None".to_owned(),
            ),
            (
                post("knative").header("ce-type", "order.paid"),
                200,
                "POST / order.paid".to_owned(),
            ),
            (post("classic").body("to be or not"), 200, "4\n".to_owned()),
            (
                post("lambda").body(r#"{"a":1}"#),
                200,
                r#""a":1"#.to_owned(),
            ),
        ] {
            let answer = send(request).await.expect("the node responds");
            assert!(
                answer.status == status && answer.body.contains(&expected),
                "{expected}: {answer:?}"
            );
        }
    }
}
