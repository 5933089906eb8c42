//! Emits system events on the path `/`, to subscribers in every space and to asynchronous plugins. They use a separate,
//! best-effort queue.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use catalog::Registry;
use plugins::{Mode, Stage};
use protocol::event::Payload;
use protocol::time::unix_ms;
use protocol::{Event, Failure, FunctionId, Space, Subscription};

use super::{Emitter, Outcome, SystemEventDetails, delivery, write};

/// The path of system events.
const PATH: &str = "/";

/// The event type of a stage for typed subscriptions.
fn typed_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Received => "eventgateway.event.received",
        Stage::Invoking => "eventgateway.function.invoking",
        Stage::Invoked => "eventgateway.function.invoked",
        Stage::InvocationFailed => "eventgateway.function.invocationFailed",
    }
}

/// These methods never block. Without subscribers, each costs only an index lookup.
impl Emitter {
    /// Reports that an event was received, before it is routed. `headers` are those of the request, flattened.
    pub fn received(&self, path: &str, event: &Event, headers: impl Fn() -> Vec<(String, String)>) {
        let headers = || SystemEventDetails::Received {
            path,
            headers: headers(),
        };
        self.system(Stage::Received, None, event, headers);
    }

    /// Whether `received` has any subscriber, so that the caller can skip building the event.
    pub fn has_received_subscribers(&self) -> bool {
        self.has_subscribers(&self.node().registry(), Stage::Received)
    }

    /// Whether a subscriber or a plugin gets events at any stage.
    pub fn is_observed(&self) -> bool {
        let registry = self.node().registry();
        Stage::ALL.into_iter().any(|stage| {
            self.has_subscribers(&registry, stage) || self.plugins.any(stage, Mode::Sync)
        })
    }

    fn has_subscribers(&self, registry: &Registry, stage: Stage) -> bool {
        let subscriptions = &registry.subscriptions;
        let name = stage.name();
        (subscriptions.may_match(name)
            && subscriptions.subscribers(None, name, PATH).next().is_some())
            || subscriptions.knows(typed_name(stage))
            || self.plugins.any(stage, Mode::Async)
    }

    /// Reports that a function is about to be called.
    pub fn invoking(&self, space: &Space, function_id: &FunctionId, event: &Event) {
        self.call(Stage::Invoking, space, function_id, event, Outcome::Open);
    }

    /// Reports that a function was called, and its response.
    pub fn invoked(&self, space: &Space, function_id: &FunctionId, event: &Event, result: &Bytes) {
        let outcome = Outcome::Answered(result);
        self.call(Stage::Invoked, space, function_id, event, outcome);
    }

    /// Reports that a call failed, and why.
    pub fn invocation_failed(
        &self,
        space: &Space,
        function_id: &FunctionId,
        event: &Event,
        failure: &Failure,
    ) {
        let outcome = Outcome::Failed(&failure.message);
        self.call(Stage::InvocationFailed, space, function_id, event, outcome);
    }

    fn call(
        &self,
        stage: Stage,
        space: &Space,
        function_id: &FunctionId,
        event: &Event,
        outcome: Outcome<'_>,
    ) {
        // Delivering a system event must not emit another, which would loop forever.
        if event.is_system() {
            return;
        }
        let about = || SystemEventDetails::Call {
            space,
            function_id,
            outcome,
        };
        self.system(stage, Some(space), event, about);
    }

    /// Notifies asynchronous plugins and the subscribers of a system event. `space` only labels the metric of received
    /// events.
    fn system<'a>(
        &self,
        stage: Stage,
        space: Option<&Space>,
        event: &Event,
        about: impl Fn() -> SystemEventDetails<'a>,
    ) {
        if self.plugins.any(stage, Mode::Async) {
            self.plugins
                .run_async(stage, about().write(&event.to_envelope()));
        }
        let registry = self.node().registry();
        let subscriptions = &registry.subscriptions;
        if !subscriptions.may_match(stage.name()) && !subscriptions.knows(typed_name(stage)) {
            return;
        }
        let named = subscriptions.subscribers(None, stage.name(), PATH);
        self.notify_subscribers(stage.name(), stage, named, space, event, || {
            about().write(&event.to_envelope())
        });
        let name = typed_name(stage);
        let typed = subscriptions.async_subscribers(None, name, "POST", PATH);
        self.notify_subscribers(name, stage, typed, space, event, || {
            about().write(&event.to_version_01())
        });
    }

    /// Notifies the subscribers of one of the event types of a stage.
    fn notify_subscribers<'a>(
        &self,
        name: &'static str,
        stage: Stage,
        subscribers: impl Iterator<Item = &'a Arc<Subscription>>,
        space: Option<&Space>,
        cause: &Event,
        data: impl FnOnce() -> Bytes,
    ) {
        let mut subscribers = subscribers.peekable();
        if subscribers.peek().is_none() {
            return;
        }
        if let Some(space) = space {
            let space = space.as_str().to_owned();
            let name = stage.name();
            metrics::counter!("gateway_events_received_total", "space" => space, "type" => name)
                .increment(1);
        }
        let now = support::clock::now();
        let mut event = system_event(name, data(), now);
        event.attributes.chain.clone_from(&cause.attributes.chain);
        let encoded = write(&event);
        let deliveries = (0..)
            .zip(
                subscribers.filter(|subscription| {
                    subscription.accepts(|name| super::attribute(&event, name))
                }),
            )
            .map(|(ordinal, subscription)| delivery(subscription, encoded.clone(), ordinal, now))
            .collect();
        if let Err(error) = self.system.try_enqueue(deliveries) {
            tracing::debug!(name, %error, "system event dropped");
            self.meters.dropped.increment(1);
            self.meters.system_dropped.increment(1);
        }
    }
}

fn system_event(name: &'static str, data: Bytes, now: SystemTime) -> Event {
    let data = Payload::Json(data);
    Event::new(name, PATH, data, "application/json", unix_ms(now))
}
