//! Publishes each deploy of a single durable function as a version, so that running executions keep their code.

use protocol::FunctionId;
use reqwest::header::HeaderValue;
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;

use crate::api::{Api, Call};
use crate::console::Console;
use crate::execution;
use crate::failure::Failure;
use crate::options::Options;

/// Marks the versions that a later deploy may delete.
const DESCRIPTION: &str = "published by hearth up";

/// The newest versions stay, since a node that lags may still start an execution on one.
const KEPT: usize = 3;

#[derive(Deserialize)]
struct Listed {
    versions: Vec<Published>,
}

#[derive(Deserialize)]
struct Published {
    version: u64,
    description: Option<String>,
}

/// Publishes the record with this revision, and deletes the versions of earlier deploys that nothing uses.
///
/// # Errors
/// When the API refuses a request, or does not respond.
pub(super) async fn publish(
    options: &Options,
    id: &FunctionId,
    revision: &HeaderValue,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let space = options.space.as_str();
    let path = ["v1", "spaces", space, "functions", id.as_str(), "versions"];
    let body = json!({ "description": DESCRIPTION }).to_string();
    let call = Call::new(Method::POST, &path, Some(body.into())).header("if-match", revision);
    let Published { version, .. } = api.call(call).await?.accept()?.json()?;
    writeln!(
        console.err,
        "new executions run {id}:{version} to their end"
    )?;

    let Listed { mut versions } = api.get(&path).await?.json()?;
    versions.sort_unstable_by_key(|it| std::cmp::Reverse(it.version));
    let older = versions.iter().skip(KEPT);
    for old in older.filter(|it| it.description.as_deref() == Some(DESCRIPTION)) {
        let number = old.version.to_string();
        let path = [path.as_slice(), &[&number]].concat();
        let answer = api.call(Call::delete(&path)).await?;
        // An alias or a running execution uses it, or another deploy was quicker.
        if ![StatusCode::CONFLICT, StatusCode::NOT_FOUND].contains(&answer.status) {
            answer.accept()?;
        }
    }
    Ok(())
}

/// A local command cannot keep its code: a version of it would run the files that are on the disk now.
///
/// # Errors
/// When the API refuses the request, or does not respond.
pub(super) async fn warn_of_running(
    options: &Options,
    id: &FunctionId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let running = execution::running(&Api::config(options)?, options, id).await?;
    if !running.is_empty() {
        writeln!(
            console.err,
            "warning: running executions of {id} continue with this code, and fail unless it begins with the steps that they have run"
        )?;
    }
    Ok(())
}
