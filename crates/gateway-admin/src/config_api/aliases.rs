//! Aliases: names for versions of functions. An alias can split its calls between versions, and be rolled back.

use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use catalog::VersionError;
use gateway_core::{Error, GatewayState, PathParams, warnings};
use http::{HeaderMap, StatusCode, Uri};
use protocol::api::{self, Errors, NodeScaling};
use protocol::{Alias, AliasName, FunctionId, Space, Version};
use releases::AliasChange;
use store::Revision;
use tokio::time::timeout;

use super::versions::invalid;
use super::{JsonLine, etag, no_content_response, read_body};
use crate::graceful::{self, GracefulOption};

/// How long a change waits for the nodes' reports, which it only needs for a warning.
const REPORT_TIME_MAX: Duration = Duration::from_secs(1);

/// List the aliases of a function.
#[utoipa::path(
    get,
    operation_id = "list_aliases",
    path = "/v1/spaces/{space}/functions/{id}/aliases",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function")),
    responses(
        (status = 200, description = "The aliases, by name", body = api::Aliases),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<JsonLine<api::Aliases>, Error> {
    let stored = shared.catalog().aliases(&space, &id).await?;
    let aliases = stored
        .into_iter()
        .map(|stored| Arc::unwrap_or_clone(stored.record));
    Ok(JsonLine(api::Aliases {
        aliases: aliases.collect(),
    }))
}

/// Read an alias.
#[utoipa::path(
    get,
    operation_id = "read_alias",
    path = "/v1/spaces/{space}/functions/{id}/aliases/{name}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function"), ("name" = AliasName, Path, description = "The alias's name")),
    responses(
        (status = 200, description = "The alias", body = Alias),
        (status = 404, description = "There is no such alias", body = Errors),
    ),
)]
pub(super) async fn read(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id, name)): PathParams<(String, String, String)>,
) -> Result<Response, Error> {
    let catalog = shared.catalog();
    Ok(etag::record(&catalog.alias(&space, &id, &name).await?))
}

/// Create an alias, or change the versions that it routes invocations to. Each invocation is routed by the old record or by the new one.
#[utoipa::path(
    put,
    operation_id = "set_alias",
    path = "/v1/spaces/{space}/functions/{id}/aliases/{name}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function"), ("name" = AliasName, Path, description = "The alias's name"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`"), ("if-none-match" = Option<String>, Header, description = "With `*`, only if the alias does not exist"), GracefulOption),
    request_body = api::SetAlias,
    responses(
        (status = 200, description = "The alias", body = Alias),
        (status = 201, description = "Created", body = Alias),
        (status = 404, description = "There is no such function", body = Errors),
        (status = 409, description = "The alias exists despite `if-none-match`, the function has the maximum number of aliases, or a concurrent request changed the alias", body = Errors),
        (status = 412, description = "`if-match` does not match the current revision", body = Errors),
        (status = 502, description = "The new version failed to start, so nothing was changed", body = Errors),
    ),
)]
pub(super) async fn set(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id, name)): PathParams<(String, String, String)>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let mode = graceful::mode(request.uri())?;
    let (fields, body) = read_body(&shared, request).await?;
    let alias = parse(&space, &id, &name, &body)?;
    let expected = expected_revision(&shared, (&space, &id, &name), &fields).await?;
    let change = AliasChange::set(alias, expected, etag::must_be_new(&fields)?);
    let applied = Box::pin(shared.changes.apply(&caller, change, mode)).await?;
    let written = applied.stored;
    let mut notes = applied.notes;
    let status = if written.is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let response = (status, etag::record(&written.stored)).into_response();
    notes.extend(start_warnings(&shared, &written.stored.record).await);
    Ok(warnings::attach(response, notes))
}

/// Warns of the versions of an alias that are known not to start.
async fn start_warnings(shared: &GatewayState, alias: &Alias) -> Vec<String> {
    let id = &alias.function_id;
    let reports = timeout(REPORT_TIME_MAX, shared.node.scaling(&alias.space, id));
    let nodes = reports.await.unwrap_or_default();
    let failing = alias
        .versions()
        .filter(|&version| fails_to_start(&nodes, version));
    let found = failing.map(|version| {
        format!("version {version} failed at its last start, so its calls may fail: see `hearth logs {id}`")
    });
    found.collect()
}

/// Whether a version has no instance, and its latest start on any node has failed.
fn fails_to_start(nodes: &[NodeScaling], version: Version) -> bool {
    let mut instances = nodes.iter().flat_map(|node| &node.instances);
    let decisions = nodes.iter().flat_map(|node| &node.decisions);
    // A start that is still running has no result yet. Any decision about an instance shows that one has succeeded.
    let latest = decisions
        .filter(|decision| decision.version == Some(version))
        .filter(|decision| decision.instance.is_some() || decision.action == "fail")
        .max_by_key(|decision| decision.at_ms);
    latest.is_some_and(|decision| decision.instance.is_none())
        && !instances.any(|instance| instance.version == Some(version))
}

/// Delete an alias; its versions remain.
#[utoipa::path(
    delete,
    operation_id = "delete_alias",
    path = "/v1/spaces/{space}/functions/{id}/aliases/{name}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function"), ("name" = AliasName, Path, description = "The alias's name"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`")),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such alias", body = Errors),
        (status = 409, description = "A subscription, schedule or destination uses the alias, or a concurrent request changed it", body = Errors),
        (status = 412, description = "`if-match` does not match the current revision", body = Errors),
    ),
)]
pub(super) async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id, name)): PathParams<(String, String, String)>,
    fields: HeaderMap,
) -> Result<Response, Error> {
    let expected = expected_revision(&shared, (&space, &id, &name), &fields).await?;
    let catalog = shared.catalog();
    catalog.delete_alias(&space, &id, &name, expected).await?;
    Ok(no_content_response())
}

