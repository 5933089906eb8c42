//! Shares the calls in flight, and the memory of their bodies, among functions. See docs/adr/0033.

use std::sync::Arc;

use accounts::Caller;
use bytes::Bytes;
use config::settings::LimitsSettings;
use http::Response;
use limits::{FairBudget, Holder, Share, Shortage};
use parking_lot::Mutex;
use protocol::invocation::{Body as ReplyBody, BodyStream, RequestStream};
use protocol::{Deadline, FunctionId, Space};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use crate::answer_body::AnswerBody;
use crate::body::SMALL_BYTES_MAX;
use crate::buffer::{BufferOwner, Buffers};
use crate::error::Error;

#[cfg(test)]
mod tests;

/// How much of a response is copied for one write to disk.
const SPILL_BYTES_MAX: usize = 1 << 20;

const CALLS: &str = "calls in flight (limits.in_flight_max)";
const PAYLOADS: &str = "memory for request bodies (limits.bodies_max)";
const RESPONSES: &str = "memory for unread responses (limits.bodies_max)";

/// What the calls of clients can hold on this node.
#[derive(Debug)]
pub struct CallBudgets {
    pub(crate) calls: Arc<FairBudget>,
    /// The bytes of the large requests that have reached their function's queue or instance, and of the uploads in memory.
    payloads: Arc<FairBudget>,
    /// The bytes of the large responses that are not sent yet.
    responses: Arc<FairBudget>,
    response_bytes_max: u64,
    /// Takes the responses that do not fit into `responses`.
    buffers: Buffers,
    rejection_log: Mutex<FailureLog>,
}

/// Counts one request until it is dropped, or passed on to its response. The default counts nothing.
#[derive(Debug, Default)]
pub struct InFlight(Mutex<Held>);

#[derive(Debug, Default)]
struct Held {
    call: Option<Share>,
    payload: Option<Share>,
    function: Option<(Space, FunctionId)>,
}

/// Whom a request counts for until its function is known.
#[derive(Debug, Clone, Copy)]
pub struct Requester(Option<Holder>);

/// A response body that keeps its shares until its last byte is dropped.
struct CountedBytes {
    bytes: Bytes,
    _call: Option<Share>,
    _memory: Share,
}

impl CallBudgets {
    pub fn new(limits: &LimitsSettings, buffers: Buffers) -> Self {
        Self {
            calls: FairBudget::new(limits.in_flight_max as u64),
            payloads: FairBudget::new(limits.bodies_max.as_u64()),
            responses: FairBudget::new(limits.bodies_max.as_u64()),
            response_bytes_max: limits.answer_max.as_u64(),
            buffers,
            rejection_log: Mutex::default(),
        }
    }

    /// Counts a request whose function is not known yet. Call this before the body is read, so that an overloaded node does not
    /// buffer requests that it cannot run.
    ///
    /// # Errors
    /// Fails if the node is full, or the rest is reserved for others.
    pub fn enter(&self, requester: Requester) -> Result<InFlight, Error> {
        let call = self.calls.take(requester.0, 1);
        let call = call.map_err(|shortage| self.requester_rejected(shortage))?;
        Ok(InFlight(Mutex::new(Held {
            call: Some(call),
            ..Held::default()
        })))
    }

    /// Like [`Self::enter`], for a request whose head names the function.
    ///
    /// # Errors
    /// See [`Self::enter`] and [`Self::assign`].
    pub fn enter_function(&self, space: &Space, id: &FunctionId) -> Result<InFlight, Error> {
        let in_flight = self.enter(Requester::ADMIN)?;
        self.assign(&in_flight, space, id, 0)?;
        Ok(in_flight)
    }

    /// Counts a request for a caller that was authenticated after the request had entered.
    ///
    /// # Errors
    /// Fails if the rest is reserved for others.
    pub fn assign_requester(
        &self,
        in_flight: &InFlight,
        requester: Requester,
    ) -> Result<(), Error> {
        let mut held = in_flight.0.lock();
        let Some(call) = &mut held.call else {
            return Ok(());
        };
        let transferred = call.transfer(requester.0);
        transferred.map_err(|shortage| self.requester_rejected(shortage))
    }

    /// Counts a request and its payload for the function that it is about to call. All versions of a function count together.
    ///
    /// # Errors
    /// Fails if the function has reached its share of the calls, or of the memory for requests or responses.
    pub fn assign(
        &self,
        in_flight: &InFlight,
        space: &Space,
        id: &FunctionId,
        payload_bytes: usize,
    ) -> Result<(), Error> {
        let rejected = |limit| self.function_rejected(space, id, limit);
        let mut held = in_flight.0.lock();
        let current = held.function.as_ref();
        if current.is_none_or(|(held_space, held_id)| held_space != space || held_id != id) {
            let holder = Holder::new(space, id);
            held.function = None;
            // Rejecting a call is better than finding no memory for its result.
            if self
                .responses
                .is_exhausted_by(holder, self.response_bytes_max)
            {
                return Err(rejected(RESPONSES));
            }
            if let Some(call) = &mut held.call {
                call.transfer(Some(holder)).map_err(|_| rejected(CALLS))?;
            }
            held.function = Some((space.clone(), id.clone()));
        }
        held.payload = None;
        if payload_bytes > SMALL_BYTES_MAX {
            let holder = Holder::new(space, id);
            let payload = self.payloads.take(Some(holder), payload_bytes as u64);
            held.payload = Some(payload.map_err(|_| rejected(PAYLOADS))?);
        }
        Ok(())
    }

