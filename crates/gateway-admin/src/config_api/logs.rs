//! The output of functions and the list of calls, from all nodes.

use std::borrow::Cow;
use std::sync::Arc;

use accounts::Caller;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use gateway_core::{Endless, Error, GatewayState, PathParams, Query, routes};
use http::{HeaderValue, header};
use monitor::api::CallList;
use monitor::{Filter, Position, StatusFilter};
use protocol::api::Errors;
use protocol::application::Application;
use protocol::redaction::redact_text;
use protocol::{Function, FunctionId, Space, Version};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::JsonLine;

const LINES_MAX: usize = 10_000;
const CALLS_DEFAULT: usize = 100;
const CALLS_MAX: usize = 1_000;
const SEARCH_BYTES_MAX: usize = 256;

#[derive(Default, Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(super) struct LogsQuery {
    /// Return the lines in the nodes' memory, then stream new ones. Cannot be combined with `untilMs`, `after` or `limit`.
    #[serde(default)]
    follow: bool,
    /// Only lines of this invocation. If its program does not mark its lines, all that were written while it ran.
    invocation: Option<String>,
    /// Only lines containing this text, ignoring ASCII case.
    search: Option<String>,
    /// Only lines from this time on, in milliseconds since 1970.
    since_ms: Option<u64>,
    /// Only lines up to this time.
    until_ms: Option<u64>,
    /// The cursor of the next page, from the header `x-hearth-next` of a request with the same filters.
    after: Option<String>,
    /// The maximum number of lines, from 1 to 10000 (the default). The newest lines are returned.
    limit: Option<usize>,
}

#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct SpaceLogsQuery {
    /// Only lines of this invocation. If its program does not mark its lines, all that were written while it ran.
    invocation: Option<String>,
    /// Only lines containing this text, ignoring ASCII case.
    search: Option<String>,
    /// Only lines from this time on, in milliseconds since 1970.
    since_ms: Option<u64>,
    /// Only lines up to this time.
    until_ms: Option<u64>,
    /// The cursor of the next page, from the header `x-hearth-next` of a request with the same filters.
    after: Option<String>,
    /// The maximum number of lines, from 1 to 10000 (the default). The newest lines are returned.
    limit: Option<usize>,
}

#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct CallsQuery {
    /// Only calls of this function.
    function: Option<FunctionId>,
    /// An HTTP status, or `failed` for calls with an error or a status of 500 or above, and those whose caller left (499).
    status: Option<String>,
    /// Only calls of this version.
    version: Option<Version>,
    /// Only calls that took longer than this many milliseconds.
    slower_than_ms: Option<u64>,
    /// Only calls whose path, error or invocation ID contains this text, ignoring ASCII case.
    search: Option<String>,
    /// Only calls that began from this time on, in milliseconds since 1970.
    since_ms: Option<u64>,
    /// Only calls that began up to this time.
    until_ms: Option<u64>,
    /// The cursor of the next page, from the field `next` of a request with the same filters.
    after: Option<String>,
    /// The maximum number of calls, from 1 to 1000. Defaults to 100.
    limit: Option<usize>,
}

/// The fields of a log line that filters use.
#[derive(Deserialize)]
struct LogLine<'a> {
    #[serde(default)]
    at_ms: u64,
    #[serde(default, borrow)]
    invocations: Vec<Cow<'a, str>>,
    #[serde(default, borrow)]
    text: Cow<'a, str>,
    /// Set in the notices about a node's connection, which pass every filter.
    connected: Option<bool>,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(search_space_logs))
        .routes(routes!(list_calls))
}

