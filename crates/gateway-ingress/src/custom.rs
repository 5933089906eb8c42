//! Custom events: emitted by name, or as CloudEvents, and queued for each subscriber.

use background::emit::Emission;
use gateway_core::access::named_space;
use gateway_core::{AnswerBody, Error, GatewayState, spans, warnings};
use http::{Method, Response, StatusCode};
use protocol::event::cloudevents::{self, Mode};
use protocol::event::{self, Event};
use protocol::{InvocationId, Space};

use crate::arrival::BufferedRequest;
use crate::typed::{TypedRequest, reserved_warning};
use crate::{cors, invoke, queueing, response};

/// Handles an event that the `Event` header names.
pub(crate) async fn answer(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &BufferedRequest,
    name: String,
) -> Result<Response<AnswerBody>, Error> {
    let data = arrival.payload()?;
    let group = arrival.parts.headers.get("ce-partitionkey").map(|value| {
        let name = cloudevents::PARTITION_KEY.to_owned();
        (name, cloudevents::read_partition_key(value.as_bytes()))
    });
    let event = Event {
        id: id.as_str().to_owned(),
        event_type: name,
        received_at_ms: arrival.received_at_ms,
        data,
        data_type: arrival.data_type(),
        attributes: event::Attributes {
            source: arrival.target.escaped_path.clone(),
            extensions: group.into_iter().collect(),
            is_transformed: true,
            ..event::Attributes::default()
        },
    };
    handle_event(shared, id, arrival, arrival.with_sent_data(event)).await
}

/// Handles a request that carries CloudEvents.
pub(crate) async fn answer_cloud_events(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &BufferedRequest,
    mode: Mode,
) -> Result<Response<AnswerBody>, Error> {
    let invalid = |error: cloudevents::Invalid| Error::invalid(error.to_string());
    let now = arrival.received_at_ms;
    match mode {
        Mode::Binary | Mode::BinaryVersion01 => {
            let event = arrival.read_binary(mode).map_err(invalid)?;
            handle_event(shared, id, arrival, event).await
        }
        Mode::Structured => {
            let body = arrival.plain_body()?;
            let event = cloudevents::read_structured(body, now).map_err(invalid)?;
            handle_event(shared, id, arrival, event).await
        }
        Mode::Batch => {
            let body = arrival.plain_body()?;
            let mut events = cloudevents::read_batch(body, now).map_err(invalid)?;
            let space = named_space(&arrival.parts.headers)?;
            answer_batch(shared, id, arrival, &mut events, space.as_ref()).await
        }
    }
}

async fn answer_batch(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &BufferedRequest,
    events: &mut [Event],
    space: Option<&Space>,
) -> Result<Response<AnswerBody>, Error> {
    cors::check_sender(shared, &arrival.parts)?;
    let registry = shared.node.registry();
    let mut typed_request = TypedRequest::new(shared, id, arrival, &registry, space);
    for event in &mut *events {
        event.attributes.chain = arrival.chain();
        spans::link_event(shared, event, &arrival.parts.headers);
        if event.event_type == event::INVOKE || typed_request.has_sync_subscriber(event) {
            let name = &event.event_type;
            let why =
                format!("an event of type {name} is synchronous and cannot be sent in a batch");
            return Err(Error::invalid(why));
        }
        check_name(event)?;
    }
    arrival.run_received_plugins(shared, events).await?;
    let mut emissions = Vec::with_capacity(events.len());
    for event in &*events {
        arrival.notify_received(shared, event);
        emissions.push(Emission {
            event,
            typed: typed_request.queued_from_batch(event).await?,
            is_custom: true,
            is_unreadable: false,
        });
    }
    queueing::queue(shared, arrival, &emissions, space, "").await?;
    let found = emissions
        .iter()
        .filter_map(|emission| typed_request.unsubscribed_warning(emission));
    Ok(warnings::attach(
        response::empty(StatusCode::ACCEPTED),
        found,
    ))
}

/// Rejects methods other than POST.
pub(crate) fn check_method(method: &Method) -> Result<(), Error> {
    if method == Method::POST {
        Ok(())
    } else {
        Err(Error::invalid(
            "custom event can be emitted only with POST method",
        ))
    }
}

/// Handles a single emitted event.
pub(crate) async fn handle_event(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &BufferedRequest,
    mut event: Event,
) -> Result<Response<AnswerBody>, Error> {
    cors::check_sender(shared, &arrival.parts)?;
    check_name(&event)?;
    event.attributes.chain = arrival.chain();
    if event.event_type != event::INVOKE {
        spans::link_event(shared, &mut event, &arrival.parts.headers);
    }
    arrival
        .run_received_plugins(shared, std::slice::from_mut(&mut event))
        .await?;
    arrival.notify_received(shared, &event);
    if event.event_type == event::INVOKE {
        return invoke::answer(shared, id, arrival, event).await;
    }
    let space = named_space(&arrival.parts.headers)?;
    let registry = shared.node.registry();
    let typed_request = TypedRequest::new(shared, id, arrival, &registry, space.as_ref());
    let answered = typed_request.emitted(&event).await?;
    // Only the gateway itself may emit system events, so one from a client reaches no subscriber.
    if event.is_system() {
        let warning = reserved_warning(&event.event_type);
        return Ok(warnings::attach(response::empty(StatusCode::OK), [warning]));
    }
    Ok(answered)
}

/// Rejects the system event names of Event Gateway's last versions, as those versions did.
fn check_name(event: &Event) -> Result<(), Error> {
    if event.is_typed_system() {
        Err(Error::invalid(format!(
            "event type {} is not allowed: the prefix {} is reserved for system events",
            event.event_type,
            event::TYPED_SYSTEM_PREFIX
        )))
    } else {
        Ok(())
    }
}
