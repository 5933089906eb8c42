//! Filters, silences and reminders.

use serde_json::json;

use super::*;

const HOUR: Duration = Duration::from_hours(1);

fn in_space(space: &str, finding: Finding) -> Finding {
    Finding {
        space: Some(space.to_owned()),
        ..finding
    }
}

#[tokio::test(start_paused = true)]
async fn target_for_errors_follows_an_alert_from_its_escalation_to_its_resolution() {
    let cluster = Cluster::with_target("ops", AlertFormat::Json).await;
    let filter = serde_json::from_value(json!({"severity": "error"})).unwrap();
    cluster
        .add_filtered("pager", AlertFormat::Json, filter)
        .await;
    for (findings, expected) in [
        (vec![warning("a"), warning("b")], &[][..]),
        (vec![error("a")], &["firing a"]),
        (vec![warning("a")], &["firing a"]),
        (vec![], &["resolved a"]),
        (vec![warning("a")], &[]),
        (vec![], &[]),
    ] {
        cluster.set_findings(findings);
        assert_eq!(cluster.receive("pager", 40 * MINUTE).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn target_for_a_space_gets_no_other_alerts() {
    let cluster = Cluster::with_target("ops", AlertFormat::Json).await;
    let filter = serde_json::from_value(json!({"spaces": ["shop"]})).unwrap();
    cluster
        .add_filtered("team", AlertFormat::Json, filter)
        .await;
    cluster.set_findings([
        in_space("shop", warning("a")),
        in_space("shop2", error("b")),
        error("c"),
    ]);
    assert_eq!(cluster.receive("team", 2 * MINUTE).await, ["firing a"]);
    cluster.set_findings([]);
    assert_eq!(cluster.receive("team", 2 * MINUTE).await, ["resolved a"]);
}

#[tokio::test(start_paused = true)]
async fn open_error_is_repeated_daily_by_one_node_and_a_warning_is_not() {
    let mut cluster = Cluster::firing(&["n1", "n2"]).await;
    cluster.set_findings([error("a"), warning("b")]);
    assert_eq!(cluster.receive("ops", 23 * HOUR).await, ["firing b"]);
    cluster.restart(cluster.sender());
    assert_eq!(cluster.receive("ops", 3 * HOUR).await, ["firing a"]);
}

#[tokio::test(start_paused = true)]
async fn silenced_alert_resolves_for_a_target_that_knows_of_it() {
    let cluster = Cluster::firing(&["n1"]).await;
    cluster
        .silence(json!({"alert": id_of(&error("a"))}), 48 * HOUR)
        .await;
    cluster.set_findings([error("a"), warning("b")]);
    assert_eq!(cluster.receive("ops", 25 * HOUR).await, ["firing b"]);
    let mut report = Findings {
        checks: Vec::new(),
        findings: vec![error("a"), warning("b")],
    };
    cluster.node("n1").mark_silenced(&mut report);
    assert!(
        report.findings[0].silenced_until_ms.is_some()
            && report.findings[1].silenced_until_ms.is_none()
    );
    cluster.set_findings([warning("b")]);
    assert_eq!(cluster.receive("ops", MINUTE).await, ["resolved a"]);
    // It returns and resolves again, unnoticed.
    cluster.set_findings([error("a"), warning("b")]);
    sleep(2 * MINUTE).await;
    cluster.set_findings([warning("b")]);
    assert_eq!(cluster.receive("ops", 5 * MINUTE).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn end_of_a_silence_sends_only_the_alerts_that_are_still_open() {
    let cluster = Cluster::with_target("ops", AlertFormat::Json).await;
    cluster.silence(json!({"space": "shop"}), 10 * MINUTE).await;
    cluster.set_findings([in_space("shop", warning("a")), in_space("shop", error("b"))]);
    sleep(4 * MINUTE).await;
    cluster.set_findings([in_space("shop", warning("a"))]);
    assert_eq!(cluster.receive("ops", 6 * MINUTE).await, NOTHING);
    assert_eq!(cluster.receive("ops", MINUTE / 2).await, ["firing a"]);
    assert_eq!(cluster.node("n1").list_silences().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn silence_survives_a_restart_without_the_store() {
    let mut cluster = Cluster::with_target("ops", AlertFormat::Json).await;
    cluster.silence(json!({"space": "shop"}), HOUR).await;
    sleep(MINUTE).await;
    cluster.store.is_down.store(true, Ordering::SeqCst);
    cluster.restart("n1");
    cluster.set_findings([in_space("shop", error("a")), error("etcd")]);
    assert_eq!(cluster.receive("ops", 5 * MINUTE).await, ["firing etcd"]);
    assert_eq!(cluster.node("n1").list_silences().await.unwrap().len(), 1);
}
