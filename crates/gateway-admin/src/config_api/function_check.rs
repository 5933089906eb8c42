//! Sends a `GET` directly to a function, or only starts it, so that it can be tested before it receives traffic.

use std::sync::Arc;

use actors::invoker;
use axum::body::Bytes;
use axum::extract::{Request, State};
use gateway_core::{Error, GatewayState, PathParams, Requester};
use protocol::api::{CheckFunction, Errors, FunctionChecked};
use protocol::id::InvalidId;
use protocol::invocation::{AnswerRule, Call, TraceContext};
use protocol::subscription::PATH_BYTES_MAX;
use protocol::{ErrorCode, FunctionId, InvocationId, Space};
use releases::{HttpCheck, check_start};

use super::{JsonLine, read_json};

/// Send a `GET` request to a function and report the response status, or only start an instance.
#[utoipa::path(
    post,
    operation_id = "check_function",
    path = "/v1/spaces/{space}/functions/{id}/check",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    request_body = CheckFunction,
    responses(
        (status = 200, description = "The function's response status, or the reason why it did not respond", body = FunctionChecked),
        (status = 400, description = "The path is not valid", body = Errors),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn check(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    request: Request,
) -> Result<JsonLine<FunctionChecked>, Error> {
    // This does not count for the function, so that it can still be checked when it has reached its share.
    let _in_flight = shared.in_flight.enter(Requester::of_space(&space))?;
    let CheckFunction { path } =
        read_json(&shared, request, "an object with an optional path").await?;
    let not_found = |_: InvalidId| Error::function_not_found(&id);
    let mut request = invoker::Request {
        id: InvocationId::random(),
        space: space.parse::<Space>().map_err(not_found)?,
        function_id: id.parse::<FunctionId>().map_err(not_found)?,
        version: None,
        payload: Bytes::new(),
        content_type: String::new(),
        call: path.clone().map(get_call).transpose()?.map(Arc::new),
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    let registered = shared
        .node
        .registry()
        .function(&request.space, &request.function_id)
        .cloned();
    let Some(path) = path else {
        let registered = registered.ok_or_else(|| Error::function_not_found(&id))?;
        let started = Box::pin(check_start(&shared.changes, &registered.function)).await;
        let error = started.err().map(|failure| failure.message);
        return Ok(JsonLine(FunctionChecked {
            status: None,
            error,
        }));
    };
    // A server with `health` serves plain requests whatever its event format, because periodic checks require that.
    let check = registered
        .as_ref()
        .map(|registered| &*registered.function)
        .filter(|function| function.health.is_none())
        .map(|function| HttpCheck {
            function,
            host: None,
        });
    if let Some(check) = &check
        && let Some(payload) = check.event(&path, &request.id, shared.emitter.aws_account())
    {
        request.payload = payload;
        request.content_type = "application/json".to_owned();
        request.call = None;
    }
    let outcome = shared.node.invoke(request).await;
    shared.invocations.record(&outcome);
    let (status, error) = match outcome {
        Ok(completed) => {
            let reply = &completed.reply;
            (
                Some(check.map_or(reply.status, |check| check.status(reply))),
                None,
            )
        }
        Err(failed) if failed.failure.code == ErrorCode::FunctionNotFound => {
            return Err(Error::from(failed.failure));
        }
        Err(failed) => (None, Some(failed.failure.message)),
    };
    Ok(JsonLine(FunctionChecked { status, error }))
}

/// Builds the request of a check, and rejects a path that is not valid.
pub(super) fn get_call(path: String) -> Result<Call, Error> {
    let call = Call {
        method: "GET".to_owned(),
        target: path,
        answer: AnswerRule::Whole,
        ..Call::default()
    };
    if call.target.len() <= PATH_BYTES_MAX && call.is_well_formed() {
        return Ok(call);
    }
    let shown: String = call.target.chars().take(100).collect();
    Err(Error::invalid(format!(
        "path is {shown:?}, expected a slash and at most {PATH_BYTES_MAX} visible characters"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_cannot_change_the_request() {
        assert_eq!(get_call("/a?b=1".to_owned()).unwrap().target, "/a?b=1");
        let long = "/".repeat(PATH_BYTES_MAX + 1);
        for path in ["", "a", "/a b", "/ HTTP/1.1\r\nx: y", long.as_str()] {
            assert!(get_call(path.to_owned()).is_err(), "{path}");
        }
    }
}
