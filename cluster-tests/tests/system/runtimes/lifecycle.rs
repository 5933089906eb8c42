//! Instances that are stopped, frozen and adopted.

use cluster_tests::record::image;
use cluster_tests::{Record, until};
use serde_json::json;

use super::support::{Host, WAIT_MAX, assert_fails_with};

pub(crate) async fn stop_signal_arrives_and_output_is_logged(host: &Host) {
    for (signal, instructions) in [("TERM", &[][..]), ("USR1", &["STOPSIGNAL SIGUSR1"])] {
        // It goes on after the signal, so it has to be killed.
        let script = format!(
            "trap 'echo got {signal} >&2' {signal}; echo begun; httpd -f -p 8080 & while :; do wait; done"
        );
        let provider = json!({
            "image": host.image(instructions).await,
            "command": ["sh", "-c", script],
            "env": {"MARK": host.sandbox.id()},
        });
        host.call(
            signal,
            json!({"provider": provider, "scaling": {"idleSeconds": 1}}),
        )
        .await;
    }
    assert!(marked_processes(host) > 0);
    for signal in ["TERM", "USR1"] {
        let logs = host
            .wait_for(signal, "logs", &format!("got {signal}"))
            .await;
        assert!(
            ["begun", "stdout", "stderr"]
                .iter()
                .all(|text| logs.contains(text)),
            "{logs}"
        );
    }
    wait_until_gone(host).await;
}

pub(crate) async fn restarted_node_adopts_instances(host: &Host) {
    let node = &host.node;
    for name in ["hello", "chain", "crash"] {
        host.sandbox.register(&Record::container(name, name)).await;
    }
    let chained = json!({"function_name": "hello", "payload": {}});
    let before = node.invoke("chain", chained.clone()).await;
    assert!(
        before.is_ok() && node.invoke("crash", json!({})).await.is_ok(),
        "{before:?}"
    );
    let ids = node.instance_ids().await.expect("the node answers");
    assert_eq!(ids.len(), 3);
    node.kill9();
    node.restart();
    node.wait_ready(WAIT_MAX).await;
    until("all are adopted", WAIT_MAX, || async {
        node.instance_ids()
            .await
            .is_ok_and(|now| ids.iter().all(|id| now.contains(id)))
    })
    .await;
    // The token of the first function is still valid, and the same instance of the second answers.
    assert_eq!(node.invoke("chain", chained).await.body, before.body);
    assert_fails_with(
        &node.invoke("crash", json!({"how": "exit"})).await,
        "exit code 1",
    );
}

pub(crate) async fn frozen_instance_thaws_and_stops(host: &Host) {
    let provider = json!({"image": image("hello"), "env": {"MARK": host.sandbox.id()}});
    let first = host
        .call(
            "hello",
            json!({"provider": provider, "scaling": {"freeze": true}}),
        )
        .await;
    let wait_until_frozen = || host.wait_for("hello", "scaling", r#""state":"frozen""#);
    wait_until_frozen().await;
    assert_eq!(
        host.node.invoke("hello", json!({})).await.instance(),
        first.instance()
    );
    wait_until_frozen().await;
    host.node.kill9();
    host.node.restart();
    host.node.wait_ready(WAIT_MAX).await;
    wait_until_frozen().await;
    assert_eq!(
        host.node.invoke("hello", json!({})).await.instance(),
        first.instance()
    );
    wait_until_frozen().await;
    assert!(marked_processes(host) > 0);
    let memory_bytes = || host.node.metric("hearth_function_memory_bytes", "hello");
    until("its memory use is measured", WAIT_MAX, || async {
        memory_bytes().await > 0.0
    })
    .await;
    host.node.delete("hello").await;
    wait_until_gone(host).await;
}

fn marked_processes(host: &Host) -> usize {
    cluster_tests::process::with_environment(&format!("MARK={}\0", host.sandbox.id())).len()
}

async fn wait_until_gone(host: &Host) {
    until("no process is left", WAIT_MAX, || async {
        marked_processes(host) == 0
    })
    .await;
}
