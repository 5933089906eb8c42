//! Runs or rejects an invocation that a peer forwarded.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use catalog::registry::RegisteredFunction;
use limits::{Holder, Share};
use protocol::invocation::{Body, BodyStream, StartKind};
use protocol::peer::{InvokeHead, ReplyHead, ReplyOutcome, StreamHead};
use protocol::time::duration_ms;
use protocol::{
    Component, Deadline, ErrorCode, Failure, Hop, Invocation, Reply, Version, Workload,
};
use tokio::time::Instant;
use tracing::Instrument;

use super::affinity::is_sticky;
use super::{Attempt, AttemptOutcome, Detach, Invoker, Job, Mode, choose, refusal};
use crate::instances::PoolKind;
use crate::router::pick::{Choice, Local, PickRequest, pick};

/// The longest remaining time accepted from a peer: a larger number could overflow the clock.
const REMAINING_MAX: Duration = Duration::from_hours(2 * 24);

impl Invoker {
    /// Runs or rejects an invocation that a peer forwarded. The reply includes this node's current free slots.
    ///
    /// # Cancel safety
    /// The same as for [`Invoker::invoke`], or [`Invoker::invoke_job`] for a job.
    pub async fn serve(&self, mut head: InvokeHead, payload: Bytes) -> (ReplyHead, Body) {
        if let Some(chain) = &mut head.trace.chain {
            let deadline = |remaining_ms| deadline_after(Instant::now(), remaining_ms);
            Arc::make_mut(chain).caller_deadline = head.caller_remaining_ms.map(deadline);
        }
        let mode = match head.job {
            Some(job) => Mode::Job(Box::new(Job::Forwarded {
                from: head.from.clone(),
                ticket: job.ticket,
                is_isolated: job.is_isolated,
                awaits_end: job.awaits_end,
                running: None,
            })),
            None => self
                .registered(&head.space, &head.function_id, head.version)
                .ok()
                .and_then(|known| Detach::of(&known.function, &head.trace, &self.parts.tasks))
                .map_or(Mode::Call, Mode::Detachable),
        };
        if let Mode::Detachable(detach) = &mode {
            let invoker = self.clone();
            let detach = detach.clone();
            let call = async move { invoker.serve_as(head, payload, mode).await };
            return detach.call(call).await;
        }
        self.serve_as(head, payload, mode).await
    }

    async fn serve_as(&self, head: InvokeHead, payload: Bytes, mode: Mode) -> (ReplyHead, Body) {
        let in_flight = self.parts.in_flight.track();
        let mut attempt = Attempt::new(mode);
        // A sender of version 0.2 states no waiting time, and would take a returned call for a rejected one.
        attempt.may_return = head.may_return && head.waited_ms.is_some();
        attempt.waited_before =
            Duration::from_millis(head.waited_ms.unwrap_or(0)).min(REMAINING_MAX);
        let (span, trace) = self.span(
            || tracing::info_span!("serve", otel.kind = "server", function = %head.function_id, invocation = %head.invocation),
            &head.trace,
        );
        let version = head.version;
        let key = head.instance_key;
        let invocation = Invocation {
            id: head.invocation,
            space: head.space,
            function_id: head.function_id,
            payload,
            content_type: head.content_type,
            call: head.call,
            deadline: deadline_after(attempt.begun, head.remaining_ms),
            hop: Hop::Forwarded(head.from),
            trace,
        };
        let is_taken = head
            .job
            .map_or(Ok(()), |_| self.jobs.check_accepts_forwarded());
        let (share, is_taken) = match self.take_forwarded_share(&invocation, key) {
            Ok(share) => (Some(share), is_taken),
            Err(failure) => (None, Err(failure)),
        };
        let registered = is_taken.and_then(|()| self.forwarded(&invocation, version, key));
        let declinable = registered.as_ref().ok().filter(|_| head.may_decline);
        let declined = declinable.and_then(|registered| self.decline(registered));
        let result = match declined.map_or(registered, Err) {
            Ok(registered) => {
                self.serve_here(&registered, invocation, head.may_start, &mut attempt)
                    .instrument(span)
                    .await
            }
            Err(failure) => Err(failure),
        };
        let (outcome, body) = match result {
            Ok((reply, start)) => {
                let Reply {
                    status,
                    content_type,
                    headers,
                    body,
                    ended,
                } = reply;
                let outcome = ReplyOutcome::Replied {
                    status,
                    content_type,
                    headers,
                    start,
                    ended,
                };
                (outcome, body)
            }
            Err(failure) => {
                let failure = failure.at_node(&self.parts.node_name);
                (ReplyOutcome::Failed(failure), Body::default())
            }
        };
        let stream = match &body {
            Body::Whole(_) => None,
            Body::Stream(stream) => Some(stream_head(stream)),
        };
        let pools = self.parts.pools.load();
        let status = pools.get(key).map(PoolKind::status).unwrap_or_default();
        let reply = ReplyHead {
            outcome,
            free_slots: status.free_slots,
            instances: status.open,
            busy: status.calls(),
            phases: attempt.phases,
            stream,
        };
        let body = body.on_end(move |_| drop((in_flight, share)));
        (reply, attempt.detachable(body))
    }

