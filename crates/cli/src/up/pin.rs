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

/// Marks the versions that a later deploy may delete. The name of the command follows it.
const DESCRIPTION_PREFIX: &str = "published by hearth ";

/// Number of recent versions to keep, because a lagging node may still start an execution on one.
const KEPT: usize = 3;

/// Publishes the record with this revision, and deletes the versions of earlier deploys that nothing uses.
pub(crate) async fn publish(
    options: &Options,
    id: &FunctionId,
    revision: &HeaderValue,
    command: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let space = &options.space;
    let body = json!({ "description": format!("{DESCRIPTION_PREFIX}{command}") });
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
    versions.sort_unstable_by_key(|summary| std::cmp::Reverse(summary.version));
    let older = versions.iter().skip(KEPT);
    let is_automatic = |text: &str| text.starts_with(DESCRIPTION_PREFIX);
    for old in older.filter(|old| old.description.as_deref().is_some_and(is_automatic)) {
        let path = paths::version(space, id, old.version);
        let response = api.call(path.delete()).await?;
        // An alias or a running execution uses the version, or another deploy already deleted it.
        if ![StatusCode::CONFLICT, StatusCode::NOT_FOUND].contains(&response.status) {
            response.accept()?;
        }
    }
    Ok(())
}

/// Warns that running executions will use the new code. A process function cannot be pinned, because it runs the files
/// on disk.
pub(crate) async fn warn_of_running(
    options: &Options,
    id: &FunctionId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let running = execution::running(&Api::config(options)?, options, id).await?;
    if !running.is_empty() {
        writeln!(
            console.err,
            "warning: running executions of {id} continue with this code, and will fail if it changes the steps that they already completed"
        )?;
    }
    Ok(())
}
