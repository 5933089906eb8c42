//! Gives a destination function the whole result and payload, which other destinations get truncated. If the data of a
//! job's notification is too large for the queue, it waits in a blob of its own, because it may outlive the job.

use std::time::Duration;

use blob_store::{BlobState, JobBlob};
use bytes::Bytes;
use protocol::api::ExecutionResult;
use protocol::destination::InvocationEnded;
use protocol::event::Payload;
use protocol::function::Provider;
use protocol::{ErrorCode, Failure, Function};
use queue::Delivery;
use support::clock::now_ms;

use super::{CompletionEvent, CompletionNotice};
use crate::content;
use crate::executions::{Error, Executions, INLINE_BYTES_MAX};
use crate::groups::requeue;

/// What an event's envelope may add to its data.
const ENVELOPE_BYTES_MAX: u64 = 4 << 10;

/// How long a notification waits for a result that cannot be read. After that, it has only the beginning and the link.
const RESULT_WAIT_MAX_MS: u64 = 3_600_000;

/// The age from which an attempt renews the retention of a notification's blob.
const RENEWAL_AGE_MS: u64 = 3_600_000;

/// The untruncated data of a notification, as JSON.
#[derive(Debug)]
pub(super) enum WholeData {
    Inline(Bytes),
    Stored(JobBlob),
}

impl WholeData {
    /// Prepares the data for a destination function. Returns `None` if it gets the truncated data.
    pub(super) async fn prepare(
        executions: &Executions,
        completion: &CompletionEvent<'_>,
        destination: &Function,
        retry_for: Duration,
    ) -> Result<Option<Self>, Failure> {
        let bytes_max = data_bytes_max(executions, destination);
        let Some(json) = encode(executions, completion, bytes_max).await? else {
            return Ok(None);
        };
        // The notifications of events must not depend on the config store.
        let is_large = json.len() > INLINE_BYTES_MAX && completion.data.execution.is_some();
        let upload = match executions.blob_storage().filter(|_| is_large) {
            Some(storage) => {
                let space = &completion.data.space;
                Box::pin(storage.store_output(space, &json, retry_for)).await?
            }
            None => None,
        };
        let Some(upload) = upload else {
            return Ok(Some(Self::Inline(json)));
        };
        let state = BlobState::Notification(destination.function_id.clone());
        let attached = executions.store().commit(upload.transition(state)).await;
        attached.map_err(|error| Failure::from(&error))?;
        Ok(Some(Self::Stored(upload.blob)))
    }

    /// Without `may_grow`, the notice stays as small as it is, because the queue has rejected the larger one.
    pub(super) fn add_to(&self, notice: &mut CompletionNotice, may_grow: bool) {
        match self {
            Self::Inline(json) if may_grow => notice.event.data = Payload::Json(json.clone()),
            Self::Inline(_) => {}
            Self::Stored(blob) => notice.blob = Some(blob.clone()),
        }
    }
}

/// Reads the data of a notification that is about to be delivered. Returns `None` if the blob has been deleted, which
/// happens if a node died after delivering the notification. The repeated one then keeps its truncated data.
pub(crate) async fn load(
    executions: &Executions,
    delivery: &Delivery,
    blob: &JobBlob,
) -> Result<Option<Payload>, Failure> {
    // A dead letter can be redriven any number of times.
    if delivery.is_redriven
        && let Some(storage) = executions.blob_storage()
        && let Ok(Some(record)) = storage.blobs.record(blob).await
        && matches!(record.state, BlobState::Notification(_))
        && record.since_ms + RENEWAL_AGE_MS < now_ms()
    {
        let renewal = record.transition(record.state.clone());
        let renewed = executions.store().try_commit(renewal).await;
        renewed.map_err(|error| requeue(&error))?;
    }
    match executions.load_blob(blob).await {
        Ok(json) => Ok(Some(Payload::Json(json))),
        Err(failure) if failure.code == ErrorCode::Internal => {
            tracing::warn!(delivery = %delivery.id, error = %failure, "notification delivered with truncated data");
            Ok(None)
        }
        Err(failure) => Err(failure),
    }
}

/// How much data a function can receive. A notification that it rejects would be worse than a truncated one.
fn data_bytes_max(executions: &Executions, function: &Function) -> u64 {
    let is_message_service = matches!(
        function.provider,
        Provider::AwsSqs(_) | Provider::AwsKinesis(_) | Provider::AwsFirehose(_)
    );
    if is_message_service {
        return 0;
    }
    let storage = executions.blob_storage();
    let of_node = storage.map_or(u64::MAX, |storage| storage.body_bytes_max);
    let of_function = function.limits().body_bytes.map_or(u64::MAX, u64::from);
    let bytes_max = of_node.min(of_function).saturating_sub(ENVELOPE_BYTES_MAX);
    // These formats quote or encode the data.
    if function.event_format().lambda_proxy().is_some() {
        bytes_max / 2
    } else {
        bytes_max
    }
}

/// Encodes the data with as many whole values as fit. The result goes first. Returns `None` if that changes nothing.
async fn encode(
    executions: &Executions,
    completion: &CompletionEvent<'_>,
    bytes_max: u64,
) -> Result<Option<Bytes>, Failure> {
    let mut data = completion.data.clone();
    let mut encoded = None;
    let encode_within = |data: &InvocationEnded| {
        let json = serde_json::to_vec(data).expect("a notification can be serialized");
        (json.len() as u64 <= bytes_max).then(|| Bytes::from(json))
    };
    if let Some(cut) = &completion.data.result
        && cut.truncated
        && cut.bytes <= bytes_max
        && let Some(body) = result_body(executions, completion, cut).await?
    {
        let content_type = cut.content_type.as_deref().unwrap_or_default();
        let whole = content::payload(&body, content_type, usize::MAX);
        data.result = Some(ExecutionResult {
            truncated: false,
            value: whole.value,
            url: None,
            ..cut.clone()
        });
        encoded = encode_within(&data);
        if encoded.is_none() {
            data.result = Some(cut.clone());
        }
    }
    if let Some(cut) = &completion.data.payload
        && cut.truncated
        && cut.bytes <= bytes_max
        && let Some(payloads) = &completion.invoked.payloads
    {
        data.payload = Some(payloads.request(usize::MAX));
        encoded = encode_within(&data).or(encoded);
    }
    Ok(encoded)
}

/// The function's response. It is read from storage if another node, or an earlier delivery, ran the job.
async fn result_body(
    executions: &Executions,
    completion: &CompletionEvent<'_>,
    cut: &ExecutionResult,
) -> Result<Option<Bytes>, Failure> {
    let payloads = completion.invoked.payloads.as_ref();
    if let Some(body) = payloads.and_then(|payloads| payloads.response_body()) {
        return Ok(Some(body.clone()));
    }
    let Some(id) = completion.data.execution.filter(|_| cut.url.is_some()) else {
        return Ok(None);
    };
    let space = &completion.data.space;
    let read = async {
        match executions.get(space, id).await?.1 {
            Some(stored) => executions.whole_result(space, id, &stored).await,
            None => Ok(None),
        }
    };
    match Box::pin(read).await {
        Err(Error::NotFound { .. }) => Ok(None),
        Err(_) if completion.ended_at_ms + RESULT_WAIT_MAX_MS < now_ms() => Ok(None),
        read => read.map_err(|error| Failure::from(&error)),
    }
}
