//! `invoke` events: runs one function, and responds with the body of its result alone.

use gateway_core::executions::IDEMPOTENCY_KEY;
use gateway_core::{AnswerBody, Error, GatewayState, headers, qualified, warnings};
use http::{HeaderMap, Response};
use protocol::{Event, InvocationId, Qualifier, Space};

use crate::arrival::BufferedRequest;
use crate::call::{Cause, FunctionCall};
use crate::{dispatch, response};

/// Handles an `invoke` event. The function must have a subscription for it, on exactly this path.
pub(crate) async fn answer(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &BufferedRequest,
    event: Event,
) -> Result<Response<AnswerBody>, Error> {
    let fields = &arrival.parts.headers;
    let registry = shared.node.registry();
    if !registry.is_loaded {
        return Err(Error::not_loaded());
    }
    let not_found = || Error::not_found("function or subscription not found");
    let parse_space = |text: &str| text.parse::<Space>().map_err(|_| not_found());
    let space = match text(fields, &headers::SPACE) {
        "" => Space::default_space(),
        name => parse_space(name).inspect_err(|_| shared.events.received("", "invoke"))?,
    };
    // Clients must not choose the labels of metrics.
    let known = if registry.functions.has_space(&space) {
        space.as_str()
    } else {
        ""
    };
    shared.events.received(known, "invoke");
    let answered = run(shared, id, arrival, event, &space).await;
    shared.events.processed(known, "invoke");
    answered
}

async fn run(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &BufferedRequest,
    mut event: Event,
    space: &Space,
) -> Result<Response<AnswerBody>, Error> {
    let not_found = || Error::not_found("function or subscription not found");
    let registry = shared.node.registry();
    let fields = &arrival.parts.headers;
    let (function_id, qualifier) =
        Qualifier::split(text(fields, &dispatch::FUNCTION_ID)).map_err(|_| not_found())?;
    let path = arrival.target.event_path();
    let subscription = registry
        .subscriptions
        .invoke_route(space, &function_id, &path);
    let alias = subscription.ok_or_else(not_found)?.alias.clone();
    // A subscription to an alias exposes only that alias.
    let qualifier = match (alias.map(Qualifier::Alias), qualifier) {
        (Some(alias), Some(named)) if alias != named => return Err(not_found()),
        (alias, named) => alias.or(named),
    };
    let version = match &qualifier {
        Some(qualifier) => qualified::resolve(&registry, space, &function_id, qualifier, fields)?,
        None => None,
    };
    let registered = registry.at(space, &function_id, version);
    let registered = registered.ok_or_else(not_found)?;
    let plugin_result = shared
        .emitter
        .run_invoking_plugins(space, &function_id, &mut event);
    let plugin_result = plugin_result.await;
    let call = FunctionCall {
        shared,
        id,
        in_flight: &arrival.in_flight,
        fields,
        cause: Cause::Event(&event),
        space,
        function_id: &function_id,
        version,
        is_latest_named: qualifier == Some(Qualifier::Latest),
        begun: None,
    };
    plugin_result.map_err(|failure| call.refused(failure))?;
    let encoded = arrival.encode(shared, &event, &registered.function, false)?;
    let completed = call.run(encoded).await?;
    let mut response = response::bare(
        completed.reply.body.expect_whole().clone(),
        HeaderMap::new(),
    );
    shared.describe(response.headers_mut(), &completed);
    if qualifier.is_some() {
        qualified::set_version_header(response.headers_mut(), version);
    }
    if fields.contains_key(IDEMPOTENCY_KEY) {
        let warning =
            "the Idempotency-Key header was ignored, because an invoke event is not queued";
        warnings::append(response.headers_mut(), [warning]);
    }
    Ok(response)
}

fn text<'a>(fields: &'a HeaderMap, name: &http::HeaderName) -> &'a str {
    let value = fields.get(name);
    value
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}
