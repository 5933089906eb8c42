//! The three contracts, and starts that fail.

use cluster_tests::Record;
use serde_json::json;

use super::support::{Host, assert_fails_with};

pub(crate) async fn all_contracts_answer(host: &Host) {
    let image = host.image(&[]).await;
    // More than a pipe holds.
    let name = "a".repeat(200_000);
    for record in [
        Record::container("http", "hello"),
        Record::container("http-closed", "hello").no_network(),
        Record::container("lambda", "lambda").lambda(),
        Record::container("lambda-closed", "lambda")
            .lambda()
            .no_network(),
        Record::shell("stdio", &image, "cat /dev/stdin"),
    ] {
        host.sandbox.register(&record).await;
        for _ in 0..2 {
            let answer = host.node.invoke(record.id(), json!({"name": name})).await;
            assert!(answer.is_ok(), "{}: {answer:?}", record.id());
            assert!(answer.body.contains(&name), "{}", record.id());
        }
    }
    host.sandbox
        .register(&Record::shell("fails", &image, "echo why >&2; exit 3"))
        .await;
    assert_fails_with(
        &host.node.invoke("fails", json!(name)).await,
        "exit code 3: why",
    );
    host.sandbox
        .register(&Record::shell("hangs", &image, "sleep 60").timeout_ms(200))
        .await;
    assert_fails_with(
        &host.node.invoke("hangs", json!({})).await,
        "limits.timeoutMs",
    );
}

pub(crate) async fn failed_starts_name_their_cause(host: &Host) {
    let image = host.image(&[]).await;
    let ghost = host.image(&["USER ghost"]).await;
    for (id, provider, cause) in [
        ("empty", json!({"image": image}), "o command"),
        (
            "missing",
            json!({"image": image, "command": ["/no/such"]}),
            "/no/such",
        ),
        (
            "user",
            json!({"image": ghost, "command": ["true"]}),
            "ghost",
        ),
        (
            "exits",
            json!({"image": image, "command": ["sh", "-c", "echo bad; exit 7"]}),
            "exit code 7; the end of its output: bad",
        ),
    ] {
        assert_fails_with(&host.call(id, json!({"provider": provider})).await, cause);
    }
    let record = json!({"provider": {"image": image, "command": ["true"]}, "sandbox": {"capabilities": ["FLY"]}});
    assert_fails_with(&host.call("capability", record).await, "FLY");

    let provider = |script: &str| json!({"image": image, "command": ["sh", "-c", script]});
    let forks = provider("for N in $(seq 20); do sleep 60 & done");
    let record = json!({"provider": forks, "limits": {"threads": 10}});
    assert_fails_with(&host.call("threads", record).await, "limits.threads");

    let elsewhere = provider("exec httpd -f -p 127.0.0.1:9000");
    let record = json!({"provider": elsewhere, "limits": {"startTimeoutSeconds": 6}});
    let failed = host.call("port", record).await;
    assert_fails_with(&failed, "the program listens on 127.0.0.1:9000");
    assert_fails_with(&failed, "the start timeout is 6s");
}

pub(crate) async fn commands_get_input_and_a_terminal(host: &Host) {
    let image = host
        .image(&["USER app", r#"ENTRYPOINT ["httpd", "-f"]"#])
        .await;
    host.register(
        "web",
        json!({
            "provider": {"image": image, "port": 80, "env": {"RELEASE": "one"}},
            "scaling": {"min": 1, "freeze": true},
        }),
    )
    .await;
    cluster_tests::commands::check(&host.node, "run", "web").await;
    host.wait_for("web", "scaling", r#""state":"frozen""#).await;
    cluster_tests::commands::check(&host.node, "exec", "web").await;
}
