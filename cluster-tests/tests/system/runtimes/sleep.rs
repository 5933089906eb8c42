//! Real containers that sleep. The node has memory for one running instance, so each start puts the previous one to sleep.

use cluster_tests::record::image;
use serde_json::{Value, json};

use super::support::{Host, builder};

const RESPOND: &str = r#"printf 'HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}'; cat >/dev/null"#;

#[tokio::test(flavor = "multi_thread")]
async fn native_containers_sleep_unless_they_have_a_connection() {
    Box::pin(check("native")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_engine_containers_sleep_unless_they_have_a_connection() {
    Box::pin(check("engine")).await;
}

/// A server that keeps a connection to `target`, which is a host and a port for the shell.
fn connected_server(image: &str, target: &str) -> Value {
    let script = format!(
        r#"trap 'echo got TERM; exit' TERM
        nc -l -p 9000 -e sleep 600 &
        until nc {target} -e sh -c 'echo >/tmp/connected; sleep 600'; do sleep 0.1; done &
        until [ -e /tmp/connected ]; do sleep 0.1; done
        nc -ll -p 8080 -e sh -c "$RESPOND" &
        while :; do wait; done"#
    );
    json!({"image": image, "command": ["sh", "-c", script], "env": {"RESPOND": RESPOND}})
}

async fn check(runtime: &str) {
    let host = Host::start_with(
        builder(runtime)
            .nodes(1)
            .env("HEARTH_EXECUTOR__MEMORY_MAX", "200MiB"),
    )
    .await;
    let shell = host.image(&[]).await;
    let node_address = "$(echo ${HEARTH_URL#http://} | tr : ' ')";
    for (id, provider) in [
        ("client", connected_server(&shell, "127.0.0.1 9000")),
        (
            "lambda",
            json!({"image": image("lambda"), "contract": "lambda"}),
        ),
        ("site", connected_server(&shell, node_address)),
        ("last", json!({"image": image("hello")})),
    ] {
        let record =
            json!({"provider": provider, "limits": {"memoryMb": 128}, "scaling": {"sleep": true}});
        let answer = host.call(id, record).await;
        assert!(answer.is_ok(), "{id}: {answer:?}");
    }
    let obstacle = "it cannot sleep because it has a connection to 127.0.0.1:9000";
    host.wait_for("client", "scaling", obstacle).await;
    host.wait_for("client", "logs", "got TERM").await;

    let asleep = r#""state":"sleeping""#;
    for id in ["lambda", "site", "last"] {
        host.wait_for(id, "scaling", asleep).await;
        let answer = host.node.invoke(id, json!({})).await;
        assert!(answer.is_ok(), "{id}: {answer:?}");
        assert_eq!(answer.start.as_deref(), Some("warm"), "{id}");
    }

    host.wait_for("site", "scaling", asleep).await;
    let large = json!({"provider": {"image": image("hello")}, "limits": {"memoryMb": 200}});
    let answer = host.call("large", large).await;
    assert!(answer.is_ok(), "{answer:?}");
    host.wait_for("site", "logs", "got TERM").await;
}
