//! Notifies a function's `onSuccess` or `onFailure` destination after an event's delivery finishes.

use protocol::destination::{EventName, InvocationEnded};
use protocol::execution::{Status, Trouble};
use protocol::{Component, Destination, Effect, ErrorCode, Event, Failure, Reply, Version};
use queue::{Attempt, Delivery, DeliveryGuarantee, LeasedDelivery, Origin};
use support::clock::now_ms;

use super::{DeliveryInvoker, execution, read, trace_of};
use crate::callee::alias_of;
use crate::content;
use crate::destinations::{self, CompletionEvent, CompletionNotice, InvocationDetails, Payloads};
use crate::groups::EventMember;

impl DeliveryInvoker {
    /// Calls the function, and notifies its `onSuccess` destination. If notifying fails, the attempt counts as
    /// interrupted, and the retry calls the function again.
    pub(super) async fn call_and_notify(
        &self,
        attempt: &Attempt<'_>,
        mut event: Event,
        member: Option<&EventMember<'_>>,
    ) -> Result<(), Failure> {
        let leased = attempt.leased;
        let delivery = &leased.delivery;
        let callee = self.callee(delivery)?;
        let completed = self.call(attempt, &mut event, &callee, member).await?;
        // A workflow has only just started, and sends its own notifications when it finishes.
        if callee.function.is_durable()
            || !self.has_destination(delivery, callee.version, &event, Status::Succeeded)
        {
            return Ok(());
        }
        let value_max = self.value_max();
        // Omit a result that does not match its content type. Without a destination, it would not fail the delivery
        // either.
        let result = execution::stored_result(&completed, value_max).ok();
        let ended = InvocationEnded {
            result,
            attempts: leased.attempts + 1,
            ..self.ended(leased, &event, Status::Succeeded)
        };
        let notified = self
            .notify_destinations(
                delivery,
                callee.version,
                &event,
                ended,
                Some(completed.reply),
            )
            .await;
        notified.map_err(|failure| Failure {
            effect: Effect::Interrupted,
            ..failure
        })
    }

    /// Notifies the `onFailure` of the function's record that a delivery failed permanently.
    pub(super) async fn notify_failure(
        &self,
        leased: &LeasedDelivery,
        failure: &Failure,
    ) -> Result<(), Failure> {
        let delivery = &leased.delivery;
        let event = match &delivery.origin {
            Origin::Subscription(_) => read(delivery).ok(),
            // A notice to a URL, an event type or an ARN has no function whose record could have destinations.
            Origin::End(_) => match self.notice(delivery) {
                Ok(CompletionNotice {
                    destination: Destination::Function(..),
                    event,
                    ..
                }) => Some(event),
                _ => None,
            },
            Origin::Execution(_) | Origin::Workflow(_) => None,
        };
        let Some(event) = event else {
            return Ok(());
        };
        let version = self.callee(delivery).ok().and_then(|callee| callee.version);
        if !self.has_destination(delivery, version, &event, Status::Failed) {
            return Ok(());
        }
        let status = match failure.code {
            ErrorCode::Expired => Status::Expired,
            _ => Status::Failed,
        };
        let ended = InvocationEnded {
            // If the queue itself gave up, no further attempt was made.
            attempts: leased.attempts + u32::from(failure.component != Component::Queue),
            error: Some(Trouble::from(failure)),
            ..self.ended(leased, &event, status)
        };
        self.notify_destinations(delivery, version, &event, ended, None)
            .await
    }

    /// Deliveries of system events are best effort, and notify no destination.
    fn has_destination(
        &self,
        delivery: &Delivery,
        version: Option<Version>,
        event: &Event,
        status: Status,
    ) -> bool {
        let alias = alias_of(delivery);
        !event.is_system()
            && destinations::has_destination(
                &self.emitter,
                delivery,
                alias.as_ref(),
                version,
                status,
            )
    }

    fn ended(&self, leased: &LeasedDelivery, event: &Event, status: Status) -> InvocationEnded {
        let delivery = &leased.delivery;
        let payload = event.plain().data.bare_bytes(&event.data_type);
        InvocationEnded {
            space: delivery.space.clone(),
            function_id: delivery.function_id.clone(),
            execution: None,
            delivery: Some(delivery.id.to_string()),
            subscription_id: match &delivery.origin {
                Origin::Subscription(id) => Some(id.to_string()),
                Origin::Execution(_) | Origin::End(_) | Origin::Workflow(_) => None,
            },
            event: Some(EventName {
                id: event.id.clone(),
                event_type: event.event_type.clone(),
                source: event.source().to_owned(),
            }),
            status,
            attempts: leased.attempts,
            payload: Some(content::payload(
                &payload,
                &event.data_type,
                self.value_max(),
            )),
            result: None,
            error: None,
        }
    }

    async fn notify_destinations(
        &self,
        delivery: &Delivery,
        version: Option<Version>,
        event: &Event,
        data: InvocationEnded,
        reply: Option<Reply>,
    ) -> Result<(), Failure> {
        let request = event.plain().data.bare_bytes(&event.data_type);
        let completion = CompletionEvent {
            id: delivery.id,
            invoked: InvocationDetails {
                qualifier: alias_of(delivery),
                version,
                payloads: Some(Payloads::new(request, &event.data_type, reply)),
            },
            data,
            ended_at_ms: now_ms(),
            depth: destinations::depth_of(event),
            callback: None,
            trace: trace_of(event),
        };
        let retry_for = self.emitter.executions().settings().record_timeout;
        match destinations::notify(&self.emitter, completion, retry_for).await {
            Ok(_) => Ok(()),
            // A retry would run the function again.
            Err(error) if self.guarantee == DeliveryGuarantee::AtMostOnce => {
                tracing::warn!(delivery = %delivery.id, %error, "notification of a destination lost: the delivery was in memory only");
                Ok(())
            }
            Err(failure) => Err(failure),
        }
    }

    fn value_max(&self) -> usize {
        let bytes = self.emitter.destinations().settings.value_max.as_u64();
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}
