//! `hearth ready`: checks whether a node is ready.

use std::time::Duration;

use clap::Args;
use reqwest::StatusCode;
use tokio::time::Instant;

use crate::api::{Api, ApiResponse, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::{self, Options};

/// The pause between two requests of `--wait`: short enough for scripts, and long enough to cost almost nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Args)]
pub struct ReadyArgs {
    /// Wait up to this long for the node to become ready, such as `30s`
    #[arg(long, value_name = "DURATION", value_parser = options::duration)]
    wait: Option<Duration>,
}

/// Checks whether the node is ready.
///
/// # Errors
/// When the node is not ready or cannot be reached, with `--wait` only if this is still so at the end.
pub(crate) async fn run(
    options: &Options,
    args: &ReadyArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let give_up = args.wait.map(|wait| Instant::now() + wait);
    let mut last_failure = None;
    loop {
        let outcome = match give_up {
            None => check(&api).await,
            Some(moment) => match tokio::time::timeout_at(moment, check(&api)).await {
                Ok(outcome) => outcome,
                // The previous error is more informative than an attempt cut short by the deadline.
                Err(_) => Err(last_failure.take().unwrap_or_else(|| api.no_response())),
            },
        };
        match (outcome, give_up) {
            (Err(failure), Some(moment))
                if failure.exit != Exit::Unauthorised
                    && Instant::now() + POLL_INTERVAL < moment =>
            {
                last_failure = Some(failure);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            (outcome, _) => {
                let response = outcome?;
                let shown = if options.json {
                    console.json(&response.text())
                } else {
                    console.text(&describe(&response))
                };
                return Ok(shown?);
            }
        }
    }
}

fn describe(response: &ApiResponse) -> String {
    let body: serde_json::Value = response.json().unwrap_or_default();
    match body["warning"].as_str() {
        Some(warning) => format!("ready, but {warning}"),
        None => "ready".to_owned(),
    }
}

async fn check(api: &Api) -> Result<ApiResponse, Failure> {
    let response = api.call(paths::ready().get().query("etcd=true")).await?;
    if response.status == StatusCode::SERVICE_UNAVAILABLE {
        let mut failure = response.failure();
        failure.message = format!("not ready: {}", failure.message);
        // The hint of the Retry-After header would only repeat what `--wait` does.
        failure.hints.clear();
        return Err(failure);
    }
    response.accept()
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    const READY: (&str, &[&str], &str) = ("200 OK", &[], r#"{"ready":true}"#);
    const DRAINING: (&str, &[&str], &str) = (
        "503 Service Unavailable",
        &["retry-after: 1"],
        r#"{"ready":false,"why":"the node is draining"}"#,
    );

    #[test]
    fn a_ready_node_exits_0() {
        let server = Server::new(&[READY]);
        let outcome = server.run("ready");
        assert_eq!(
            (outcome.code, outcome.out.as_str()),
            (0, "ready\n"),
            "{}",
            outcome.err
        );
        assert_eq!(server.request().line, "GET /v1/ready?etcd=true");
        assert_eq!(
            Server::new(&[READY]).run("ready --json").out,
            "{\"ready\":true}\n"
        );
    }

    #[test]
    fn a_node_that_is_not_ready_exits_1_and_says_why() {
        let outcome = Server::new(&[DRAINING]).run("ready");
        assert_eq!(outcome.code, 1);
        assert_eq!(outcome.err, "hearth: not ready: the node is draining\n");
    }

    #[test]
    fn warning_of_a_ready_node_is_printed() {
        let body = r#"{"ready":true,"warning":"etcd has no quorum yet"}"#;
        let outcome = Server::new(&[("200 OK", &[], body)]).run("ready");
        assert_eq!(outcome.code, 0);
        assert_eq!(outcome.out, "ready, but etcd has no quorum yet\n");
    }

    #[test]
    fn wait_asks_until_the_node_is_ready() {
        let server = Server::new(&[DRAINING, DRAINING, READY]);
        let outcome = server.run("ready --wait 30s");
        assert_eq!(outcome.code, 0, "{}", outcome.err);
        assert_eq!(server.requests().len(), 3);
    }

    #[test]
    fn wait_ends_with_the_last_failure() {
        assert_eq!(Server::new(&[DRAINING]).run("ready --wait 1s").code, 1);
        assert_eq!(
            Server::raw(vec![String::new()])
                .run("ready --wait 150ms")
                .code,
            69
        );
    }
}
