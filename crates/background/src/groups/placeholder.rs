//! Turns an event that cannot be queued into a dead letter.
//!
//! Only a queued delivery can become a dead letter, so a small placeholder is queued instead of the event. It fails
//! permanently at its first lease, and leaves its group like any other failed event.

use bytes::Bytes;
use protocol::text::truncate_middle;
use protocol::{Event, Failure, SubscriptionId};
use queue::{Delivery, DeliveryId, Origin, Priority};
use support::clock;

use super::{Error, GroupDispatcher, Member, admission};
use crate::content::{self, Placeholder};

/// The subscription that a dead letter names if its delivery is unreadable.
const UNKNOWN_SUBSCRIPTION: &str = "unknown";

/// The maximum length of each attribute that a dead letter's message quotes.
const ATTRIBUTE_CHARS_MAX: usize = 200;

impl GroupDispatcher {
    /// Queues the placeholder of an event that can never be queued. Returns `false` if the queue rejected it.
    pub(super) async fn queue_placeholder(
        &self,
        member: &Member,
        fencing_token: u32,
        mut reason: Failure,
    ) -> Result<bool, Error> {
        let key = member.key();
        let parked = member.parked().load(&*self.groups.store).await?;
        // A cancelled event has no delivery either.
        if !self.groups.has_member(&key).await? {
            return Ok(true);
        }
        let parked = parked.unwrap_or_else(|| empty_delivery(member));
        reason.message = format!("{} cannot be queued: {reason}", describe(&parked));
        tracing::error!(space = %parked.space, function = %parked.function_id, error = %reason, "event of a group cannot be queued, sending it to the dead letters");
        let placeholder = Delivery {
            event: Placeholder { reason }.encode(),
            accepted_at: clock::now(),
            not_before: None,
            priority: Priority::FirstInGroup,
            ..admission::with_ticket(parked, &key, fencing_token)
        };
        Ok(self.queue.enqueue(vec![placeholder]).await.is_ok())
    }
}

/// Rebuilds as much of a member's delivery as its record contains.
fn empty_delivery(member: &Member) -> Delivery {
    Delivery {
        id: member.parked_id().unwrap_or_else(DeliveryId::random),
        event: Bytes::new(),
        space: member.group.space.clone(),
        function_id: member.group.function_id.clone(),
        alias: None,
        origin: Origin::Subscription(SubscriptionId::from_url(UNKNOWN_SUBSCRIPTION)),
        ordinal: 0,
        accepted_at: clock::now(),
        not_before: None,
        priority: Priority::Normal,
        group_ticket: None,
        may_overflow: false,
        is_redriven: false,
    }
}

/// Identifies an event, so that its sender can emit it again.
fn describe(parked: &Delivery) -> String {
    let Ok(event) = content::decode::<Event>(parked, "event") else {
        return "an event of a group".to_owned();
    };
    let group = event.partition_key().unwrap_or_default();
    let [id, event_type, group] = [event.id.as_str(), event.event_type.as_str(), group]
        .map(|text| truncate_middle(text, ATTRIBUTE_CHARS_MAX));
    format!("event {id:?} of type {event_type:?} in group {group:?}")
}
