//! The program that the instances of the load tests run. The path of a request, or the payload of a job, says what it does.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use actors::Invoker;
use actors::invoker::Request;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use protocol::invocation::{Body, BodyStream, Call, Chain, TraceContext, WaitingCall};
use protocol::{Component, Effect, ErrorCode, Failure, Invocation, InvocationId, Reply};
use providers::Error;
use serde_json::Value;
use tokio::time::sleep;

use super::runtime::{FakeRuntime, Instance};

/// What a download sends each second. It is also a WebSocket frame with one byte of text.
pub(super) const CHUNK: &[u8] = b"\x81\x01x";

/// The function that `/fan-out` calls.
pub(super) const CHILD: &str = "child";

/// A parent call that never times out before its children.
#[derive(Debug)]
struct Parent;

impl WaitingCall for Parent {
    fn timed_out(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::pending())
    }
}

/// Handles one call. It is interrupted if the instance exits.
pub(super) async fn run(
    runtime: &FakeRuntime,
    instance: &Instance,
    invocation: &Invocation,
) -> Result<Reply, Error> {
    let reply = instance
        .exit
        .run_until_cancelled(respond(runtime, instance, invocation));
    reply.await.flatten().ok_or_else(|| Error::Interrupted {
        why: "the instance exited".to_owned(),
    })
}

/// Returns `None` after a crash.
async fn respond(
    runtime: &FakeRuntime,
    instance: &Instance,
    invocation: &Invocation,
) -> Option<Reply> {
    let target = invocation.call.as_ref().map_or("/job", |call| &call.target);
    let mut words = target.split('/').skip(1);
    let action = words.next().unwrap_or_default();
    let number = words.next().map_or(0, |word| word.parse().unwrap());
    let mut reply = Reply {
        status: 200,
        body: Bytes::from(format!("{} {}", instance.build, instance.secret)).into(),
        ..Reply::default()
    };
    match action {
        "sleep" => sleep(Duration::from_millis(number)).await,
        "download" => reply.body = chunks(instance, invocation, Some(number)),
        "socket" => {
            reply.status = 101;
            reply.body = chunks(instance, invocation, None);
        }
        "fan-out" => {
            let invoker = runtime.invoker();
            let calls = (0..number).map(|_| call_child(&invoker, invocation));
            if let Err(failure) = try_join_all(calls).await {
                reply.status = 500;
                reply.body = Bytes::from(failure.message).into();
            }
        }
        "job" => {
            let job: Value = serde_json::from_slice(&invocation.payload).unwrap();
            sleep(Duration::from_millis(job["ms"].as_u64().unwrap())).await;
            if job["crashes"] == true {
                runtime.crash(&instance.id).await;
                return None;
            }
            runtime
                .instances()
                .note_finished_job(job["id"].as_str().unwrap());
        }
        _ => {}
    }
    Some(reply)
}

/// Sends a [`CHUNK`] each second, for ever or `count` times.
fn chunks(instance: &Instance, invocation: &Invocation, count: Option<u64>) -> Body {
    let exit = instance.exit.clone();
    let chunks = stream::iter(0..count.unwrap_or(u64::MAX)).then(move |_| {
        let pause = exit
            .clone()
            .run_until_cancelled_owned(sleep(Duration::from_secs(1)));
        async move {
            pause
                .await
                .map(|()| Bytes::from_static(CHUNK))
                .ok_or_else(|| {
                    Failure::new(
                        ErrorCode::Interrupted,
                        Component::Function,
                        Effect::Interrupted,
                        "the instance exited",
                    )
                })
        }
    });
    let length = count.map(|count| count * CHUNK.len() as u64);
    Body::Stream(BodyStream::new(length, invocation.deadline, chunks))
}

async fn call_child(invoker: &Invoker, parent: &Invocation) -> Result<(), Failure> {
    let mut chain = Chain::made_by(None, &parent.function_id);
    chain.caller = Some(Arc::new(Parent));
    let request = Request {
        id: InvocationId::random(),
        space: parent.space.clone(),
        function_id: CHILD.parse().unwrap(),
        version: None,
        payload: Bytes::new(),
        content_type: String::new(),
        call: Some(Arc::new(Call::check("/sleep/200", None))),
        trace: TraceContext {
            chain: Some(Arc::new(chain)),
            ..TraceContext::default()
        },
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    let outcome = Box::pin(invoker.invoke(request)).await;
    outcome.map(drop).map_err(|failed| failed.failure)
}
