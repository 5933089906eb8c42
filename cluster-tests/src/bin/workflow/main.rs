//! A durable function for tests and benchmarks. It implements the Runtime API and the checkpoint protocol directly,
//! because AWS's SDKs use more CPU time than the node. [`run::Shape`] describes the payload.

mod connection;
mod run;

use std::{env, thread};

use anyhow::{Context, ensure};
use serde_json::json;

use connection::Connection;

const INVOCATION: &str = "/2018-06-01/runtime/invocation";

fn main() -> anyhow::Result<()> {
    let slots =
        env::var("AWS_LAMBDA_MAX_CONCURRENCY").map_or(Ok(1), |value| value.parse::<usize>())?;
    let (failed, failure) = std::sync::mpsc::channel();
    for _ in 0..slots {
        let failed = failed.clone();
        thread::spawn(move || failed.send(serve()));
    }
    // Like AWS's runtimes, it exits when the Runtime API fails.
    failure.recv()?
}

/// Runs one invocation after the other.
fn serve() -> anyhow::Result<()> {
    let variable = |name: &str| env::var(name).with_context(|| format!("${name} is not set"));
    let mut runtime = Connection::new(&variable("AWS_LAMBDA_RUNTIME_API")?);
    let mut service = Connection::new(&variable("AWS_ENDPOINT_URL_LAMBDA")?);
    loop {
        let next = runtime.send("GET", &format!("{INVOCATION}/next"), "")?;
        ensure!(next.status == 200, "next answered {}", next.status);
        let id = next.request_id;
        let (route, body) = match run::invoke(&mut service, &id, &next.body) {
            Ok(answer) => ("response", answer),
            Err(error) => (
                "error",
                json!({ "errorType": "WorkflowError", "errorMessage": format!("{error:#}") }),
            ),
        };
        let path = format!("{INVOCATION}/{id}/{route}");
        runtime.send("POST", &path, &body.to_string())?;
    }
}
