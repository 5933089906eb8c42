//! Networks that a start makes again, temporary files, and output.

use std::collections::HashSet;

use protocol::Function;
use providers::{Launch, LaunchedInstance};
use serde_json::json;

use super::engine::Cluster;
use super::{container, http, lines, text};
use crate::program::{eventually, invocation, spec};

pub(crate) async fn invoke(
    launched: &LaunchedInstance,
    function: &Function,
    payload: &str,
) -> String {
    let call = invocation(function, payload);
    let reply = launched.invoke.invoke(function, &call).await.unwrap();
    text(&reply).to_owned()
}

#[tokio::test]
async fn a_removed_network_is_made_again_within_the_start() {
    let cluster = Cluster::new().await;
    let docker = cluster.provider(1).await;
    let function = http(json!({}));
    let launched = docker.start(spec(&function)).await.unwrap();
    docker.stop(&launched.id).await.unwrap();
    let remove_networks = async || {
        for id in cluster.networks().await {
            cluster.client.remove_network(&id).await.unwrap();
        }
    };
    remove_networks().await;
    let launched = docker.start(spec(&function)).await.unwrap();
    assert_eq!(invoke(&launched, &function, "hello").await, "hello");
    docker.stop(&launched.id).await.unwrap();
    remove_networks().await;
    let function = container("stdio", "stdio", json!({}));
    let call = invocation(&function, "hello");
    let (_, reply) = docker.run(spec(&function), &call).await;
    assert_eq!(text(&reply.unwrap()), "HELLO");
    eventually("what did not start is removed", || async {
        cluster.containers().await.is_empty().then_some(())
    })
    .await;
    cluster.finish().await;
}

#[tokio::test]
async fn temporary_files_can_be_written_where_the_root_is_read_only() {
    let cluster = Cluster::new().await;
    let docker = cluster.provider(1).await;
    let function = http(json!({
        "sandbox": {"readOnlyRoot": true},
        "limits": {"memoryMb": 64},
    }));
    let launched = docker.start(spec(&function)).await.unwrap();
    assert_eq!(
        invoke(&launched, &function, "write 1 /tmp/x").await,
        "written"
    );
    // Writing more than half of its memory fails, and does not end the instance.
    for (payload, expected) in [
        ("write 1 /x", "Read-only file system"),
        ("write 40 /tmp/y", "No space left on device"),
    ] {
        let answer = invoke(&launched, &function, payload).await;
        assert!(answer.contains(expected), "{payload}: {answer}");
    }
    cluster.finish().await;
}

#[tokio::test]
async fn lines_are_stored_once_after_a_flood_of_output() {
    let cluster = Cluster::new().await;
    let docker = cluster.provider(1).await;
    let function = http(json!({}));
    let launched = docker.start(spec(&function)).await.unwrap();
    // Many times what the engine's log files hold.
    invoke(&launched, &function, "count 150000").await;
    let stored = eventually("the last line is there", || async {
        // A line that comes within the second of the flood may be left out with it.
        invoke(&launched, &function, "print the end").await;
        let lines = lines(&cluster, &function).await;
        let texts: Vec<String> = lines.into_iter().map(|line| line.text).collect();
        texts.contains(&"the end".to_owned()).then_some(texts)
    })
    .await;
    let counted = stored.iter().filter(|text| text.starts_with("line "));
    let counted: Vec<_> = counted.collect();
    let different: HashSet<_> = counted.iter().collect();
    assert!(!counted.is_empty());
    assert_eq!(different.len(), counted.len(), "lines are there twice");
    cluster.finish().await;
}
