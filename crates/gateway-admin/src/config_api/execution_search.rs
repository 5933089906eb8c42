//! Finds executions by idempotency key, workflow name, or the end of their ID.

use background::executions::Filter;
use futures_util::{StreamExt, TryStreamExt, stream};
use gateway_core::{Error, GatewayState};
use protocol::workflow::name_of_key;
use protocol::{Execution, ExecutionId, FunctionId, Space, api};

use super::workflows::add_to_page;

/// How many jobs, and how many workflows, one request compares with the end of an ID.
const SCANNED_MAX: usize = 1_000;

/// Each function has its own keys, so a search without a function reads two records for each one.
const FUNCTIONS_MAX: usize = 1_000;
const CONCURRENT_READS: usize = 16;

/// Returns a page of the matches. Those by key or name are on the first page.
///
/// # Errors
/// Fails if the space has too many functions for a search without one, or the store fails.
pub(super) async fn search(
    shared: &GatewayState,
    space: &Space,
    text: &str,
    filter: &Filter,
    after: Option<ExecutionId>,
) -> Result<api::Executions, Error> {
    let mut page = api::Executions {
        executions: Vec::new(),
        next: None,
    };
    if ExecutionId::is_suffix(text) {
        let jobs = shared
            .emitter
            .executions()
            .list(space, filter, after, SCANNED_MAX);
        page = add_to_page(
            shared,
            (space, filter, None),
            (after, SCANNED_MAX),
            jobs.await?,
        )
        .await?;
        page.executions
            .retain(|execution| execution.id.to_string().ends_with(text));
    }
    if after.is_none() {
        let mut keys = Vec::new();
        for function_id in functions(shared, space, filter)? {
            // The CLI names an execution `FUNCTION/KEY`, and a key may also contain a slash itself.
            let qualified = text
                .split_once('/')
                .filter(|(id, _)| *id == function_id.as_str());
            keys.extend(qualified.map(|(_, key)| (function_id.clone(), key.to_owned())));
            keys.push((function_id, text.to_owned()));
        }
        let lookups = stream::iter(keys).map(|(function_id, key)| async move {
            let filter = Filter {
                function_id: Some(function_id),
                ..filter.clone()
            };
            with_key(shared, space, &key, filter).await
        });
        let found: Vec<Vec<Execution>> = lookups.buffered(CONCURRENT_READS).try_collect().await?;
        page.executions.splice(..0, found.into_iter().flatten());
        page.executions
            .sort_by_key(|execution| std::cmp::Reverse(execution.id));
        page.executions.dedup_by_key(|execution| execution.id);
    }
    Ok(page)
}

fn functions(
    shared: &GatewayState,
    space: &Space,
    filter: &Filter,
) -> Result<Vec<FunctionId>, Error> {
    if let Some(id) = &filter.function_id {
        return Ok(vec![id.clone()]);
    }
    let registry = shared.node.registry();
    let all = registry
        .functions
        .of_space(space.as_str())
        .take(FUNCTIONS_MAX + 1);
    let ids: Vec<_> = all
        .map(|registered| registered.function.function_id.clone())
        .collect();
    if ids.len() > FUNCTIONS_MAX {
        return Err(Error::invalid(format!(
            "function is missing, expected one for a search in a space with more than {FUNCTIONS_MAX} functions"
        )));
    }
    Ok(ids)
}

/// Returns the job and the workflow with this key, for the function of the filter.
async fn with_key(
    shared: &GatewayState,
    space: &Space,
    key: &str,
    filter: Filter,
) -> Result<Vec<Execution>, Error> {
    let mut job = None;
    if let Some(function_id) = &filter.function_id {
        job = shared
            .emitter
            .executions()
            .with_key(space, function_id, key)
            .await?;
    }
    job.take_if(|job| !filter.accepts(job) || filter.since_ms > Some(job.accepted_at_ms));
    let page = api::Executions {
        executions: Vec::from_iter(job),
        next: None,
    };
    let selection = (space, &filter, Some(name_of_key(key)));
    Ok(add_to_page(shared, selection, (None, 2), page)
        .await?
        .executions)
}
