//! Forwards an invocation to a peer, updates the route table from the reply, and distinguishes rejected from
//! interrupted calls.

use std::sync::Arc;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use cluster::peer::Error as PeerError;
use protocol::invocation::Body;
use protocol::peer::{InvokeHead, ReplyHead, ReplyOutcome};
use protocol::time::duration_ms;
use protocol::{
    Deadline, Effect, ErrorCode, Failure, InstanceKey, Invocation, NodeId, Phases, Reply,
};
use support::failure_log::FailureSummary;
use tokio::time::Instant;
use tracing::Instrument;

use super::decline::{DECLINES_MAX, is_declined};
use super::request_stream::is_upload;
use super::wait::{is_returned, wait_deadline};
use super::{Attempt, AttemptOutcome, CompletedInvocation, Invoker, micros, transient_failure};
use crate::instances::PoolKind;
use crate::outlier;
use crate::router::PeerRoute;
use crate::router::slots::{Counts, Slots};

/// Deadlines cross the network in whole milliseconds, so a wait on a peer can end slightly early.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(5);

/// A call that was sent to a peer.
struct Forwarded<'a> {
    id: &'a NodeId,
    /// The peer's name.
    peer: &'a str,
    /// Whether the peer was allowed to start an instance or queue the call.
    may_start: bool,
    registered: &'a RegisteredFunction,
    /// The time until the peer replied, in microseconds.
    took_us: u64,
    /// Whether the call has no time left to wait for a slot.
    is_wait_over: bool,
}