/// Roll back an alias to its previous version. Repeat to undo.
#[utoipa::path(
    post,
    operation_id = "roll_back_alias",
    path = "/v1/spaces/{space}/functions/{id}/aliases/{name}/rollback",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function"), ("name" = AliasName, Path, description = "The alias's name"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`"), GracefulOption),
    responses(
        (status = 200, description = "The alias", body = Alias),
        (status = 404, description = "There is no such alias", body = Errors),
        (status = 409, description = "The alias has no previous version, that version was deleted, or a concurrent request changed the alias", body = Errors),
        (status = 412, description = "`if-match` does not match the current revision", body = Errors),
        (status = 502, description = "The new version failed to start, so nothing was changed", body = Errors),
    ),
)]
pub(super) async fn roll_back(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id, name)): PathParams<(String, String, String)>,
    Extension(caller): Extension<Caller>,
    fields: HeaderMap,
    uri: Uri,
) -> Result<Response, Error> {
    let mode = graceful::mode(&uri)?;
    let expected = expected_revision(&shared, (&space, &id, &name), &fields).await?;
    let change = AliasChange::roll_back(space, id, name, expected);
    let applied = Box::pin(shared.changes.apply(&caller, change, mode)).await?;
    let response = etag::record(&applied.stored.stored);
    Ok(warnings::attach(response, applied.notes))
}

fn parse(space: &str, id: &str, name: &str, body: &[u8]) -> Result<Alias, Error> {
    let invalid_id = |error: protocol::id::InvalidId| Error::invalid(error.to_string());
    let space = space.parse().map_err(invalid_id)?;
    let id = id.parse().map_err(invalid_id)?;
    let name = name.parse().map_err(invalid_id)?;
    Alias::parse(space, id, name, body).map_err(|why| invalid(why, body))
}

async fn expected_revision(
    shared: &GatewayState,
    (space, id, name): (&str, &str, &str),
    fields: &HeaderMap,
) -> Result<Option<Revision>, Error> {
    let current = async {
        let catalog = shared.catalog();
        Ok(catalog.alias(space, id, name).await?.revision)
    };
    let function = id.to_owned();
    let name = name.to_owned();
    let changed = VersionError::AliasChanged { function, name };
    etag::expected(fields, current, catalog::Error::Version(changed)).await
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(instances: &[Value], decisions: &[&Value]) -> NodeScaling {
        let report =
            json!({"node": "n", "expected": [], "instances": instances, "decisions": decisions});
        serde_json::from_value(report).unwrap()
    }

    #[test]
    fn version_fails_to_start_until_an_instance_has_run() {
        let failed = json!({"atMs": 2, "action": "fail", "version": 2, "reason": ""});
        let retried = json!({"atMs": 3, "action": "start", "version": 2, "reason": ""});
        let of_other = json!({"atMs": 2, "action": "fail", "version": 1, "reason": ""});
        let stopped = |at_ms: u64| json!({"atMs": at_ms, "action": "stop", "instance": "i", "version": 2, "reason": ""});
        let idle = json!({"id": "i", "version": 2, "state": "idle", "idleMs": 0, "memoryMb": 1, "reclaimed": false});
        for (nodes, expected) in [
            (vec![], false),
            (vec![node(&[], &[&failed])], true),
            (vec![node(&[], &[&failed, &retried])], true),
            (vec![node(&[], &[&of_other, &retried])], false),
            (vec![node(&[], &[&failed]), node(&[], &[&stopped(1)])], true),
            (
                vec![node(&[], &[&failed]), node(&[], &[&stopped(3)])],
                false,
            ),
            (vec![node(&[], &[&failed]), node(&[idle], &[])], false),
        ] {
            let version = "2".parse().unwrap();
            assert_eq!(fails_to_start(&nodes, version), expected, "{nodes:?}");
        }
    }
}
