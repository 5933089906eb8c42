//! Queues the events that a client emits, once for each `Idempotency-Key`.

use background::emit::Emission;
use background::event_keys::{self, EventKey};
use gateway_core::executions::{IDEMPOTENCY_KEY, idempotency_key};
use gateway_core::{Error, GatewayState};
use protocol::Space;

use crate::arrival::BufferedRequest;

/// Queues the events of a request for their subscribers. `event_type` is empty for a batch.
///
/// # Errors
/// When they are not accepted, or the key is invalid or was sent with another body.
pub(crate) async fn queue(
    shared: &GatewayState,
    arrival: &BufferedRequest,
    emissions: &[Emission<'_>],
    space: Option<&Space>,
    event_type: &str,
) -> Result<(), Error> {
    let emitter = &shared.emitter;
    let fields = &arrival.parts.headers;
    let path = arrival.target.event_path();
    // Store no key for an event without subscribers. The key would suppress a retry after a subscriber is added.
    let is_keyed = fields.contains_key(IDEMPOTENCY_KEY)
        && emitter.has_queued_subscribers(emissions, space, &path);
    let text = if is_keyed {
        idempotency_key(fields)?
    } else {
        None
    };
    let Some(text) = text else {
        let emitted = emitter.emit(emissions, space, &path).await;
        return emitted.map_err(|error| arrival.not_emitted(error));
    };
    // Compare decompressed bodies, since the same body can compress to different bytes.
    let body = arrival.plain_body().unwrap_or(&arrival.body);
    let key = EventKey {
        text: &text,
        space,
        path: &path,
        event_type,
        body,
    };
    // Boxed, to keep the future of events without a key small.
    let emitted = Box::pin(emitter.emit_once(key, emissions, &shared.tasks)).await;
    emitted.map_err(|error| match error {
        event_keys::Error::NotEmitted(error) => arrival.not_emitted(error),
        reused @ event_keys::Error::Reused => Error::key_reused(&reused),
    })
}
