//! Returns accepted events to their groups: dead letters, and events that were queued before their function had a limit.
//! Also deletes dead letters.

use protocol::{Event, Failure};
use queue::{Delivery, DeliveryId, LeasedDelivery, Origin};

use super::{Emitter, write};
use crate::content;
use crate::executions::blob_of;
use crate::groups::{self, GroupId, Place, requeue};

impl Emitter {
    /// Delivers a dead letter again, as if it were a new event. If it has a group, it joins at the end. Returns `false` if
    /// the ID is unknown.
    ///
    /// # Errors
    /// Fails if the queue or the store is full or unavailable. Repeating the call does not deliver the event twice.
    pub async fn redrive(&self, id: DeliveryId) -> Result<bool, Failure> {
        let queue = self.queue();
        let of_queue = |error: queue::Error| Failure::from(&error);
        let Some(letter) = queue.find_in_dlq(id).await.map_err(of_queue)? else {
            return Ok(false);
        };
        let Some((group, event)) = self.group_to_rejoin(&letter.delivery).await? else {
            return queue.redrive(id).await.map_err(of_queue);
        };
        queue.check_storage().map_err(of_queue)?;
        let delivery = with_new_chain(letter.delivery, event);
        let groups = self.jobs.groups();
        Box::pin(groups.move_event(&group, delivery, Place::End, 0)).await?;
        queue.purge(id).await.map_err(of_queue)?;
        Ok(true)
    }

    /// Deletes a dead letter, with the blob that holds its data. Returns `false` if the ID is unknown.
    ///
    /// # Errors
    /// Fails if the queue is unavailable.
    pub async fn purge(&self, id: DeliveryId) -> Result<bool, Failure> {
        let of_queue = |error: queue::Error| Failure::from(&error);
        let storage = self.executions().blob_storage();
        let mut letter = None;
        if storage.is_some_and(|storage| storage.blobs.total_usage().notifications > 0) {
            letter = self.queue().find_in_dlq(id).await.map_err(of_queue)?;
        }
        let is_purged = self.queue().purge(id).await.map_err(of_queue)?;
        if is_purged
            && let Some(letter) = letter
            && matches!(letter.delivery.origin, Origin::End(_))
            && let Some(blob) = blob_of(&letter.delivery)
        {
            self.executions().release_blob(&blob).await;
        }
        Ok(is_purged)
    }

    /// Moves a queued event that is not a member into its group. Returns `false` if it has no group.
    pub(crate) async fn adopt(
        &self,
        leased: &LeasedDelivery,
        event: &Event,
    ) -> Result<bool, Failure> {
        let Some(name) = event.partition_key() else {
            return Ok(false);
        };
        let mut delivery = Delivery::clone(&leased.delivery);
        let group = GroupId::new(&delivery.space, &delivery.function_id, name);
        let mut place = Place::AcceptedAt(delivery.accepted_at);
        // It was redriven while its function had no limit.
        if delivery.is_redriven || delivery.group_ticket.is_some() {
            place = Place::End;
            delivery = with_new_chain(delivery, event.clone());
        }
        let groups = self.jobs.groups();
        let moved = groups.move_event(&group, delivery, place, leased.attempts);
        moved
            .await
            .map_err(|error| requeue(error.postpone_if_full()))?;
        Ok(true)
    }

    /// The group and the event of a dead letter, if it was in a group or its function has a limit now.
    async fn group_to_rejoin(
        &self,
        delivery: &Delivery,
    ) -> Result<Option<(GroupId, Event)>, groups::Error> {
        if !matches!(delivery.origin, Origin::Subscription(_)) {
            return Ok(None);
        }
        let Ok(event) = content::decode::<Event>(delivery, "event") else {
            return Ok(None);
        };
        let Some(name) = event.partition_key() else {
            return Ok(None);
        };
        let space = &delivery.space;
        let function_id = &delivery.function_id;
        let group = GroupId::new(space, function_id, name);
        let limit = self
            .jobs
            .groups()
            .confirmed_limit(self.node(), space, function_id);
        let is_grouped = delivery.group_ticket.is_some() || limit.await?.is_some();
        Ok(is_grouped.then_some((group, event)))
    }
}

/// Restarts the count of an event's hops. Otherwise an event that was stopped as a loop could never be redriven.
fn with_new_chain(mut delivery: Delivery, mut event: Event) -> Delivery {
    if event.attributes.chain.take().is_some() {
        delivery.event = write(&event);
    }
    delivery
}
