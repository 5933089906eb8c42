//! `hearth new --app`: the application passes its tests, deploys, and pays an approved expense.

use std::os::unix::fs::symlink;
use std::path::Path;

use cluster_tests::Sandbox;
use cluster_tests::program::library;
use serde_json::json;

use super::user::{User, command, printed};

/// Creates and tries the application. `bin` has its interpreter. The suite reaches no registry, so `packages` replaces the installation.
async fn create_and_use(language: &str, test: &str, bin: &Path, packages: Option<&Path>) {
    let path = std::env::var("PATH").expect("PATH is set");
    let path = format!("{}:{path}", bin.display());
    let builder = Sandbox::builder().env("PATH", &path);
    let sandbox = builder.nodes(1).embedded().start().await;
    let node = sandbox.node(0);
    let user = User::new(&sandbox, &node).with("PATH", &path);
    user.stdout("", &format!("new --app --lang {language} costs"))
        .await;
    user.create("costs/install.sh", "");
    if let Some(packages) = packages {
        symlink(packages, user.dir.join("costs/node_modules")).expect("link the packages");
    }
    let tested = user.run("costs", command(test)).await;
    assert!(tested.status.success(), "{test}: {}", printed(&tested));
    user.stdout("costs", "up --process").await;

    let expense = json!({ "id": "A-17", "cents": 2900 });
    let decision = json!({ "approved": true });
    for (path, body, status) in [
        ("/expenses", &expense, 202),
        ("/expenses", &expense, 202),
        ("/expenses", &decision, 422),
        ("/expenses/A-17/decision", &decision, 204),
        (
            "/expenses/A-17/decision",
            &json!({ "approved": false }),
            409,
        ),
        ("/expenses/B-18/decision", &decision, 404),
    ] {
        let request = sandbox.client().post(node.events_url(path));
        let request = request.header("host", "costs.example.com").json(body);
        let response = request.send().await.expect("the node responds");
        assert_eq!(response.status(), status, "{path} {body}");
    }
    let paid = user.stdout("", "execution wait approval/A-17").await;
    assert!(paid.contains("paid"), "{paid}");
    let jobs = user
        .stdout("", "execution list --function receipt --json")
        .await;
    let jobs: serde_json::Value = jobs.parse().expect("the list is JSON");
    assert!(jobs[1].is_null(), "{jobs}");
    let id = jobs[0]["id"].as_str().expect("the job has an ID");
    let receipt = user.stdout("", &format!("execution wait {id}")).await;
    assert!(receipt.contains("receipt-A-17"), "{receipt}");
    user.stdout("", "invoke report").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn python_application_pays_an_approved_expense() {
    create_and_use("python", "python3 -m unittest", &library("venv/bin"), None).await;
}

/// Needs the newer Node.js of `scripts/workflow-clients.sh`.
#[tokio::test(flavor = "multi_thread")]
async fn long_typescript_application_pays_an_approved_expense() {
    let installed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/workflow-clients");
    assert!(
        installed.join("locked").exists(),
        "{} is missing: scripts/workflow-clients.sh installs it",
        installed.display()
    );
    let packages = installed.join("node_modules");
    create_and_use(
        "typescript",
        "npm test",
        &installed.join("bin"),
        Some(&packages),
    )
    .await;
}
