//! Adds events with a `partitionkey` to their groups. A delivery that cannot join its group is queued ungrouped,
//! because the key must never cause an event to be rejected.

use std::collections::HashSet;

use catalog::Registry;
use config::store::Transaction;
use futures_util::future::join_all;
use protocol::event::cloudevents::PARTITION_KEY;
use protocol::{Effect, Event, Failure};
use queue::Delivery;
use support::failure_log::FailureSummary;
use tokio::time::Instant;

use super::{Error, GroupId, Groups, Member, Wakeup};
use crate::parked;
use crate::quota_queue::QuotaQueue;

/// Removes and returns the grouped deliveries among `deliveries[first..]`, which all belong to `event`.
pub(crate) fn take_grouped(
    registry: &Registry,
    event: &Event,
    deliveries: &mut Vec<Delivery>,
    first: usize,
) -> Vec<(GroupId, Delivery)> {
    let attributes = &event.attributes;
    let json = attributes.json_extensions.get(PARTITION_KEY);
    let json = json.filter(|json| *json != "null");
    let name = attributes.extensions.get(PARTITION_KEY).or(json);
    let Some(name) = name.filter(|name| !name.is_empty()) else {
        return Vec::new();
    };
    let mut grouped = Vec::new();
    for delivery in deliveries.split_off(first) {
        let space = &delivery.space;
        let function_id = &delivery.function_id;
        let registered = registry.function(space, function_id);
        if registered.is_some_and(|registered| registered.function.concurrent_per_group().is_some())
        {
            grouped.push((GroupId::new(space, function_id, name), delivery));
        } else {
            deliveries.push(delivery);
        }
    }
    grouped
}

impl Groups {
    /// Queues the ungrouped deliveries, and then adds the others to their groups.
    ///
    /// # Errors
    /// Fails if the queue does. The failure's effect says whether some deliveries may have been accepted.
    pub(crate) async fn enqueue_events(
        &self,
        queue: &QuotaQueue,
        plain: Vec<Delivery>,
        grouped: Vec<(GroupId, Delivery)>,
    ) -> Result<(), Failure> {
        let mut is_any_accepted = !plain.is_empty();
        if is_any_accepted {
            queue.enqueue(plain).await?;
        }
        let mut commits = Vec::new();
        let mut joining = Vec::new();
        let mut left = Vec::new();
        let position = self.next_position().await;
        let position = position
            .inspect_err(|error| self.warn_ungrouped(error))
            .ok();
        // Skip a space after its first rejection: rejections are slow, and later events would overtake the rejected
        // one.
        let mut refused_spaces = HashSet::new();
        for (index, (group, delivery)) in grouped.into_iter().enumerate() {
            let Some(position) = position.filter(|_| !refused_spaces.contains(&group.space)) else {
                left.push(delivery);
                continue;
            };
            let name = position.name(index, delivery.id);
            match self.park_event(queue, group, name, &delivery).await {
                Ok((transaction, wakeup)) => {
                    commits.push(self.commits.commit(transaction));
                    joining.push((delivery, wakeup));
                }
                Err(error) => {
                    self.warn_ungrouped(&error);
                    refused_spaces.insert(delivery.space.clone());
                    left.push(delivery);
                }
            }
        }
        let outcomes = join_all(commits).await;
        for (outcome, (delivery, wakeup)) in outcomes.into_iter().zip(joining) {
            match outcome {
                Ok(_) => {
                    is_any_accepted = true;
                    self.wake(wakeup);
                }
                Err(error) => {
                    is_any_accepted |= error.effect() != Effect::Refused;
                    self.warn_ungrouped(&error.into());
                    left.push(delivery);
                }
            }
        }
        let len = left.len() as u64;
        if len == 0 {
            return Ok(());
        }
        if let Err(mut failure) = queue.enqueue(left).await {
            if is_any_accepted {
                failure.effect = Effect::Interrupted;
                failure.message += "; some subscribers may still get the event";
            }
            return Err(failure);
        }
        metrics::counter!("hearth_deliveries_ungrouped_total").increment(len);
        Ok(())
    }

    /// The transaction that adds a delivery to its group.
    async fn park_event(
        &self,
        queue: &QuotaQueue,
        group: GroupId,
        name: String,
        delivery: &Delivery,
    ) -> Result<(Transaction, Wakeup), Error> {
        let encoded = delivery.encode();
        parked::check_size(encoded.len(), queue.inner().batch_bytes_max())?;
        let member = Member {
            group,
            name,
            bytes: encoded.len(),
            delayed: None,
        };
        let mut transaction = self.park(&member, &encoded).await?;
        let wakeup = member.join(None, 1, &mut transaction.writes);
        Ok((transaction, wakeup))
    }

    fn warn_ungrouped(&self, error: &Error) {
        let due = self.ungrouped.lock().record(Instant::now());
        if let Some(FailureSummary { times, seconds }) = due {
            tracing::warn!(%error, times, seconds, "event cannot join its group, queueing it out of order");
        }
    }
}
