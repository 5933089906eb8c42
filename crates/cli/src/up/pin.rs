//! Publishes each deploy of a single durable function as a version, so that running executions keep their code.

use protocol::FunctionId;
use reqwest::StatusCode;
use reqwest::header::HeaderValue;
use serde_json::json;

use crate::api::types::{VersionList, VersionSummary};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::execution;
use crate::failure::Failure;
use crate::options::Options;

/// Marks the versions that a later deploy may delete.
const DESCRIPTION: &str = "published by hearth up";

/// The newest versions stay, since a node that lags may still start an execution on one.
const KEPT: usize = 3;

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
    let space = &options.space;
    let body = json!({ "description": DESCRIPTION });
    let call = paths::new_version(space, id)
        .post()
        .json(&body)
        .header("if-match", revision);
    let VersionSummary { version, .. } = api.fetch(call).await?;
    writeln!(
        console.err,
        "new executions run {id}:{version} to their end"
    )?;

    let VersionList { mut versions } = api.fetch(paths::versions(space, id).get()).await?;
    versions.sort_unstable_by_key(|it| std::cmp::Reverse(it.version));
    let older = versions.iter().skip(KEPT);
    for old in older.filter(|it| it.description.as_deref() == Some(DESCRIPTION)) {
        let path = paths::version(space, id, old.version);
        let answer = api.call(path.delete()).await?;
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