    /// Reserves memory for an upload that could also go to disk. Slow clients can hold it for long, so uploads leave three
    /// quarters of the budget to the calls that would be rejected without it.
    pub fn reserve_for_upload(&self, bytes: u64) -> Option<Share> {
        let share = self.payloads.take(None, bytes).ok()?;
        (self.payloads.free() >= self.payloads.capacity() / 4 * 3).then_some(share)
    }

    /// Counts a request until its streamed or large response has been sent. An open WebSocket has a permit of its own.
    ///
    /// # Errors
    /// Fails if a large response fits neither into memory nor on disk.
    pub async fn hold(
        &self,
        in_flight: &InFlight,
        mut response: Response<AnswerBody>,
    ) -> Result<Response<AnswerBody>, Error> {
        if response.status().is_informational() {
            return Ok(response);
        }
        let body = std::mem::replace(response.body_mut(), AnswerBody::full(""));
        *response.body_mut() = match body {
            AnswerBody::Stream(stream) => {
                let call = in_flight.0.lock().call.take();
                AnswerBody::Stream(stream.on_end(move |_| drop(call)))
            }
            AnswerBody::Pieces(pieces) if total_len(&pieces) > SMALL_BYTES_MAX => {
                Box::pin(self.hold_large(in_flight, pieces)).await?
            }
            body => body,
        };
        Ok(response)
    }

    /// Like [`Self::hold`], for a result that is not part of a response yet.
    ///
    /// # Errors
    /// See [`Self::hold`].
    pub async fn hold_result(
        &self,
        in_flight: &InFlight,
        result: Bytes,
    ) -> Result<ReplyBody, Error> {
        let held = self.hold(in_flight, Response::new(AnswerBody::full(result)));
        Ok(match held.await?.into_body() {
            AnswerBody::Pieces([result, ..]) => ReplyBody::Whole(result),
            AnswerBody::Stream(stream) => ReplyBody::Stream(stream),
            AnswerBody::Routed(_) | AnswerBody::Counted(..) => {
                unreachable!("a body stays in memory or is streamed from disk")
            }
        })
    }

    /// Keeps a body in memory if the function's share allows it, and otherwise moves it to disk.
    async fn hold_large(
        &self,
        in_flight: &InFlight,
        mut pieces: [Bytes; 3],
    ) -> Result<AnswerBody, Error> {
        let Held { call, function, .. } = std::mem::take(&mut *in_flight.0.lock());
        let Some((space, id)) = function else {
            return Ok(AnswerBody::Pieces(pieces));
        };
        let length = total_len(&pieces) as u64;
        if let Ok(memory) = self.responses.take(Some(Holder::new(&space, &id)), length) {
            let largest = pieces.iter_mut().max_by_key(|piece| piece.len());
            let largest = largest.expect("a body has three pieces");
            *largest = Bytes::from_owner(CountedBytes {
                bytes: std::mem::take(largest),
                _call: call,
                _memory: memory,
            });
            return Ok(AnswerBody::Pieces(pieces));
        }
        let mut buffer = self.buffers.open(BufferOwner::new(space, id, None));
        for piece in pieces {
            for part in piece.chunks(SPILL_BYTES_MAX) {
                buffer.append(part);
                let spilled = buffer.spill().await;
                spilled.map_err(|_| Error::response_not_kept(length))?;
            }
        }
        let deadline = Deadline::at((Instant::now() + RequestStream::DURATION_MAX).into_std());
        let stream = BodyStream::new(Some(length), deadline, buffer.into_stream());
        Ok(AnswerBody::Stream(stream.on_end(move |_| drop(call))))
    }

    fn requester_rejected(&self, shortage: Shortage) -> Error {
        match shortage {
            Shortage::Capacity => Error::in_flight(self.calls.capacity()),
            Shortage::Share => Error::share_exhausted("the caller", CALLS),
        }
    }

    fn function_rejected(&self, space: &Space, id: &FunctionId, limit: &str) -> Error {
        let summary = self.rejection_log.lock().record(Instant::now());
        if let Some(FailureSummary { times, .. }) = summary {
            tracing::warn!(%space, function = %id, limit, times, "function has reached its share of this node, further calls are rejected");
        }
        Error::function_share_exhausted(limit)
    }
}

impl Requester {
    /// Only the node's limit applies to an admin. Without authentication, every client is one.
    pub const ADMIN: Self = Self(None);

    /// An authenticated caller. `None` means that authentication is off.
    pub fn of(caller: Option<&Caller>) -> Self {
        match caller.filter(|caller| !caller.is_admin()) {
            None => Self::ADMIN,
            Some(caller) => match caller.user_id() {
                Some(user) => Self::named("user", user.as_str()),
                None => Self::of_space(caller.home_space().as_str()),
            },
        }
    }

    /// The instances and the anonymous clients of a space.
    pub fn of_space(space: &str) -> Self {
        Self::named("space", space)
    }

    /// All callers whose signature cannot be verified before their body has arrived.
    pub fn unverified() -> Self {
        Self::named("unverified", "")
    }

    fn named(kind: &str, name: &str) -> Self {
        Self(Some(Holder::new((kind, name), ())))
    }
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn total_len(pieces: &[Bytes; 3]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}
