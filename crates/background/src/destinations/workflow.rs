//! Notifies destinations when a workflow finishes.

use std::time::Duration;

use bytes::Bytes;
use protocol::destination::{InvocationEnded, QueuedNotification, derive_id};
use protocol::execution::Status;
use protocol::{Failure, api};
use queue::DeliveryId;
use workflows::{EndedWorkflow, Head};

use super::{
    CompletionEvent, InvocationDetails, Payloads, add_links, function_has_destination, notify,
};
use crate::content;
use crate::emit::Emitter;

const JSON: &str = "application/json";

/// Whether the finished workflow has a callback or a destination.
pub(crate) fn is_wanted(emitter: &Emitter, head: &Head) -> bool {
    let start = head.notify();
    let status = head.status.of_execution();
    let qualifier = start.qualifier.as_ref();
    start.callback.is_some()
        || function_has_destination(
            emitter,
            &head.space,
            &head.function_id,
            qualifier,
            None,
            status,
        )
}

/// Queues the notifications of a finished workflow. A resumed workflow finishes again, and uses new IDs each time.
pub(crate) async fn notify_end(
    emitter: &Emitter,
    ended: EndedWorkflow,
) -> Result<Vec<QueuedNotification>, Failure> {
    let head = &ended.head;
    let outcome = &ended.outcome;
    let start = head.notify();
    let mut execution = head.to_execution();
    let value_max = emitter.destinations().settings.value_max.as_u64();
    let bytes_max = usize::try_from(value_max).unwrap_or(usize::MAX);
    if let (Some(shown), Some(error)) = (&mut execution.error, &outcome.error) {
        shown.message = error.shortened(bytes_max).to_string();
    }
    let body = (execution.status == Status::Succeeded).then(|| outcome.result_json());
    let result = body.as_ref().map(|body| {
        let shown = content::payload(body, JSON, bytes_max);
        api::ExecutionResult {
            status: 200,
            content_type: shown.content_type,
            bytes: shown.bytes,
            truncated: shown.truncated,
            value: shown.value,
            encoding: shown.encoding,
            url: None,
        }
    });
    let workflows = emitter.workflows()?;
    let reply = body.map(|body| workflows.completed(body).reply);
    let input = ended.input.as_deref().map(str::as_bytes);
    let payloads = input.map(|input| Payloads::new(Bytes::copy_from_slice(input), JSON, reply));
    let mut id = head.id.as_u128().to_be_bytes();
    if ended.number > 1 {
        id = derive_id(id, &format!("end {}", ended.number));
    }
    let mut completion = CompletionEvent {
        id: DeliveryId::from_bytes(id),
        data: InvocationEnded {
            space: execution.space,
            function_id: execution.function_id,
            execution: Some(head.id),
            delivery: None,
            subscription_id: None,
            event: None,
            status: execution.status,
            attempts: execution.attempts_made,
            payload: payloads.as_ref().map(|both| both.request(bytes_max)),
            result,
            error: execution.error,
        },
        invoked: InvocationDetails {
            qualifier: start.qualifier,
            version: head.version,
            payloads,
        },
        ended_at_ms: execution.ended_at_ms.unwrap_or_default(),
        depth: start.depth,
        callback: start.callback.as_deref(),
        trace: ended.trace,
    };
    add_links(&mut completion.data, head.id, true);
    notify(emitter, completion, Duration::ZERO).await
}
