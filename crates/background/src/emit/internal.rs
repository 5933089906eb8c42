//! Emits the node's own events for schedules and notifications. They reach subscribers in the same way as client
//! events.

use std::borrow::Cow;
use std::sync::Arc;

use catalog::Registry;
use protocol::subscription::EventType;
use protocol::{Event, Failure, Space, Subscription};
use queue::Delivery;

use super::{Emission, Emitter};
use crate::node::loaded;

impl Emitter {
    /// Builds the deliveries of an event in this space, to custom and typed subscriptions.
    ///
    /// # Errors
    /// When this node has not loaded its subscriptions yet.
    pub(crate) fn internal_deliveries(
        &self,
        space: &Space,
        event: &Event,
        path: &str,
    ) -> Result<Vec<Delivery>, Failure> {
        let registry = loaded(self.node())?;
        let emission = Emission {
            typed: typed(&registry, space, event, path),
            event,
            is_custom: true,
            is_unreadable: false,
        };
        let mut deliveries = Vec::new();
        Self::add_deliveries(&registry, &emission, Some(space), path, &mut deliveries);
        Ok(deliveries)
    }

    /// Queues the deliveries of an internal event. A rejected event is not counted, because it will be emitted again.
    pub(crate) async fn accept_internal(&self, deliveries: Vec<Delivery>) -> Result<(), Failure> {
        let meters = &self.meters;
        if deliveries.is_empty() {
            meters.received.increment(1);
            meters.processed.increment(1);
            return Ok(());
        }
        self.jobs.queue().enqueue(deliveries).await?;
        meters.received.increment(1);
        Ok(())
    }
}

/// Returns the matching typed subscriptions. An event type with an authorizer matches none, because there is no request
/// to authorize.
fn typed<'e>(
    registry: &Registry,
    space: &Space,
    event: &'e Event,
    path: &str,
) -> Vec<(Arc<Subscription>, Cow<'e, Event>)> {
    let name = event.event_type.parse::<EventType>().ok();
    let registered = name.and_then(|name| registry.event_type(space, &name));
    if registered.is_some_and(|registered| registered.record.authorizer_id.is_some()) {
        return Vec::new();
    }
    let subscribers =
        registry
            .subscriptions
            .async_subscribers(Some(space), &event.event_type, "POST", path);
    subscribers
        .map(|subscription| (Arc::clone(subscription), Cow::Borrowed(event)))
        .collect()
}