impl Invoker {
    /// Forwards to a peer for a free slot. With `may_start`, the peer may also start an instance or queue the invocation.
    pub(super) async fn forward(
        &self,
        id: &NodeId,
        may_start: bool,
        registered: &RegisteredFunction,
        invocation: &Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let Some(route) = self.parts.routes.load().peers.get(id).cloned() else {
            attempt.peer_refusals += 1;
            return AttemptOutcome::Retry(transient_failure("the peer left"));
        };
        let (job, _ticket) = match attempt.job.as_deref() {
            None => (None, None),
            Some(job) => match Box::pin(self.jobs.prepare_forward(job, may_start)).await {
                Ok((head, ticket)) => (Some(head), ticket),
                Err(failure) => return AttemptOutcome::Failed(failure),
            },
        };
        attempt.is_forwarded = true;
        let in_flight = route.health.begin();
        attempt.may_return = may_start && attempt.returns.has_more();
        let may_decline = self.may_decline(id, may_start, registered, attempt);
        let sent = route.slots_or_new(registered.key).note_sent();
        let (span, trace) = self.span(
            || tracing::info_span!("forward", otel.kind = "client", function = %invocation.function_id, peer = %route.peer.name),
            &invocation.trace,
        );
        let begun = Instant::now();
        let remaining = invocation.deadline.remaining(begun.into_std());
        let caller_deadline = trace.caller_deadline();
        let caller_remaining = caller_deadline.map(|deadline| deadline.remaining(begun.into_std()));
        let head = InvokeHead {
            invocation: invocation.id.clone(),
            space: invocation.space.clone(),
            function_id: invocation.function_id.clone(),
            version: registered.function.version,
            instance_key: registered.key,
            from: self.parts.node_id.clone(),
            remaining_ms: duration_ms(remaining),
            content_type: invocation.content_type.clone(),
            call: invocation.call.clone(),
            may_start,
            may_return: attempt.may_return,
            waited_ms: may_start.then(|| duration_ms(begun - attempt.entered_at())),
            may_decline,
            trace,
            caller_remaining_ms: caller_remaining.map(duration_ms),
            job,
        };
        let mut reply_deadline = invocation.deadline;
        if attempt.awaits_end() {
            reply_deadline =
                Deadline::at(reply_deadline.instant() + self.stop_time_max(registered));
        }
        let payload = invocation.payload.clone();
        let call = (self.parts.client).invoke(&route.peer, head, payload, reply_deadline);
        // The peer continues an abandoned call by itself. Detach here only to keep holding a concurrency permit.
        attempt.set_running(attempt.holds_permit);
        let call = call.instrument(span);
        let result = if may_start && attempt.holds_permit {
            let withdraw = Box::pin(self.withdraw_when_caller_leaves(id, &invocation.id, attempt));
            tokio::select! {
                biased;
                result = call => result,
                never = withdraw => match never {},
            }
        } else {
            call.await
        };
        attempt.set_running(false);
        drop(sent);
        let took_us = micros(begun.elapsed());
        match result {
            Ok((head, body)) => {
                // The call is in flight until its stream ends, so that the peer is probed until then.
                let mut body = body.on_end(|_| drop(in_flight));
                if let ReplyOutcome::Replied { content_type, .. } = &head.outcome {
                    body = self.end_with_node(body, invocation, content_type.as_deref());
                }
                route.health.note_answered();
                // A draining node rejects jobs long before it rejects calls, so a rejected job is no reason to avoid
                // it.
                if attempt.job.is_none()
                    && matches!(&head.outcome, ReplyOutcome::Failed(failure) if failure.code == ErrorCode::Draining)
                {
                    route.health.note_draining();
                }
                self.update_route(&route, &head, registered.key, invocation);
                if matches!(&head.outcome, ReplyOutcome::Failed(failure) if failure.code == ErrorCode::Conflict)
                {
                    Box::pin(self.wait_for_change(registered)).await;
                }
                let forwarded = Forwarded {
                    id,
                    peer: &route.peer.name,
                    may_start,
                    registered,
                    took_us,
                    is_wait_over: may_start
                        && Instant::now() + DEADLINE_TOLERANCE
                            >= wait_deadline(&registered.function, invocation),
                };
                forwarded.on_reply(head, body, attempt)
            }
            Err(error) => {
                drop(in_flight);
                let failure = Failure::from(&error).at_node(&route.peer.name);
                attempt.phases.forward = Some(took_us);
                if let Some(FailureSummary { times, .. }) = route.health.note_failed_call() {
                    tracing::info!(peer = %route.peer.name, %error, effect = ?error.effect(), times, "call to peer failed");
                }
                match error {
                    PeerError::Rejected { .. } => route.health.note_answered(),
                    PeerError::Draining { .. } => {
                        route.health.note_answered();
                        route.health.note_draining();
                    }
                    PeerError::Refused { .. } => route.health.note_refused(),
                    _ => {}
                }
                let may_retry = match error.effect() {
                    Effect::Refused => true,
                    Effect::Interrupted | Effect::Finished => {
                        failure.code == ErrorCode::Interrupted
                            && registered.function.is_idempotent()
                    }
                };
                attempt.fail_or_retry(id, failure, may_retry)
            }
        }
    }

    /// Updates a peer's slot counts and call statistics from its reply.
    fn update_route(
        &self,
        route: &PeerRoute,
        head: &ReplyHead,
        key: InstanceKey,
        invocation: &Invocation,
    ) {
        let routes = self.parts.routes.load();
        // Gossip may have replaced the route since the call began.
        let newest = routes.peers.get(&route.peer.id);
        let newest = newest.filter(|newest| newest.generation == route.generation);
        let slots = newest.map_or(route, |newest| newest).slots_or_new(key);
        slots.note_reply(Counts {
            free: head.free_slots,
            instances: head.instances,
            busy: head.busy,
        });
        let has_failed =
            !matches!(head.outcome, ReplyOutcome::Replied { status, .. } if status < 500);
        let run_us = head.phases.run.filter(|_| !is_upload(invocation));
        if run_us.is_some_and(|run_us| slots.stats().add(run_us, has_failed)) {
            let usable = routes.peers.values().filter(|route| route.is_usable());
            let of_peers: Vec<_> = usable.filter_map(|route| route.slots(key)).collect();
            let pools = self.parts.pools.load();
            let here = pools.get(key).and_then(PoolKind::pool);
            let here = here.filter(|pool| pool.status().open > 0);
            let of_peers = of_peers.iter().map(Slots::stats);
            outlier::compare(&Vec::from_iter(
                of_peers.chain(here.map(|pool| pool.stats())),
            ));
        }
    }
}

