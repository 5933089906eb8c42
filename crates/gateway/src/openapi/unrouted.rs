//! Describes the operations that bypass the router and are handled elsewhere.

use protocol::api::{Accepted, BatchRequest, BatchResults, Errors, InvokeError, InvokeRequest};
use serde_json::Value;
use utoipa::{OpenApi, ToSchema};

/// The invocations of the functions API.
#[derive(OpenApi)]
#[openapi(paths(invoke, invoke_batch, function_get, function_post))]
pub(super) struct Functions;

/// The events API.
#[derive(OpenApi)]
#[openapi(paths(emit, http_get, http_post))]
pub(super) struct Events;

/// The result of a function.
#[derive(ToSchema)]
#[expect(
    dead_code,
    reason = "only describes the response, which crates/gateway-core/src/invoke.rs writes"
)]
struct Invoked {
    /// `Function invoked successfully`.
    message: String,
    /// The function's JSON, or its text as a string, or its bytes in base64.
    result: Value,
    /// `base64` if the result is binary.
    encoding: Option<String>,
}

/// Invoke a function.
///
/// With `Prefer: respond-async`, or `"async": true`, the response does not wait for the result.
#[utoipa::path(
    post,
    path = "/invoke",
    operation_id = "invoke",
    tag = "functions",
    params(
        ("space" = Option<String>, Header, description = "The function's space, unless the body has one"),
        ("prefer" = Option<String>, Header, description = "`respond-async`: do not wait for the result"),
        ("idempotency-key" = Option<String>, Header, description = "For an asynchronous call: calls with the same key share one execution"),
    ),
    request_body = InvokeRequest,
    responses(
        (status = 200, description = "The function's result", body = Invoked, headers(("x-hearth-warning" = Option<String>, description = "Input that was ignored"))),
        (status = 202, description = "The call is queued; `location` is the path of its execution", body = Accepted, headers(("x-hearth-warning" = Option<String>, description = "Input that was ignored"))),
        (status = 400, description = "The request is invalid, or a synchronous call has a delay", body = InvokeError),
        (status = 404, description = "There is no such function", body = InvokeError),
        (status = 422, description = "The idempotency key was already used with a different payload", body = InvokeError),
        (status = 502, description = "The function failed, or could not be started or reached", body = InvokeError),
        (status = 504, description = "The deadline passed", body = InvokeError),
    ),
)]
#[expect(dead_code, reason = "it carries the description")]
fn invoke() {}

/// Queue up to 1,000 invocations of a function.
///
/// If an item is invalid, the whole batch is rejected. Otherwise each item is accepted or rejected individually.
#[utoipa::path(
    post,
    path = "/invoke/batch",
    operation_id = "invoke_batch",
    tag = "functions",
    params(("space" = Option<String>, Header, description = "The function's space, unless the body has one")),
    request_body = BatchRequest,
    responses(
        (status = 202, description = "All items are queued", body = BatchResults, headers(("x-hearth-warning" = Option<String>, description = "Input that was ignored"))),
        (status = 207, description = "Some or all items were rejected, so check each result for an `error`. If all were rejected, the response has `x-hearth-warning`, and `retry-after` if a retry can succeed", body = BatchResults),
        (status = 404, description = "There is no such function", body = InvokeError),
    ),
)]
#[expect(dead_code, reason = "it carries the description")]
fn invoke_batch() {}

/// Send a request to a function, and get its own response.
///
/// Hearth's own errors have the header `x-hearth-error`.
#[utoipa::path(
    get,
    path = "/function/{name}/{path}",
    operation_id = "function_get",
    tag = "functions",
    params(
        ("name" = String, Path, description = "The function's ID, optionally with a version or alias"),
        ("path" = String, Path, description = "The path that the function receives, of any number of segments"),
        ("space" = Option<String>, Header, description = "The function's space"),
    ),
    responses(
        (status = 200, description = "The function's response, which can also have another status"),
        (status = 400, description = "The name is invalid, or the function is a worker or a workflow", body = InvokeError),
        (status = 404, description = "There is no such function", body = InvokeError),
        (status = 502, description = "The function could not be started or reached", body = InvokeError),
        (status = 504, description = "The deadline passed", body = InvokeError),
    ),
)]
#[expect(dead_code, reason = "it carries the description")]
fn function_get() {}