    /// Keeps a function that hangs from using up the connections from peers. Each version has a share of its own, so that a
    /// deploy can check the version that fixes it.
    fn take_forwarded_share(
        &self,
        invocation: &Invocation,
        key: protocol::InstanceKey,
    ) -> Result<Share, Failure> {
        let holder = Holder::new(&invocation.space, key);
        let share = self.parts.forwarded_calls.take(Some(holder), 1);
        share.map_err(|_| {
            let why = "the function has reached its share of the calls that this node accepts from peers (cluster.peer_connections_max)";
            refusal(ErrorCode::Overloaded, Component::Peer, why)
        })
    }

    fn forwarded(
        &self,
        invocation: &Invocation,
        version: Option<Version>,
        key: protocol::InstanceKey,
    ) -> Result<Arc<RegisteredFunction>, Failure> {
        let condition = &self.parts.site_reader.condition;
        let is_draining = self.parts.is_draining.load(Ordering::Acquire);
        if (is_draining && !condition.serves_peers()) || condition.is_drained() {
            return Err(refusal(
                ErrorCode::Draining,
                Component::Peer,
                "the node is draining",
            ));
        }
        let call = invocation.call.as_deref();
        if call.is_some_and(|call| !call.is_well_formed()) {
            let why = "the method, path or headers of the forwarded call are not valid HTTP";
            return Err(refusal(ErrorCode::InvalidRequest, Component::Peer, why));
        }
        // A peer that has not seen a release yet asks for the unversioned record, even if it equals the live version.
        let space = &invocation.space;
        let id = &invocation.function_id;
        let registry = self.parts.registry.load();
        if let Some(named) = registry
            .at(space, id, version)
            .filter(|record| record.key == key)
        {
            return Ok(Arc::clone(named));
        }
        let registered = self.registered(space, id, version)?;
        if registered.key == key {
            return Ok(registered);
        }
        // The peer may be checking a change, or have seen it first. This node then has a standby pool for it.
        let pools = self.parts.pools.load();
        let standby = pools.pools.get(&key).filter(|(pool, record)| {
            let is_ready = match pool {
                PoolKind::Pool(_) => pool.instances() > 0,
                PoolKind::Runs(_) => !pool.is_closed(),
            };
            is_ready && record.function.space == *space && record.function.function_id == *id
        });
        standby
            .map(|(_, record)| Arc::clone(record))
            .ok_or_else(|| {
                let why = "the node knows another version of the function";
                refusal(ErrorCode::Conflict, Component::Peer, why)
            })
    }