impl Forwarded<'_> {
    fn on_reply(self, head: ReplyHead, body: Body, attempt: &mut Attempt) -> AttemptOutcome {
        let Self {
            id,
            peer,
            may_start,
            registered,
            took_us,
            is_wait_over,
        } = self;
        let ReplyHead {
            outcome, phases, ..
        } = head;
        attempt.phases = Phases {
            route: attempt.phases.route,
            forward: Some(took_us.saturating_sub(phases.total())),
            ..phases
        };
        match outcome {
            ReplyOutcome::Replied {
                status,
                content_type,
                headers,
                start,
                ended,
            } => AttemptOutcome::Done(CompletedInvocation {
                reply: Reply {
                    status,
                    content_type,
                    headers,
                    body,
                    ended,
                },
                node: Arc::from(peer),
                start,
                is_forwarded: true,
                phases: attempt.phases,
                rate_limit_status: None,
            }),
            ReplyOutcome::Failed(failure)
                if is_declined(&failure) && attempt.declined_by.len() < DECLINES_MAX =>
            {
                attempt.declined_by.push(id.clone());
                attempt.is_forwarded = false;
                AttemptOutcome::Retry(failure.at_node(peer))
            }
            ReplyOutcome::Failed(failure)
                if failure.code == ErrorCode::FunctionBusy && !may_start =>
            {
                // Another call took the free slot. The peer may still start an instance or queue the call.
                attempt.without_slot.push(id.clone());
                attempt.retry(failure.at_node(peer))
            }
            ReplyOutcome::Failed(failure) if attempt.may_return && is_returned(&failure) => {
                attempt.on_returned()
            }
            // Another node would only replace the reason with one of its own.
            ReplyOutcome::Failed(failure)
                if failure.code == ErrorCode::FunctionBusy && is_wait_over =>
            {
                AttemptOutcome::Failed(failure.at_node(peer))
            }
            ReplyOutcome::Failed(failure) => {
                attempt.needs_image |= failure.code == ErrorCode::ImageNotFound;
                if attempt
                    .job
                    .as_mut()
                    .is_some_and(|job| job.stop_asking_after(&failure))
                {
                    return attempt.retry(failure.at_node(peer));
                }
                let may_retry = match failure.effect {
                    Effect::Refused => is_specific_to_node(failure.code),
                    Effect::Interrupted => {
                        failure.code == ErrorCode::Interrupted
                            && !failure.is_shared_crash
                            && registered.function.is_idempotent()
                    }
                    Effect::Finished => false,
                };
                attempt.fail_or_retry(id, failure.at_node(peer), may_retry)
            }
        }
    }
}

/// Whether another node may accept what this one refused.
fn is_specific_to_node(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::StartFailed
            | ErrorCode::PayloadTooLarge
            | ErrorCode::InvalidRequest
            | ErrorCode::Cancelled
    )
}

impl Attempt {
    fn fail_or_retry(&mut self, id: &NodeId, failure: Failure, may_retry: bool) -> AttemptOutcome {
        if !may_retry {
            return AttemptOutcome::Failed(failure);
        }
        if failure.code == ErrorCode::FunctionBusy {
            self.returns.full_peers.push(id.clone());
        }
        self.refused_by.push(id.clone());
        self.retry(failure)
    }

    fn retry(&mut self, failure: Failure) -> AttemptOutcome {
        self.peer_refusals += 1;
        // The next attempt sets this again if it is forwarded too.
        self.is_forwarded = false;
        AttemptOutcome::Retry(failure)
    }
}
