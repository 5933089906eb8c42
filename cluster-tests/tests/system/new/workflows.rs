//! `hearth new --workflow`: the workflow deploys, waits for its approval, and ships the order, as its README describes.

use std::time::Duration;

use cluster_tests::eventually;

use super::toolchain::Toolchain;

async fn create_and_approve(language: &str, toolchain: &Toolchain) {
    let options = format!("--workflow --lang {language}");
    let (_sandbox, user) = toolchain.create(&options, "order").await;
    user.stdout("order", "up --process").await;

    let start = r#"invoke order --async --payload {"order":"A-17"}"#;
    let id = user.stdout("", start).await.trim_end().to_owned();
    eventually("the workflow waits", Duration::from_mins(1), || async {
        let shown = user.stdout("", &format!("execution show {id}")).await;
        if shown.contains("status: waiting") {
            Ok(())
        } else {
            Err(shown)
        }
    })
    .await;

    user.stdout("", &format!("execution complete {id} --result Ada"))
        .await;
    let result = user.stdout("", &format!("execution wait {id}")).await;
    for expected in ["receipt-", "Ada", "parcel-A-17"] {
        assert!(result.contains(expected), "{result}");
    }
    // The handler ran again after the wait, but did not repeat its first step.
    let logs = user.stdout("", &format!("execution logs {id}")).await;
    assert_eq!(logs.matches("charging A-17").count(), 1, "{logs}");
}

#[tokio::test(flavor = "multi_thread")]
async fn python_workflow_ships_an_approved_order() {
    create_and_approve("python", &Toolchain::python()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_node_workflow_ships_an_approved_order() {
    create_and_approve("node", &Toolchain::node()).await;
}
