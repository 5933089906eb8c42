//! An application with one function, managed and called through the HTTP APIs.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::cluster::{Client, POLL_INTERVAL, TIMEOUT};

/// Shorter than the time an instance needs to start or stop, so that a request arrives in every phase of a rollout.
const CALL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Application {
    /// The name of the application, its function and its secret.
    name: String,
    spec: Value,
    pub(super) client: Client,
}

impl Application {
    pub(super) fn new(name: &str, mut spec: Value, memory_mb: u32, client: Client) -> Self {
        let function = &mut spec["function"];
        function["type"] = json!("container");
        function["provider"]["image"] = json!("app");
        function["provider"]["secrets"] = json!([{"name": name, "env": "SECRET"}]);
        function["limits"]["memoryMb"] = json!(memory_mb);
        if function.get("worker").is_none() {
            // An idle timeout must not be mistaken for the effect of an operation.
            function["scaling"]["idleSeconds"] = json!(3600);
        }
        Self {
            name: name.to_owned(),
            spec,
            client,
        }
    }

    pub(super) async fn set_secret(&self, value: &str) -> Result<()> {
        let path = format!("spaces/default/secrets/{}", self.name);
        let body = json!({"value": value});
        self.client.admin(Method::PUT, &path, Some(body)).await?;
        Ok(())
    }

    pub(super) async fn deploy(&self, build: &str, expected_status: &str) -> Result<()> {
        let mut spec = self.spec.clone();
        spec["function"]["provider"]["env"] = json!({"BUILD": build});
        let body = json!({"functions": {&self.name: spec}});
        self.release("/releases", body, expected_status).await
    }

    pub(super) async fn roll_back(&self) -> Result<()> {
        self.release("/rollback", json!({}), "live").await
    }

    pub(super) async fn delete(&self) -> Result<()> {
        self.admin(Method::DELETE, "", None).await.map(drop)
    }

    /// Sends a request to the domain, or to `/invoke` if there is none. Does nothing for a worker.
    pub(super) async fn call(&self) -> Result<()> {
        if self.spec["function"]["worker"] == true {
            return Ok(());
        }
        let response = match self.spec["domains"][0].as_str() {
            Some(host) => self.client.get(host).await?,
            None => {
                self.client
                    .invoke("default", &format!("{}:live", self.name))
                    .await?
            }
        };
        let status = response.status();
        let body = response.text().await?;
        ensure!(status == 200, "{status}: {body}");
        Ok(())
    }

    /// Keeps sending requests while `operation` runs, and fails if any of them does.
    pub(super) async fn call_during(
        &self,
        operation: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let finished = CancellationToken::new();
        let operation = async {
            let result = operation.await;
            finished.cancel();
            result
        };
        let calls = async {
            while !finished.is_cancelled() {
                self.call().await.context("request during the operation")?;
                sleep(CALL_INTERVAL).await;
            }
            anyhow::Ok(())
        };
        let (operation, calls) = tokio::join!(operation, calls);
        operation.and(calls)
    }

    async fn release(&self, route: &str, body: Value, expected_status: &str) -> Result<()> {
        release(&self.client, &self.name, route, body, expected_status).await
    }

    async fn admin(&self, method: Method, route: &str, body: Option<Value>) -> Result<Value> {
        let path = format!("spaces/default/applications/{}{route}", self.name);
        self.client.admin(method, &path, body).await
    }
}

/// Posts a release or a rollback of an application, and waits until it has the expected status.
pub(super) async fn release(
    client: &Client,
    name: &str,
    route: &str,
    body: Value,
    expected_status: &str,
) -> Result<()> {
    let path = format!("spaces/default/applications/{name}");
    let plan = client
        .admin(Method::POST, &format!("{path}{route}"), Some(body))
        .await?;
    let path = format!("{path}/releases/{}", plan["release"]["number"]);
    let finished = async {
        loop {
            sleep(POLL_INTERVAL).await;
            let release = client.admin(Method::GET, &path, None).await?;
            if release["status"] != "checking" {
                return anyhow::Ok(release);
            }
        }
    };
    let release = timeout(TIMEOUT, finished)
        .await
        .context("release hangs")??;
    let status = &release["status"];
    ensure!(
        status == expected_status,
        "release is {status}: {}",
        release["error"]
    );
    Ok(())
}