    pub(super) async fn serve_here(
        &self,
        registered: &Arc<RegisteredFunction>,
        mut invocation: Invocation,
        may_start: bool,
        attempt: &mut Attempt,
    ) -> Result<(Reply, StartKind), Failure> {
        if invocation
            .call
            .as_ref()
            .is_some_and(|call| call.one_off.is_some())
        {
            let reply = Box::pin(self.start_one_off(registered, &invocation)).await?;
            return Ok((reply, StartKind::Cold));
        }
        loop {
            let invocation = &mut invocation;
            let sticky = if is_sticky(&registered.function, invocation) {
                Box::pin(self.sticky_slot(registered, invocation)).await
            } else {
                None
            };
            let free_slot = || (!attempt.is_isolated()).then(|| self.free_slot(registered))?;
            let step = match sticky.or_else(free_slot) {
                Some(checkout) => self.run(checkout, registered, invocation, attempt).await,
                None if Workload::of(&registered.function).is_pinned() => {
                    Box::pin(self.route_to_volumes(registered, invocation, attempt)).await
                }
                None => match self
                    .open_pool(registered, invocation.deadline, attempt)
                    .await
                {
                    Ok(pool) => {
                        Box::pin(self.wait_here(&pool, registered, invocation, may_start, attempt))
                            .await
                    }
                    Err(step) => step,
                },
            };
            let failure = match step {
                AttemptOutcome::Done(completed) => return Ok((completed.reply, completed.start)),
                AttemptOutcome::Failed(failure) => return Err(failure),
                AttemptOutcome::Retry(failure) => failure,
            };
            // A call that did not reach its instance is retried here, on another one. The forwarding node decides about all other
            // failures.
            let is_late = || {
                invocation
                    .deadline
                    .remaining(Instant::now().into_std())
                    .is_zero()
            };
            if failure.code != ErrorCode::Unreachable
                || attempt.local_failures > self.parts.refusals_max
                || is_late()
            {
                return Err(failure);
            }
        }
    }

    async fn wait_here(
        &self,
        pool: &PoolKind,
        registered: &Arc<RegisteredFunction>,
        invocation: &mut Invocation,
        may_start: bool,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let site_reader = &self.parts.site_reader;
        let local = Local {
            site: site_reader.complete_here(site_reader.slots_here(pool), registered),
            may_wait: pool.may_wait(),
        };
        let request = PickRequest {
            is_forwarded: true,
            may_start,
            needs: site_reader.needs(&registered.function),
            is_hop_cheap: false,
            is_gossip_slow: false,
            declines: 0,
            dice: 0,
        };
        match pick(&local, &[], &request) {
            Choice::Shed(why) if may_start => {
                AttemptOutcome::Failed(choose::shed_at(why, registered, pool))
            }
            Choice::Shed(why) => AttemptOutcome::Failed(choose::shed(why, registered)),
            // The slot that this node has announced is free as soon as the executor has made space to wake its instance.
            Choice::Local if pool.status().shrunk > 0 => {
                self.wait_and_run(pool, registered, invocation, attempt)
                    .await
            }
            // `wait_and_run` takes a slot that has just become free at once.
            Choice::Local | Choice::Wait | Choice::Cold | Choice::Peer(_) | Choice::ColdAt(_)
                if may_start =>
            {
                self.wait_and_run(pool, registered, invocation, attempt)
                    .await
            }
            _ => AttemptOutcome::Failed(choose::shed(
                crate::router::pick::ShedReason::FunctionBusy,
                registered,
            )),
        }
    }
}

fn deadline_after(now: Instant, remaining_ms: u64) -> Deadline {
    let remaining = Duration::from_millis(remaining_ms).min(REMAINING_MAX);
    Deadline::at((now + remaining).into_std())
}

fn stream_head(stream: &BodyStream) -> StreamHead {
    let remaining = stream.deadline().remaining(Instant::now().into_std());
    StreamHead {
        length: stream.length(),
        remaining_ms: duration_ms(remaining),
    }
}