/// Read a function's logs, one JSON object per line.
///
/// Without parameters, or with `follow`, returns each node's most recent lines. Otherwise, searches all logs on the
/// nodes' disks.
#[utoipa::path(
    get,
    operation_id = "read_function_logs",
    path = "/v1/spaces/{space}/functions/{id}/logs",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id"), LogsQuery),
    responses(
        (status = 200, description = "The lines", body = String, content_type = "application/x-ndjson", headers(
            ("x-hearth-missing-nodes" = Option<String>, description = "The nodes whose lines are missing, in whole or in part, separated by commas"),
            ("x-hearth-truncated" = Option<String>, description = "`true` if older lines match too"),
            ("x-hearth-next" = Option<String>, description = "The cursor to pass as `after` for the older lines. Absent on the last page"),
            ("x-hearth-overlapping" = Option<String>, description = "`true` if some lines may belong to calls that overlapped `invocation` in its instance"),
            ("x-hearth-dropped" = Option<String>, description = "The number of lines of that period that nodes could not store")
        )),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn read_function_logs(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    Query(query): Query<LogsQuery>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Error> {
    let function = match shared.catalog().get::<Function>(&space, &id).await {
        Ok(stored) => stored.record,
        Err(error @ catalog::Error::NotFound { .. }) if !query.follow => {
            let found = Box::pin(search_removed(&shared, &caller, &space, &id, query)).await?;
            return found.ok_or_else(|| error.into());
        }
        Err(error) => return Err(error.into()),
    };
    let space = &function.space;
    let id = &function.function_id;
    let follow = query.follow;
    let is_narrowed = query.is_narrowed();
    if follow && (query.until_ms.is_some() || query.after.is_some() || query.limit.is_some()) {
        let why = "follow=true cannot be combined with untilMs, after or limit";
        return Err(Error::invalid(why));
    }
    let filter = query.into_filter(&caller, space.clone(), Some(id.clone()), LINES_MAX)?;
    if is_narrowed && !follow {
        return search(&shared, filter).await;
    }
    let output = shared.node.output(space, id, follow).await;
    let lines = output.lines.map(move |chunk| {
        let chunk = chunk?;
        let selected = is_narrowed.then(|| selected_lines(&chunk, &filter));
        Ok::<_, std::io::Error>(selected.unwrap_or(chunk))
    });
    let lines = if follow {
        // The stream never ends by itself, and would delay a drain.
        lines
            .take_until(shared.closing.clone().cancelled_owned())
            .left_stream()
    } else {
        lines.right_stream()
    };
    let mut response = respond(Body::from_stream(lines), &output.missing_nodes);
    if follow {
        response.extensions_mut().insert(Endless);
    }
    Ok(response)
}

/// Search the logs of all functions of a space; one JSON object per line, oldest first.
#[utoipa::path(
    get,
    operation_id = "search_space_logs",
    path = "/v1/spaces/{space}/logs",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), SpaceLogsQuery),
    responses(
        (status = 200, description = "The lines", body = String, content_type = "application/x-ndjson", headers(
            ("x-hearth-missing-nodes" = Option<String>, description = "The nodes whose lines are missing, in whole or in part, separated by commas"),
            ("x-hearth-truncated" = Option<String>, description = "`true` if older lines match too"),
            ("x-hearth-next" = Option<String>, description = "The cursor to pass as `after` for the older lines. Absent on the last page"),
            ("x-hearth-overlapping" = Option<String>, description = "`true` if some lines may belong to calls that overlapped `invocation` in its instance"),
            ("x-hearth-dropped" = Option<String>, description = "The number of lines of that period that nodes could not store")
        )),
    ),
)]
async fn search_space_logs(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
    Query(query): Query<SpaceLogsQuery>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Error> {
    let query = LogsQuery {
        follow: false,
        invocation: query.invocation,
        search: query.search,
        since_ms: query.since_ms,
        until_ms: query.until_ms,
        after: query.after,
        limit: query.limit,
    };
    let filter = query.into_filter(&caller, space, None, LINES_MAX)?;
    search(&shared, filter).await
}

/// List the calls of a space, newest first.
#[utoipa::path(
    get,
    operation_id = "list_calls",
    path = "/v1/spaces/{space}/calls",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), CallsQuery),
    responses(
        (status = 200, description = "The calls", body = CallList),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
async fn list_calls(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
    Query(query): Query<CallsQuery>,
    Extension(caller): Extension<Caller>,
) -> Result<JsonLine<CallList>, Error> {
    let common = LogsQuery {
        search: query.search,
        since_ms: query.since_ms,
        until_ms: query.until_ms,
        after: query.after,
        limit: query.limit.or(Some(CALLS_DEFAULT)),
        ..LogsQuery::default()
    };
    let mut filter = common.into_filter(&caller, space, query.function, CALLS_MAX)?;
    filter.status = query.status.as_deref().map(status_filter).transpose()?;
    filter.version = query.version;
    filter.slower_than_us = query.slower_than_ms.map(|ms| ms.saturating_mul(1_000));
    if let Some(id) = &filter.function {
        Box::pin(require_known(&shared, &filter.space, id)).await?;
    }
    Ok(JsonLine(
        shared.services()?.monitor.list_calls(filter).await,
    ))
}

impl LogsQuery {
    fn is_narrowed(&self) -> bool {
        self.invocation.is_some()
            || self.search.is_some()
            || self.since_ms.is_some()
            || self.until_ms.is_some()
            || self.after.is_some()
            || self.limit.is_some()
    }

    fn into_filter(
        self,
        caller: &Caller,
        space: Space,
        function: Option<FunctionId>,
        limit_max: usize,
    ) -> Result<Filter, Error> {
        let limit = self.limit.unwrap_or(limit_max);
        if !(1..=limit_max).contains(&limit) {
            let why = format!("limit is {limit}, expected 1 to {limit_max}");
            return Err(Error::invalid(why));
        }
        if let Some(len) = self.search.as_ref().map(String::len)
            && !(1..=SEARCH_BYTES_MAX).contains(&len)
        {
            let why = format!("search has {len} bytes, expected 1 to {SEARCH_BYTES_MAX}");
            return Err(Error::invalid(why));
        }
        let since_ms = self.since_ms.unwrap_or(0);
        let until_ms = self.until_ms.unwrap_or(u64::MAX);
        if since_ms > until_ms {
            let why = format!("sinceMs is {since_ms}, expected at most untilMs, {until_ms}");
            return Err(Error::invalid(why));
        }
        Ok(Filter {
            function,
            since_ms,
            until_ms,
            matches_redacted: self.search.is_some() && caller.is_viewer(&space),
            text: self.search,
            invocation: self.invocation,
            before: self.after.as_deref().map(parse_cursor).transpose()?,
            ..Filter::new(space, limit)
        })
    }
}

fn parse_cursor(text: &str) -> Result<Position, Error> {
    text.parse().map_err(|_| {
        Error::invalid(format!(
            "after is {text:?}, expected the cursor of the previous page"
        ))
    })
}

fn status_filter(text: &str) -> Result<StatusFilter, Error> {
    match text.parse::<u16>() {
        Ok(status @ 100..=999) => Ok(StatusFilter::Is(status)),
        _ if text == "failed" => Ok(StatusFilter::Failed),
        _ => Err(Error::invalid(format!(
            "status is {text:?}, expected failed or a status such as 404"
        ))),
    }
}

/// Searches the lines of a function that a release has removed; `None` if the nodes have none.
async fn search_removed(
    shared: &GatewayState,
    caller: &Caller,
    space: &str,
    id: &str,
    query: LogsQuery,
) -> Result<Option<Response>, Error> {
    let (Ok(space), Ok(id)) = (space.parse::<Space>(), id.parse::<FunctionId>()) else {
        return Ok(None);
    };
    if !has_kept_records(shared, &space, &id).await? {
        return Ok(None);
    }
    let filter = query.into_filter(caller, space, Some(id), LINES_MAX)?;
    search(shared, filter).await.map(Some)
}

/// Checks that a function exists, or that a release has removed it and the nodes have records of it.
async fn require_known(shared: &GatewayState, space: &Space, id: &FunctionId) -> Result<(), Error> {
    let catalog = shared.catalog();
    let Err(error) = catalog.get::<Function>(space.as_str(), id.as_str()).await else {
        return Ok(());
    };
    let is_missing = matches!(error, catalog::Error::NotFound { .. });
    if is_missing && has_kept_records(shared, space, id).await? {
        return Ok(());
    }
    Err(error.into())
}

/// Whether the nodes have lines or calls of a function that does not exist.
async fn has_kept_records(
    shared: &GatewayState,
    space: &Space,
    id: &FunctionId,
) -> Result<bool, Error> {
    let applications = shared.catalog().list::<Application>(space.as_str()).await?;
    if applications.is_empty() {
        return Ok(false);
    }
    let any = || Filter {
        function: Some(id.clone()),
        ..Filter::new(space.clone(), 1)
    };
    let monitor = &shared.services()?.monitor;
    let has_lines = !monitor.search_lines(any()).await.records.is_empty();
    Ok(has_lines || !monitor.list_calls(any()).await.calls.is_empty())
}

async fn search(shared: &GatewayState, filter: Filter) -> Result<Response, Error> {
    let is_of_one_call = filter.invocation.is_some();
    let found = shared.services()?.monitor.search_lines(filter).await;
    let mut body = Vec::new();
    for line in &found.records {
        serde_json::to_writer(&mut body, line).expect("a line has only texts and numbers");
        body.push(b'\n');
    }
    let mut response = respond(Body::from(body), &found.missing_nodes);
    let fields = response.headers_mut();
    if let Some(next) = found.next {
        let next =
            HeaderValue::try_from(next.to_string()).expect("a cursor has only digits and hyphens");
        fields.insert("x-hearth-next", next);
        fields.insert("x-hearth-truncated", HeaderValue::from_static("true"));
    }
    if is_of_one_call && found.records.iter().any(|line| line.invocations.len() > 1) {
        fields.insert("x-hearth-overlapping", HeaderValue::from_static("true"));
    }
    if found.dropped > 0 {
        fields.insert("x-hearth-dropped", HeaderValue::from(found.dropped));
    }
    Ok(response)
}

fn respond(lines: Body, missing_nodes: &[String]) -> Response {
    let content_type = HeaderValue::from_static("application/x-ndjson");
    let mut response = ([(header::CONTENT_TYPE, content_type)], lines).into_response();
    if !missing_nodes.is_empty() {
        let names = missing_nodes.join(", ").replace(char::is_control, "?");
        let names = HeaderValue::from_str(&names).expect("the text has no control characters");
        let fields = response.headers_mut();
        fields.insert("x-hearth-missing-nodes", names);
    }
    response
}

/// Selects the whole lines that pass a filter.
fn selected_lines(lines: &[u8], filter: &Filter) -> Bytes {
    let wanted = filter.text.as_deref().map(str::to_ascii_lowercase);
    let wanted = wanted.as_deref();
    let invocation = filter.invocation.as_deref();
    let contains = |line: &str, text: &str| {
        let shown = if filter.matches_redacted {
            redact_text(line)
        } else {
            line.into()
        };
        shown.to_ascii_lowercase().contains(text)
    };
    let selected = lines.split_inclusive(|byte| *byte == b'\n').filter(|line| {
        serde_json::from_slice::<LogLine<'_>>(line).is_ok_and(|line| {
            if line.connected.is_some() {
                return true;
            }
            line.at_ms >= filter.since_ms
                && invocation
                    .is_none_or(|id| line.invocations.iter().any(|invocation| invocation == id))
                && wanted.is_none_or(|text| contains(&line.text, text))
        })
    });
    selected.collect::<Vec<_>>().concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followed_lines_are_selected_by_invocation_and_text() {
        let lines = [
            r#"{"text":"one","invocations":["a"]}"#,
            r#"{"text":"\"a\"","invocations":["b"]}"#,
            r#"{"text":"Both","invocations":["b","a"]}"#,
            r#"{"text":"of the node"}"#,
            "broken",
        ];
        let all = lines.map(|line| format!("{line}\n")).concat();
        let select = |invocation: Option<&str>, text: Option<&str>| {
            let mut filter = Filter::new(Space::default_space(), 1);
            filter.invocation = invocation.map(str::to_owned);
            filter.text = text.map(str::to_owned);
            selected_lines(all.as_bytes(), &filter)
        };
        let expected = format!("{}\n{}\n", lines[0], lines[2]);
        assert_eq!(select(Some("a"), None), expected.as_bytes());
        assert_eq!(select(None, Some("bOTH")), format!("{}\n", lines[2]));
        assert_eq!(select(Some("c"), None), "");
    }

    #[test]
    fn notice_about_a_lost_node_passes_every_filter() {
        let notice = br#"{"at_ms":1,"text":"lost the connection","connected":false}"#;
        let mut filter = Filter::new(Space::default_space(), 1);
        filter.since_ms = 2;
        filter.text = Some("other".to_owned());
        assert_eq!(selected_lines(notice, &filter), &notice[..]);
    }

    #[test]
    fn malformed_cursor_is_rejected() {
        assert_eq!(parse_cursor("1-2-3").unwrap().to_string(), "1-2-3");
        for text in ["", "1", "1-2", "1-2-3-4", "a-b-c", "-1-2"] {
            assert!(parse_cursor(text).is_err(), "{text}");
        }
    }

    #[test]
    fn viewer_follows_lines_by_their_visible_text_only() {
        let line = br#"{"text":"GET /cart cookie: s3cret"}"#;
        for (text, is_viewer, is_found) in [
            ("s3c", false, true),
            ("s3c", true, false),
            ("cart", true, true),
        ] {
            let mut filter = Filter::new(Space::default_space(), 1);
            filter.text = Some(text.to_owned());
            filter.matches_redacted = is_viewer;
            assert_eq!(
                !selected_lines(line, &filter).is_empty(),
                is_found,
                "{text}"
            );
        }
    }
}
