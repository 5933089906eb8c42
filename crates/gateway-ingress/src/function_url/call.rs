//! Calls the function behind a URL, and converts its buffered or streamed result to a response.

use actors::invoker::CompletedInvocation;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use gateway_core::{AnswerBody, Error, GatewayState, qualified};
use http::{HeaderMap, HeaderValue, Method, Response, header};
use protocol::event::lambda_proxy::{Answer, Format, HeadReader, IamCaller, decode_url_answer};
use protocol::event::{DEFAULT_DATA_TYPE, EncodedEvent, Payload};
use protocol::function::Contract;
use protocol::function_url::InvokeMode;
use protocol::invocation::{AnswerRule, Body, BodyStream, Call};
use protocol::{Component, Effect, ErrorCode, Failure, FunctionUrl, InvocationId, Qualifier};

use crate::arrival::BufferedRequest;
use crate::call::{Cause, FunctionCall};
use crate::{plugins, response};

/// Runs the function for a request. Plugins and subscribers of system events see it as an `http` event.
pub(super) async fn run(
    shared: &GatewayState,
    id: &InvocationId,
    url: &FunctionUrl,
    arrival: &mut BufferedRequest,
    caller: Option<&IamCaller>,
) -> Result<Response<AnswerBody>, Error> {
    // A public URL forwards even a Hearth credential, but only to its function, not to plugins or subscribers.
    let mut withheld = Vec::new();
    if shared.requires_token {
        let fields = &mut arrival.parts.headers;
        withheld.extend(fields.get_all(header::AUTHORIZATION).iter().cloned());
        fields.remove(header::AUTHORIZATION);
    }
    // Leave malformed JSON for the function to handle.
    let mut payload = arrival
        .payload()
        .unwrap_or_else(|_| Payload::Bytes(arrival.body.clone()));
    plugins::run_received_plugins(shared, id, arrival, &mut payload).await?;
    let arrival = &*arrival;
    let in_flight = &arrival.in_flight;
    let event = arrival.http_event(id, payload, None);
    if shared.emitter.has_received_subscribers() {
        arrival.notify_received(shared, &event);
    }
    let space = &url.space;
    let function_id = &url.function_id;
    let invoking = plugins::run_invoking_plugins(shared, arrival, &event, space, function_id).await;
    let changed = invoking.changed.as_ref();
    let (arrival, event) = changed.map_or((arrival, &event), |changed| (&changed.0, &changed.1));
    let registry = shared.node.registry();
    let fields = &arrival.parts.headers;
    let registered = registry
        .function(space, function_id)
        .ok_or_else(Error::url_forbidden)?;
    let qualifier = url
        .alias
        .clone()
        .map_or(Qualifier::Latest, Qualifier::Alias);
    let version = qualified::resolve(&registry, space, function_id, &qualifier, fields)?;
    let call = FunctionCall {
        shared,
        id,
        in_flight,
        fields,
        cause: Cause::Event(event),
        space,
        function_id,
        version,
        is_latest_named: false,
        begun: None,
    };
    invoking.outcome.map_err(|failure| call.refused(failure))?;
    let encoded = EncodedEvent {
        payload: encode(shared, id, arrival, caller, &withheld)?,
        content_type: "application/json".to_owned(),
        call: match registered.function.contract() {
            Some(Contract::Lambda) => lambda_call(shared, url, &arrival.parts.method),
            _ => Call::default(),
        },
    };
    let mut completed = call
        .run_for(encoded, Some(arrival.http_summary(true)))
        .await?;
    let mut response = respond(&call, &mut completed).await?;
    shared.describe(response.headers_mut(), &completed);
    qualified::set_version_header(response.headers_mut(), version);
    Ok(response)
}

fn encode(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &BufferedRequest,
    caller: Option<&IamCaller>,
    authorization: &[HeaderValue],
) -> Result<Bytes, Error> {
    let mut request = arrival.as_lambda_request(shared, id.as_str());
    request.caller = caller;
    for value in authorization {
        let value = Bytes::copy_from_slice(value.as_bytes());
        request.headers.push(("authorization".to_owned(), value));
    }
    let payload = Format::ApigatewayV2.encode(&request);
    let bytes_max = shared.lambda.payload_max.as_u64();
    if payload.len() as u64 <= bytes_max {
        Ok(payload)
    } else {
        Err(Error::url_event_too_large(payload.len(), bytes_max))
    }
}

