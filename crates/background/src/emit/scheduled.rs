//! Queues the events of schedules.

use boxed_async::boxed_async;
use protocol::event::{self, Payload};
use protocol::{Effect, Event, Failure, FunctionId, ScheduleRecord, SubscriptionId};
use queue::{Delivery, DeliveryId, Origin};
use serde_json::json;
use support::clock::now_ms;

use super::{Emitter, write};
use crate::scheduler::{Fire, Slot, SlotOutcome, overlap};

/// The path of schedules' events, which subscriptions can match.
const PATH: &str = "/";

#[boxed_async]
impl Fire for Emitter {
    /// Queues the event of a slot: for the function of its schedule, or for subscribers like a client's event.
    async fn fire(&self, slot: &Slot) -> Result<SlotOutcome, Failure> {
        let deliveries = self.run_deliveries(&slot.schedule, slot.slot_ms, slot.slot_ms)?;
        self.queue_run(&slot.schedule, deliveries).await
    }
}

impl Emitter {
    /// Queues the deliveries of a run, unless the schedule skips overlapping runs and one is unfinished.
    pub(crate) async fn queue_run(
        &self,
        schedule: &ScheduleRecord,
        deliveries: Vec<Delivery>,
    ) -> Result<SlotOutcome, Failure> {
        let is_exclusive = schedule.skips_overlap() && schedule.function_id.is_some();
        let run = deliveries.first().filter(|_| is_exclusive).cloned();
        if let Some(run) = &run
            && !overlap::begin_run(&self.jobs, schedule, run, now_ms()).await?
        {
            return Ok(SlotOutcome::Skipped);
        }
        let accepted = self.accept_internal(deliveries).await;
        if let (Some(run), Err(failure)) = (&run, &accepted)
            && failure.effect == Effect::Refused
        {
            overlap::end_run(&self.jobs, run, overlap::RunEnd::NotQueued).await;
        }
        accepted.map(|()| SlotOutcome::Queued)
    }

    /// Builds the deliveries of a run that is due at `due_ms`. Their IDs are derived from the run's `number`.
    pub(crate) fn run_deliveries(
        &self,
        schedule: &ScheduleRecord,
        number: u64,
        due_ms: u64,
    ) -> Result<Vec<Delivery>, Failure> {
        let event = event_of(schedule, number, due_ms);
        let mut deliveries = match &schedule.function_id {
            Some(function_id) => vec![delivery_to(function_id, schedule, &event)],
            None => self.internal_deliveries(&schedule.space, &event, PATH)?,
        };
        for delivery in &mut deliveries {
            // A repeated attempt derives the same id, so that a queue recognizes a delivery that it still has.
            if let Origin::Subscription(subscription_id) = &delivery.origin {
                let name = schedule.derive_slot_id(number, subscription_id.as_str());
                delivery.id = DeliveryId::from_bytes(name);
            }
        }
        Ok(deliveries)
    }
}

/// Builds the event of a run: its time is when the run was due, its source the schedule.
fn event_of(schedule: &ScheduleRecord, number: u64, due_ms: u64) -> Event {
    let ScheduleRecord {
        space, schedule_id, ..
    } = schedule;
    let time = event::rfc3339(due_ms);
    let source = format!("/v1/spaces/{space}/schedules/{schedule_id}");
    let event = match &schedule.data {
        Some(data) => {
            let data = Payload::Json(data.get().to_owned().into());
            Event::new(
                schedule.event_type(),
                source,
                data,
                "application/json",
                now_ms(),
            )
        }
        None => {
            let data = json!({ "scheduleId": schedule_id, "time": time });
            Event::of_json(schedule.event_type(), source, &data, now_ms())
        }
    };
    Event {
        id: schedule.event_id(number),
        attributes: event::Attributes {
            time: Some(time),
            ..event.attributes
        },
        ..event
    }
}

fn delivery_to(function_id: &FunctionId, schedule: &ScheduleRecord, event: &Event) -> Delivery {
    Delivery {
        id: DeliveryId::random(),
        event: write(event),
        space: schedule.space.clone(),
        function_id: function_id.clone(),
        alias: schedule.alias.clone(),
        origin: Origin::Subscription(SubscriptionId::of_schedule(&schedule.schedule_id)),
        ordinal: 0,
        accepted_at: support::clock::now(),
        not_before: None,
        priority: queue::Priority::Normal,
        group_ticket: None,
        may_overflow: false,
        is_redriven: false,
    }
}

#[cfg(test)]
mod tests;
