//! Large batches, rejections, and the heartbeat while webhooks fail.

use serde_json::json;

use super::*;

fn long_errors(count: usize) -> impl Iterator<Item = Finding> {
    (0..count).map(|number| Finding {
        problem: format!("[{number}] {}", "ü".repeat(200)),
        ..error(&number.to_string())
    })
}

async fn last_error(cluster: &Cluster) -> Option<String> {
    cluster.node("n1").list().await.unwrap().remove(0).error
}

#[tokio::test(start_paused = true)]
async fn large_batch_reaches_every_service_once() {
    use AlertFormat::{Discord, GoogleChat, Ntfy, Slack, Teams};
    let known = [Slack, Discord, GoogleChat, Teams, Ntfy].map(|format| (format.as_str(), format));
    for (host, format) in known.into_iter().chain([("discord-slack", Slack)]) {
        let cluster = Cluster::with_target(host, format).await;
        cluster.set_findings(long_errors(30));
        let received = cluster.receive(host, 2 * MINUTE).await.concat();
        for number in 0..30 {
            assert_eq!(
                received.matches(&format!("[{number}]")).count(),
                1,
                "{host}: {received}"
            );
        }
        assert!(!received.contains("the last request"), "{received}");
        assert_eq!(last_error(&cluster).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn alert_with_a_rejected_text_is_sent_without_it() {
    let cluster = Cluster::with_target("discord", AlertFormat::Discord).await;
    cluster.world.lock().forbidden = Some("DROP TABLE");
    cluster.set_findings([
        error("before"),
        Finding {
            problem: "DROP TABLE".to_owned(),
            ..error("bad")
        },
        error("after"),
    ]);
    let received = cluster.receive("discord", MINUTE).await.concat();
    for text in [
        "]: before",
        "]: bad (the service rejected the full text)",
        "]: after",
    ] {
        assert!(received.contains(text), "{received}");
    }
    assert_eq!(last_error(&cluster).await, None);
}

#[tokio::test(start_paused = true)]
async fn rejected_alerts_block_no_other_and_are_retried() {
    let cluster = Cluster::with_target("ops", AlertFormat::Json).await;
    cluster.world.lock().forbidden = Some("poison");
    let mut findings =
        Vec::from_iter(long_errors(97).chain(["poison1", "poison2", "poison3"].map(error)));
    cluster.set_findings(findings.clone());
    let mut received = cluster.receive("ops", 10 * MINUTE).await;
    received.retain(|line| !line.ends_with("target/ops"));
    assert_eq!(received.len(), 97);
    assert_eq!(last_error(&cluster).await.as_deref(), Some("forbidden"));

    findings.push(error("new"));
    cluster.set_findings(findings);
    assert_eq!(
        cluster.receive("ops", 2 * ROUND_INTERVAL).await,
        ["firing new"]
    );
    cluster.world.lock().forbidden = None;
    let received = cluster.receive("ops", 2 * MINUTE).await;
    assert_eq!(received.concat().matches("firing poison").count(), 3);
}

#[tokio::test(start_paused = true)]
async fn target_that_rejects_everything_gets_few_requests() {
    let cluster = Cluster::with_target("ops", AlertFormat::Json).await;
    cluster.world.lock().forbidden = Some("{");
    cluster.set_findings(long_errors(10));
    sleep(10 * MINUTE).await;
    cluster.world.lock().requests = 0;
    sleep(10 * MINUTE).await;
    assert!(cluster.world.lock().requests <= 22);
}

#[tokio::test(start_paused = true)]
async fn heartbeat_stops_while_every_recipient_of_an_alert_fails() {
    let cluster = Cluster::with_target("beat", AlertFormat::Heartbeat).await;
    let beats = async || {
        cluster.receive("beat", 3 * MINUTE).await;
        cluster.receive("beat", 3 * MINUTE).await.len()
    };
    cluster.set_problems(&["a"]);
    assert_eq!(beats().await, 3, "there is no webhook");

    let filter = serde_json::from_value(json!({"spaces": ["shop"]})).unwrap();
    cluster.world.lock().revoked = vec!["shop", "ops"];
    cluster
        .add_filtered("shop", AlertFormat::Json, filter)
        .await;
    cluster
        .node("n1")
        .test(&"shop".parse().unwrap())
        .await
        .unwrap();
    assert_eq!(beats().await, 3, "the alerts are filtered out");

    cluster.add("ops", AlertFormat::Json).await;
    assert_eq!(beats().await, 0);
    let silence = cluster
        .silence(json!({"check": "alerts"}), 60 * MINUTE)
        .await;
    assert_eq!(beats().await, 3, "the alerts are silenced");
    cluster.node("n1").remove_silence(&silence).await.unwrap();
    assert_eq!(beats().await, 0);

    cluster.add("spare", AlertFormat::Json).await;
    assert_eq!(beats().await, 3, "another webhook has the alerts");
    cluster
        .node("n1")
        .remove(&"spare".parse().unwrap())
        .await
        .unwrap();
    assert_eq!(beats().await, 0);
    cluster.world.lock().revoked = vec!["shop"];
    assert_eq!(beats().await, 3, "the webhook has recovered");
}