/// Send a request to a function, and get its own response.
///
/// `PUT`, `PATCH`, `DELETE`, `HEAD` and `OPTIONS` work the same way. Hearth's own errors have the header `x-hearth-error`.
#[utoipa::path(
    post,
    path = "/function/{name}/{path}",
    operation_id = "function_post",
    tag = "functions",
    params(
        ("name" = String, Path, description = "The function's ID, optionally with a version or alias"),
        ("path" = String, Path, description = "The path that the function receives, of any number of segments"),
        ("space" = Option<String>, Header, description = "The function's space"),
    ),
    request_body(content = Value, description = "The request body for the function, of any media type"),
    responses(
        (status = 200, description = "The function's response, which can also have another status"),
        (status = 400, description = "The name is invalid, or the function is a worker or a workflow", body = InvokeError),
        (status = 404, description = "There is no such function", body = InvokeError),
        (status = 502, description = "The function could not be started or reached", body = InvokeError),
        (status = 504, description = "The deadline passed", body = InvokeError),
    ),
)]
#[expect(dead_code, reason = "it carries the description")]
fn function_post() {}

/// Emit an event, or call the function that subscribed to this path.
///
/// The `Event` header or the CloudEvents 1.0 headers specify the event type. A request without them goes to the
/// function that is subscribed to `POST` on this path. Paths other than `/` work as well.
#[utoipa::path(
    post,
    path = "/",
    operation_id = "emit",
    tag = "events",
    params(
        ("event" = Option<String>, Header, description = "The type of a custom event"),
        ("space" = Option<String>, Header, description = "The space whose subscribers get the event"),
        ("ce-specversion" = Option<String>, Header, description = "`1.0`, for a CloudEvent in binary mode"),
        ("ce-type" = Option<String>, Header, description = "The type of the CloudEvent"),
        ("ce-source" = Option<String>, Header, description = "The source of the CloudEvent"),
        ("ce-id" = Option<String>, Header, description = "The id of the CloudEvent"),
        ("ce-partitionkey" = Option<String>, Header, description = "The event's group. The events of a group are delivered in order"),
        ("idempotency-key" = Option<String>, Header, description = "Events with the same key are queued only once"),
    ),
    request_body(content = Value, description = "The event's data"),
    responses(
        (status = 200, description = "The subscribed function's response"),
        (status = 202, description = "The event is queued for each of its subscribers", headers(("x-hearth-warning" = Option<String>, description = "Set if the event has no subscribers"))),
        (status = 404, description = "No function is subscribed to this request", body = Errors),
        (status = 422, description = "The idempotency key was already used with a different body", body = Errors),
    ),
)]
#[expect(dead_code, reason = "it carries the description")]
fn emit() {}

/// Call the function that subscribed to this path.
#[utoipa::path(
    get,
    path = "/{path}",
    operation_id = "http_get",
    tag = "events",
    params(("path" = String, Path, description = "The path, of any number of segments")),
    responses(
        (status = 200, description = "The function's response, which can also have another status"),
        (status = 404, description = "No function is subscribed to this request", body = Errors),
    ),
)]
#[expect(dead_code, reason = "it carries the description")]
fn http_get() {}

/// Call the function that subscribed to this path.
///
/// `PUT`, `PATCH`, `DELETE`, `HEAD` and `OPTIONS` work the same way.
#[utoipa::path(
    post,
    path = "/{path}",
    operation_id = "http_post",
    tag = "events",
    params(("path" = String, Path, description = "The path, of any number of segments")),
    request_body(content = Value, description = "The request body for the function"),
    responses(
        (status = 200, description = "The function's response, which can also have another status"),
        (status = 202, description = "The event is queued for an asynchronous typed subscription"),
        (status = 404, description = "No function is subscribed to this request", body = Errors),
    ),
)]
#[expect(dead_code, reason = "it carries the description")]
fn http_post() {}
