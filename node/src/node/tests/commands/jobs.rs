//! Which version a job runs, and what the CLI shows about jobs and events that fail.

use std::time::Duration;

use config::settings::QueueBackend;
use serde_json::Value;

use super::*;

impl Fixture {
    /// The memory queue does not retry.
    async fn start_with_retries() -> Self {
        Self::start_with(|settings| settings.queue.backend = Some(QueueBackend::Embedded)).await
    }

    /// Registers a function that fails, and is retried only after an hour.
    async fn register_failing(&self, id: &str, group_limit: Option<u32>) {
        let function = json!({
            "functionId": id, "type": "container", "provider": {"image": "app", "env": {"BUILD": BROKEN_BUILD}},
            "delivery": {"attempts": 5, "concurrentPerGroup": group_limit, "backoff": {"initialSeconds": 3600, "maxSeconds": 3600}},
        });
        self.post("functions", function).await;
    }

    async fn post(&self, path: &str, body: Value) {
        let client = self.cluster.client(0);
        client
            .admin(Method::POST, &format!("spaces/default/{path}"), Some(body))
            .await
            .unwrap();
    }

    /// Repeats a command until its output contains a text, and returns that output.
    async fn output_with(&self, line: &str, text: &str) -> String {
        let deadline = tokio::time::Instant::now() + Duration::from_mins(1);
        loop {
            let CommandOutput { out, err, .. } = self.run(&self.direct, line).await;
            if out.contains(text) {
                return out;
            }
            assert!(tokio::time::Instant::now() < deadline, "{line}: {out}{err}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test]
async fn job_in_backoff_shows_its_error_and_input_by_key_and_short_id() {
    let node = Fixture::start_with_retries().await;
    node.register_failing("receipt", None).await;
    node.succeed("invoke receipt --async --idempotency-key other --payload 1")
        .await;
    let submit = "invoke receipt --async --idempotency-key order-7 --payload 7007";
    let id = node.run(&node.direct, submit).await.out[..36].to_owned();

    let shown = node
        .output_with("execution show receipt/order-7", "next attempt: ")
        .await;
    for expected in [
        &*id,
        "status: queued",
        "attempts: 1",
        "input: 7007",
        "last error: ",
        "the program crashed",
    ] {
        assert!(shown.contains(expected), "{expected}: {shown}");
    }
    let by_short_id = format!("execution show {}", &id[28..]);
    assert_eq!(node.run(&node.direct, &by_short_id).await.out, shown);
    let listed = node
        .run(&node.direct, "execution list --search order-7")
        .await
        .out;
    assert_eq!(listed.lines().count(), 2, "{listed}");
    assert!(
        listed.contains(&id) && listed.contains("interrupted"),
        "{listed}"
    );
    for missing in [
        "receipt/order-8",
        "receipt/order-7 --space other",
        "00000000",
    ] {
        let output = node
            .run(&node.direct, &format!("execution cancel {missing}"))
            .await;
        assert_eq!(output.code, 1, "{missing}: {}", output.err);
    }

    node.succeed("execution retry receipt/order-7").await;
    node.output_with(&by_short_id, "attempts: 2").await;

    node.succeed("execution cancel receipt/order-7").await;
    let shown = node.output_with(&by_short_id, "status: cancelled").await;
    assert!(!shown.contains("input:"), "{shown}");
}

#[tokio::test]
async fn event_in_backoff_shows_its_error_and_data() {
    let node = Fixture::start_with_retries().await;
    node.register_failing("ledger", Some(1)).await;
    node.post(
        "subscriptions",
        json!({"event": "paid", "functionId": "ledger"}),
    )
    .await;
    let event = json!({
        "specversion": "1.0", "id": "e-1", "type": "paid", "source": "/shop", "partitionkey": "ada", "data": {"cents": 29},
    });
    let url = format!("http://{}/", node.cluster.client(0).addresses.events);
    let request = reqwest::Client::builder()
        .no_proxy()
        .build()
        .unwrap()
        .post(url);
    let request = request
        .header("content-type", "application/cloudevents+json")
        .body(event.to_string());
    assert_eq!(request.send().await.unwrap().status(), 202);

    let listed = node
        .output_with("execution list --events", "interrupted")
        .await;
    let id = listed
        .split_whitespace()
        .find(|word| word.starts_with("ledger:"))
        .unwrap();
    for line in [
        format!("execution show {id}"),
        "execution show --event e-1".to_owned(),
    ] {
        let shown = node.run(&node.direct, &line).await.out;
        for expected in [
            "next attempt: ",
            r#"input: {"cents":29}"#,
            "the program crashed",
        ] {
            assert!(shown.contains(expected), "{line}: {shown}");
        }
    }
}

#[tokio::test]
async fn job_runs_the_live_release_unless_it_names_latest() {
    let node = Fixture::start_with_retries().await;
    node.succeed(&node.up("app = 'shop'\n[functions.receipt]\n", ""))
        .await;
    let client = node.cluster.client(0);
    let path = "spaces/default/functions/receipt";
    let mut edited = client.admin(Method::GET, path, None).await.unwrap();
    edited["provider"]["env"] = json!({"BUILD": BROKEN_BUILD});
    client.admin(Method::PUT, path, Some(edited)).await.unwrap();

    node.succeed("invoke receipt:$LATEST --async --idempotency-key edited")
        .await;
    node.output_with("execution show receipt/edited", "the program crashed")
        .await;
    node.succeed("invoke receipt --async --idempotency-key live")
        .await;
    node.output_with("execution show receipt/live", "status: succeeded")
        .await;

    let calls = node
        .output_with("calls receipt --version 1", "execution")
        .await;
    assert!(!calls.contains("crashed"), "{calls}");
}

#[tokio::test]
async fn waiting_jobs_outlast_a_rename_and_make_a_deletion_ask() {
    let node = Fixture::start_with_retries().await;
    let up = |id: &str| {
        node.up(
            &format!("app = 'shop'\n[functions.{id}]\ndelivery.concurrentPerGroup = 1"),
            "",
        )
    };
    node.succeed(&up("remind")).await;
    node.succeed("function pause remind").await;
    for flags in [
        "--idempotency-key queued",
        "--idempotency-key first --group ada",
        "--idempotency-key second --group ada",
        "--delay 1d",
    ] {
        node.succeed(&format!("invoke remind --async {flags}"))
            .await;
    }
    node.succeed(&up("send-reminder")).await;
    for line in ["delete remind", "app delete shop"] {
        node.fail(line, "add --yes").await;
    }

    node.succeed("function resume remind").await;
    for key in ["queued", "first", "second"] {
        node.output_with(&format!("execution show remind/{key}"), "succeeded")
            .await;
    }
    node.fail("delete remind", "add --yes").await;
    node.succeed("delete remind --yes").await;
    node.succeed("app delete shop").await;
}
