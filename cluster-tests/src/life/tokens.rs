//! Web clients and a CI job that use tokens from an identity provider, which goes down after the first request.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::application::DOMAIN;
use super::checks::Check;
use super::clients::REQUEST_TIMEOUT;
use super::{Life, now_ms};
use crate::api::send;
use crate::issuer::AUDIENCE;
use crate::machines::WAIT_MAX;
use crate::node::Node;
use crate::wait::eventually;

const INTERVAL: Duration = Duration::from_secs(1);

impl Life {
    pub(super) async fn set_up_tokens(&self) {
        let rule = json!({"name": "ci", "issuer": self.issuer.url, "audience": AUDIENCE, "subject": "job"});
        let node = self.machines[0].node();
        let added = node
            .config(Method::POST, "/v1/spaces/default/trust-rules", Some(&rule))
            .await;
        assert_eq!(added.status, 201, "{added:?}");
        eventually("a node has the provider's key", WAIT_MAX, || {
            self.run_job(&node)
        })
        .await;
        self.issuer.stop();
    }

    pub(super) async fn use_tokens(&self, stop: &CancellationToken) {
        let machines = self.machines.iter().cycle();
        for machine in machines.take_while(|_| !stop.is_cancelled()) {
            let node = machine.node();
            let begun_ms = now_ms();
            if let Err(why) = self.run_job(&node).await {
                self.history
                    .lock()
                    .failed_commands
                    .push((begun_ms..now_ms(), why));
            }
            let anonymous = node
                .client()
                .get(node.events_url("/"))
                .header("host", DOMAIN);
            self.expect_refusal(anonymous, "a visit without a token")
                .await;
            sleep(self.pace(INTERVAL)).await;
        }
    }

    /// Exchanges the token of a job, and reads with the result.
    async fn run_job(&self, node: &Node) -> Result<(), String> {
        let body = json!({"token": self.issuer.token(json!({"sub": "job"}))});
        let exchange = node
            .client()
            .post(node.functions_url("/api/v1/oidc/exchange"))
            .json(&body);
        let issued = match send(exchange.timeout(REQUEST_TIMEOUT)).await {
            Ok(answer) if answer.status == 201 => answer.json(),
            other => {
                return Err(format!(
                    "the exchange of a token through {}: {other:?}",
                    node.name()
                ));
            }
        };
        let read = |path| {
            node.client()
                .get(node.config_url(path))
                .bearer_auth(issued["token"].as_str().unwrap_or_default())
        };
        self.expect_refusal(read("/v1/spaces/other/functions"), "a job in another space")
            .await;
        match send(read("/v1/spaces/default/functions").timeout(REQUEST_TIMEOUT)).await {
            Ok(answer) if answer.is_ok() => Ok(()),
            other => Err(format!("a job's read through {}: {other:?}", node.name())),
        }
    }

    async fn expect_refusal(&self, request: reqwest::RequestBuilder, what: &str) {
        if request
            .timeout(REQUEST_TIMEOUT)
            .send()
            .await
            .is_ok_and(|response| response.status().is_success())
        {
            self.history.lock().broken.push((
                Check::TokenIsRequired,
                format!("{what} succeeded at {}", now_ms()),
            ));
        }
    }
}