/// How a function with the contract `lambda` is called.
fn lambda_call(shared: &GatewayState, url: &FunctionUrl, method: &Method) -> Call {
    let mut call = Call::default();
    if url.invoke_mode == InvokeMode::ResponseStream && method != Method::HEAD {
        call.answer = AnswerRule::Whole;
        call.may_stream = true;
    }
    if let Some(alias) = &url.alias {
        let resource = format!("function:{}:{alias}", url.function_id);
        let arn = shared.emitter.aws_account().arn("lambda", &resource);
        let name = "lambda-runtime-invoked-function-arn";
        call.headers.push(name, arn);
    }
    call
}

async fn respond(
    call: &FunctionCall<'_>,
    completed: &mut CompletedInvocation,
) -> Result<Response<AnswerBody>, Error> {
    let reply = std::mem::take(&mut completed.reply);
    let node = &*completed.node;
    let content_type = reply.content_type.as_deref();
    let body = match reply.body {
        Body::Whole(body) => body,
        Body::Stream(chunks) => return respond_with_stream(chunks, content_type, node).await,
    };
    let failed = |why: String| {
        let code = ErrorCode::FunctionFailed;
        let component = Component::Function;
        call.refused(Failure::new(code, component, Effect::Finished, why).at_node(node))
    };
    // A call that may stream returns a runtime error as its response. The client must not see the stack trace.
    if reply.status >= 300 {
        return Err(failed(format!("{:.512}", String::from_utf8_lossy(&body))));
    }
    let bytes = body.len() as u64;
    let bytes_max = call.shared.lambda.answer_max.as_u64();
    if bytes > bytes_max {
        return Err(failed(format!(
            "the response has {bytes} bytes, expected at most {bytes_max} (lambda.answer_max)"
        )));
    }
    let answer = decode_url_answer(&body, content_type);
    to_response(
        answer.map_err(|why| Error::malformed_answer(&why, node))?,
        node,
    )
}

/// The stream ends at the function's time limit, which bounds each wait here.
async fn respond_with_stream(
    mut chunks: BodyStream,
    content_type: Option<&str>,
    node: &str,
) -> Result<Response<AnswerBody>, Error> {
    let (mut head, content_type) = match HeadReader::for_type(content_type) {
        Some(reader) => (read_head(reader, &mut chunks, node).await?, None),
        None => {
            // Wait for the first chunk, so that an earlier failure can still produce an error status.
            let first = chunks.try_next().await.map_err(Error::stream_failed)?;
            let headers = Vec::new();
            let body = first.unwrap_or_default();
            (
                Answer {
                    status: 200,
                    headers,
                    body,
                },
                content_type,
            )
        }
    };
    if matches!(head.status, 204 | 205 | 304) {
        // These statuses have no body, but dropping the stream early would stop the instance.
        while let Some(Ok(_)) = chunks.next().await {}
        return to_response(head, node);
    }
    if !head.has_header("content-type") {
        let content_type = content_type.unwrap_or(DEFAULT_DATA_TYPE).to_owned();
        head.headers.push(("content-type".to_owned(), content_type));
    }
    let first = Some(std::mem::take(&mut head.body)).filter(|first| !first.is_empty());
    let body = BodyStream::new(
        None,
        chunks.deadline(),
        stream::iter(first.map(Ok)).chain(chunks),
    );
    Ok(to_response(head, node)?.map(|_| AnswerBody::Stream(body)))
}

async fn read_head(
    mut reader: HeadReader,
    chunks: &mut BodyStream,
    node: &str,
) -> Result<Answer, Error> {
    while let Some(chunk) = chunks.try_next().await.map_err(Error::stream_failed)? {
        let head = reader.push(&chunk);
        if let Some(head) = head.map_err(|why| Error::malformed_answer(&why, node))? {
            return Ok(head);
        }
    }
    Err(Error::malformed_answer(&reader.incomplete(), node))
}

fn to_response(answer: Answer, node: &str) -> Result<Response<AnswerBody>, Error> {
    let response = response::from_answer(answer, HeaderMap::new());
    response.map_err(|why| Error::malformed_answer(&why, node))
}
