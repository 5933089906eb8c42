//! The recovery of docs/operate/backup.md, on three running nodes with secrets, zip functions, a user, an API key and an access key.

use std::time::Duration;

use cluster_tests::account::{AccessKey, Person};
use cluster_tests::api::send;
use cluster_tests::node::hearth;
use cluster_tests::program::stdout_of;
use cluster_tests::{Node, Record, Sandbox, eventually, until};
use reqwest::Method;
use serde_json::json;
use tokio::process::Command;

use super::boto3;

const WAIT_MAX: Duration = Duration::from_mins(1);

/// The value of the secret in both backups.
const SAVED: &str = "saved-value";

struct Drill {
    sandbox: Sandbox,
    api_key: String,
    access_key: AccessKey,
}

#[tokio::test(flavor = "multi_thread")]
async fn long_cluster_recovers_from_a_snapshot_and_from_an_export() {
    let builder = Sandbox::builder().nodes(3).containers().auth_required();
    let sandbox = builder.start().await;
    let person = Person::sign_up(&sandbox).await;
    let mut drill = Drill {
        api_key: person.api_key(&["read"]).await,
        access_key: person.access_key(&["invoke", "read", "write"]).await,
        sandbox,
    };
    drill.zip_step(&drill.sandbox.node(0), "deploy").await;
    drill.set_secret(SAVED).await;
    drill.register("saved").await;
    let [snapshot, export] = ["etcd.db", "export.json"].map(|name| drill.sandbox.dir().join(name));
    let [snapshot_path, export_path] = [&snapshot, &export].map(|path| path.display().to_string());
    let etcd = drill.sandbox.etcd();
    etcd.etcdctl(&["snapshot", "save", &snapshot_path]).await;
    drill.run(&["export", "--out", &export_path]).await;

    drill.zip_step(&drill.sandbox.node(0), "delete").await;
    person.revoke(&drill.access_key).await;
    drill.set_secret("later-value").await;
    drill.register("later").await;
    drill.sandbox.etcd_mut().replace(Some(&snapshot)).await;
    drill.wait_forgotten("later").await;
    drill.check_before_and_after_restart().await;

    drill.sandbox.etcd_mut().replace(None).await;
    drill.wait_forgotten("saved").await;
    drill.run(&["import", &export_path]).await;
    drill.check_before_and_after_restart().await;
    for node in drill.sandbox.nodes() {
        let changes = node.log().matches("store has another history").count();
        assert_eq!(changes, 2, "{}", node.log_tail(100));
    }
}

impl Drill {
    async fn check_before_and_after_restart(&self) {
        self.check().await;
        self.sandbox.nodes().iter().for_each(Node::term);
        for node in self.sandbox.nodes() {
            node.exited(WAIT_MAX).await;
        }
        self.sandbox.nodes().iter().for_each(Node::restart);
        self.sandbox.wait_settled().await;
        self.check().await;
    }

    /// Every function answers and every credential works, at every node.
    async fn check(&self) {
        let client = self.sandbox.client();
        for node in self.sandbox.nodes() {
            eventually("the secret and the credentials work", WAIT_MAX, || async {
                let me = client.get(node.functions_url("/api/v1/users/me"));
                let login = client.post(node.functions_url("/api/v1/users/login"));
                let answer = node.invoke("saved", json!({})).await;
                if !answer.body.contains(SAVED) {
                    return Err(answer.summary());
                }
                for request in [me.bearer_auth(&self.api_key), login.json(&Person::login())] {
                    let answer = send(request).await.map_err(|lost| lost.what)?;
                    if answer.status >= 300 {
                        return Err(answer.summary());
                    }
                }
                Ok(())
            })
            .await;
            self.zip_step(&node, "verify").await;
        }
    }

    async fn wait_forgotten(&self, function: &str) {
        for node in self.sandbox.nodes() {
            until("the node serves what etcd has", WAIT_MAX, || async {
                node.invoke(function, json!({})).await.status == 404
            })
            .await;
        }
    }

    /// Registers a function that answers with the secret.
    async fn register(&self, id: &str) {
        let record = Record::command(id, ["sh", "-c", r#"printf '"%s"' "$VALUE""#]).stdio();
        let mut record = self.sandbox.record(&record);
        record["provider"]["secrets"] = json!([{"name": "db", "env": "VALUE"}]);
        let node = self.sandbox.node(0);
        let path = "/v1/spaces/default/functions";
        let created = node.config(Method::POST, path, Some(&record)).await;
        assert_eq!(created.status, 201, "{created:?}");
        self.sandbox.wait_known(id).await;
    }

    async fn set_secret(&self, value: &str) {
        let node = self.sandbox.node(0);
        let body = json!({ "value": value });
        let path = "/v1/spaces/default/secrets/db";
        let set = node.config(Method::PUT, path, Some(&body)).await;
        assert!(set.status < 300, "{set:?}");
    }

    /// Runs a step of `clients/aws_zip.py`, signed with the access key.
    async fn zip_step(&self, node: &Node, step: &str) {
        let mut command = boto3("aws_zip.py", &node.functions_url(""));
        command
            .arg(step)
            .env("AWS_ACCESS_KEY_ID", &self.access_key.access_key_id)
            .env("AWS_SECRET_ACCESS_KEY", &self.access_key.secret_access_key);
        stdout_of("aws_zip.py", command).await;
    }

    async fn run(&self, words: &[&str]) {
        let mut command = Command::from(hearth());
        command
            .args(["--api", &self.sandbox.node(0).config_url("")])
            .arg("--token-file")
            .arg(self.sandbox.dir().join("token"))
            .args(words);
        stdout_of("hearth", command).await;
    }
}
