//! The messages about a dead or drained node.

use serde_json::json;

use super::*;

fn of_n2(check: &str, finding: Finding) -> Finding {
    Finding {
        check: check.to_owned(),
        space: matches!(check, "volume_nodes" | "workloads").then(|| "shop".to_owned()),
        caused_by: Some("n2".to_owned()),
        ..finding
    }
}

fn machine(finding: fn(&str) -> Finding) -> Vec<Finding> {
    ["nodes", "etcd_members", "volume_nodes"]
        .map(|check| of_n2(check, finding(check)))
        .into()
}

#[track_caller]
fn check_one(received: &[String], start: &str, items: usize) {
    assert_eq!(received.len(), 1, "{received:#?}");
    assert!(received[0].starts_with(start), "{received:#?}");
    assert_eq!(received[0].matches("\n- ").count(), items, "{received:#?}");
}

#[tokio::test(start_paused = true)]
async fn dead_machine_is_one_chat_message_and_separate_json_alerts() {
    let cluster = Cluster::with_target("ntfy", AlertFormat::Ntfy).await;
    cluster.add("ops", AlertFormat::Json).await;
    cluster.set_findings(machine(error));
    assert_eq!(cluster.receive("ops", 2 * ROUND_INTERVAL).await.len(), 3);
    let database = of_n2("workloads", error("db"));
    cluster.set_findings(machine(error).into_iter().chain([database.clone()]));
    check_one(
        &cluster.receive("ntfy", 2 * ROUND_INTERVAL).await,
        "ERROR: node n2",
        4,
    );
    assert_eq!(cluster.receive("ops", MINUTE).await, ["firing db"]);
    let reminders = cluster.receive("ntfy", 25 * 60 * MINUTE).await;
    check_one(&reminders, "ERROR: node n2 is unavailable (reminder)", 4);

    // The node returns, and the database needs a while to start.
    cluster.set_findings([Finding {
        caused_by: None,
        ..database
    }]);
    assert_eq!(cluster.receive("ntfy", 2 * MINUTE).await, NOTHING);
    cluster.set_findings([]);
    check_one(
        &cluster.receive("ntfy", 5 * MINUTE).await,
        "RESOLVED: problems caused by node n2",
        4,
    );
}

#[tokio::test(start_paused = true)]
async fn dead_machine_without_volumes_is_posted_at_once_and_again_when_a_function_is_down() {
    let cluster = Cluster::with_target("ntfy", AlertFormat::Ntfy).await;
    cluster.set_findings(machine(error).into_iter().take(2));
    check_one(
        &cluster.receive("ntfy", 2 * ROUND_INTERVAL).await,
        "ERROR: node n2",
        2,
    );
    let function = of_n2("workloads", error("gpu"));
    cluster.set_findings(machine(error).into_iter().take(2).chain([function]));
    check_one(
        &cluster.receive("ntfy", 2 * ROUND_INTERVAL).await,
        "ERROR: node n2",
        3,
    );
}

#[tokio::test(start_paused = true)]
async fn drain_and_reboot_are_one_warning_until_a_function_is_overdue() {
    let cluster = Cluster::with_target("ntfy", AlertFormat::Ntfy).await;
    let drain = of_n2("drains", warning("drained"));
    cluster.set_findings([drain.clone()]);
    sleep(ROUND_INTERVAL).await;
    let drained = vec![drain.clone(), of_n2("workloads", warning("db"))];
    cluster.set_findings(drained.clone());
    check_one(
        &cluster.receive("ntfy", 2 * MINUTE).await,
        "WARNING: node n2",
        2,
    );
    cluster.set_findings([drained.clone(), machine(warning)].concat());
    assert_eq!(cluster.receive("ntfy", 5 * MINUTE).await, NOTHING);
    cluster.set_findings(drained);
    assert_eq!(cluster.receive("ntfy", 5 * MINUTE).await, NOTHING);
    cluster.set_findings([drain.clone(), of_n2("workloads", error("db"))]);
    check_one(
        &cluster.receive("ntfy", 2 * MINUTE).await,
        "ERROR: node n2",
        2,
    );
    cluster.set_findings([drain]);
    let received = cluster.receive("ntfy", 2 * MINUTE).await;
    check_one(
        &received,
        "WARNING: node n2 is unavailable\n- drained\n- resolved: db",
        2,
    );
    cluster.set_findings([]);
    let received = cluster.receive("ntfy", 2 * MINUTE).await;
    assert!(
        received.len() == 1 && received[0].starts_with("RESOLVED"),
        "{received:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn function_that_stays_down_after_its_node_returns_is_posted_again() {
    let cluster = Cluster::with_target("ntfy", AlertFormat::Ntfy).await;
    let database = of_n2("workloads", error("db"));
    cluster.set_findings([of_n2("nodes", error("dead")), database.clone()]);
    cluster.receive("ntfy", 5 * MINUTE).await;
    cluster.set_findings([Finding {
        caused_by: None,
        ..database
    }]);
    let received = cluster.receive("ntfy", 5 * MINUTE).await.concat();
    assert!(received.contains("RESOLVED [nodes]: dead"), "{received}");
    assert!(
        received.contains("ERROR [workloads] in shop: db"),
        "{received}"
    );
}

#[tokio::test(start_paused = true)]
async fn silence_of_a_node_mutes_what_the_node_causes() {
    let cluster = Cluster::with_target("ops", AlertFormat::Json).await;
    cluster.set_findings(machine(error).into_iter().chain([error("quorum")]));
    cluster.silence(json!({"node": "n2"}), 60 * MINUTE).await;
    assert_eq!(cluster.receive("ops", 5 * MINUTE).await, ["firing quorum"]);
}
