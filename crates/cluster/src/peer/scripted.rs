//! A peer client for tests that follows a script.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use protocol::api::NodeScaling;
use protocol::invocation::{Body, BodyStream, Headers};
use protocol::peer::{InvokeHead, ReplyHead, ReplyOutcome};
use protocol::{Deadline, Failure, FunctionId, NodeId, Phases, Space};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Error, Peer, PeerClient};

/// Computes a response from head and payload.
pub type Compute = Arc<dyn Fn(&InvokeHead, &Bytes) -> (ReplyHead, Bytes) + Send + Sync>;

/// Computes a streamed response.
pub type Stream = Arc<dyn Fn(&InvokeHead) -> (ReplyHead, BodyStream) + Send + Sync>;

/// What a scripted peer does with one invocation.
#[derive(Clone)]
pub enum Step {
    /// Responds with a fixed reply. See [`Step::answer`].
    Answer(Box<(ReplyHead, Bytes)>),
    /// Computes a response from the head and payload.
    Compute(Compute),
    /// Responds with a streamed body.
    Stream(Stream),
    /// Simulates an unreachable peer.
    Refuse,
    /// Rejects the call, like a draining peer.
    Decline,
    /// Drops the connection during the call.
    Interrupt,
    /// Hangs until the deadline, or until the call is dropped.
    Hang,
    /// Runs another step after a delay.
    After(Duration, Box<Step>),
}

impl Step {
    /// A response.
    pub fn answer(head: ReplyHead, body: impl Into<Bytes>) -> Self {
        Self::Answer(Box::new((head, body.into())))
    }

    /// A function's response with status 200.
    pub fn reply(body: impl Into<Bytes>) -> Self {
        let outcome = ReplyOutcome::Replied {
            status: 200,
            content_type: None,
            headers: Headers::default(),
            start: protocol::invocation::StartKind::Warm,
            ended: None,
        };
        Self::answer(
            ReplyHead {
                outcome,
                free_slots: 0,
                instances: 1,
                busy: 0,
                phases: Phases::default(),
                stream: None,
            },
            body,
        )
    }

    /// A response that reports that the function did not run, or failed.
    pub fn fail(failure: Failure) -> Self {
        let outcome = ReplyOutcome::Failed(failure);
        Self::answer(
            ReplyHead {
                outcome,
                free_slots: 0,
                instances: 0,
                busy: 0,
                phases: Phases::default(),
                stream: None,
            },
            Bytes::new(),
        )
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answer(answer) => f.debug_tuple("Answer").field(&answer.0).finish(),
            Self::Compute(_) => f.write_str("Compute"),
            Self::Stream(_) => f.write_str("Stream"),
            Self::Refuse => f.write_str("Refuse"),
            Self::Decline => f.write_str("Decline"),
            Self::Interrupt => f.write_str("Interrupt"),
            Self::Hang => f.write_str("Hang"),
            Self::After(delay, step) => f.debug_tuple("After").field(delay).field(step).finish(),
        }
    }
}

/// One invocation sent to a scripted peer.
#[derive(Debug, Clone, PartialEq)]
pub struct Call {
    /// The peer.
    pub peer: NodeId,
    /// The head of the request.
    pub head: InvokeHead,
    /// The payload of the request.
    pub payload: Bytes,
}

/// A [`PeerClient`] that follows a script for each peer, and then repeats its last step. A peer without a script is unreachable.
/// Clones share all state.
#[derive(Debug, Clone, Default)]
pub struct ScriptedPeer(Arc<Mutex<Script>>);

#[derive(Debug, Default)]
struct Script {
    steps: HashMap<NodeId, VecDeque<Step>>,
    calls: Vec<Call>,
    probes: HashMap<NodeId, u64>,
    copies: Option<u32>,
    queries: QueryScript,
    dropped: u64,
}

/// What the peers do with queries.
#[derive(Debug, Clone, Default)]
enum QueryScript {
    #[default]
    Reject,
    Answer(Bytes),
    Hang,
}

impl ScriptedPeer {
    /// Builds a client that reaches no peer.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets what a peer does with its next invocations.
    pub fn script(&self, peer: &NodeId, steps: impl IntoIterator<Item = Step>) {
        self.0
            .lock()
            .steps
            .insert(peer.clone(), steps.into_iter().collect());
    }

    /// Sets the replica count that each peer reports for any worker.
    pub fn set_copies(&self, copies: Option<u32>) {
        self.0.lock().copies = copies;
    }

    /// Makes each peer respond to every query with `answer`.
    pub fn answer_queries(&self, answer: impl Into<Bytes>) {
        self.0.lock().queries = QueryScript::Answer(answer.into());
    }

    /// Makes queries and requests for scaling reports hang until their deadline. Probes still pass.
    pub fn hang_queries(&self) {
        self.0.lock().queries = QueryScript::Hang;
    }

    /// The invocations so far, in order.
    pub fn calls(&self) -> Vec<Call> {
        self.0.lock().calls.clone()
    }

    /// How often a peer was probed so far.
    pub fn probes(&self, peer: &NodeId) -> u64 {
        self.0.lock().probes.get(peer).copied().unwrap_or(0)
    }

    /// How many invocations were dropped before their end.
    pub fn dropped(&self) -> u64 {
        self.0.lock().dropped
    }

    fn next(&self, peer: &NodeId) -> Step {
        let mut script = self.0.lock();
        match script.steps.get_mut(peer) {
            Some(steps) if steps.len() > 1 => steps.pop_front(),
            Some(steps) => steps.front().cloned(),
            None => None,
        }
        .unwrap_or(Step::Refuse)
    }

    fn is_known(&self, peer: &NodeId) -> bool {
        self.0.lock().steps.contains_key(peer)
    }
}

/// Counts a call that is dropped before its end.
struct DroppedCallGuard<'a>(Option<&'a ScriptedPeer>);

impl Drop for DroppedCallGuard<'_> {
    fn drop(&mut self) {
        if let Some(scripted) = self.0 {
            scripted.0.lock().dropped += 1;
        }
    }
}

fn refused(peer: &Peer) -> Error {
    Error::Refused {
        peer: peer.name.clone(),
        why: "scripted".into(),
    }
}

fn rejected(peer: &Peer) -> Error {
    Error::Rejected {
        peer: peer.name.clone(),
        status: 404,
        why: "scripted".into(),
    }
}

async fn hang(peer: &Peer, deadline: Deadline) -> Error {
    sleep_until(Instant::from_std(deadline.instant())).await;
    Error::Deadline {
        peer: peer.name.clone(),
    }
}

#[boxed_async]
impl PeerClient for ScriptedPeer {
    async fn invoke(
        &self,
        peer: &Peer,
        head: InvokeHead,
        payload: Bytes,
        deadline: Deadline,
    ) -> Result<(ReplyHead, Body), Error> {
        self.0.lock().calls.push(Call {
            peer: peer.id.clone(),
            head: head.clone(),
            payload: payload.clone(),
        });
        let mut unfinished = DroppedCallGuard(Some(self));
        let deadline = Instant::from_std(deadline.instant());
        let mut step = self.next(&peer.id);
        let outcome = loop {
            match step {
                Step::Answer(answer) => break Ok((answer.0, Body::Whole(answer.1))),
                Step::Compute(compute) => {
                    let (head, body) = compute(&head, &payload);
                    break Ok((head, Body::Whole(body)));
                }
                Step::Stream(stream) => {
                    let (head, body) = stream(&head);
                    break Ok((head, Body::Stream(body)));
                }
                Step::Refuse => break Err(refused(peer)),
                Step::Decline => break Err(rejected(peer)),
                Step::Interrupt => {
                    break Err(Error::Interrupted {
                        peer: peer.name.clone(),
                        why: "scripted".into(),
                    });
                }
                Step::Hang => {
                    sleep_until(deadline).await;
                    break Err(Error::Deadline {
                        peer: peer.name.clone(),
                    });
                }
                Step::After(delay, then) => {
                    if timeout_at(deadline, tokio::time::sleep(delay))
                        .await
                        .is_err()
                    {
                        break Err(Error::Deadline {
                            peer: peer.name.clone(),
                        });
                    }
                    step = *then;
                }
            }
        };
        unfinished.0 = None;
        outcome
    }

    async fn probe(&self, peer: &Peer, _: Duration) -> Result<(), Error> {
        *self.0.lock().probes.entry(peer.id.clone()).or_default() += 1;
        if self.is_known(&peer.id) {
            Ok(())
        } else {
            Err(refused(peer))
        }
    }

    async fn resolve_image(
        &self,
        peer: &Peer,
        _: &str,
        _: Deadline,
    ) -> Result<Option<String>, Error> {
        if !self.is_known(&peer.id) {
            return Err(refused(peer));
        }
        Ok(None)
    }

    async fn scaling(
        &self,
        peer: &Peer,
        _: &Space,
        _: &FunctionId,
        deadline: Deadline,
    ) -> Result<NodeScaling, Error> {
        let hangs = matches!(self.0.lock().queries, QueryScript::Hang);
        if hangs {
            return Err(hang(peer, deadline).await);
        }
        if !self.is_known(&peer.id) {
            return Err(refused(peer));
        }
        Ok(NodeScaling {
            node: peer.name.clone(),
            copies: self.0.lock().copies,
            ..NodeScaling::default()
        })
    }

    async fn query(&self, peer: &Peer, _: Bytes, deadline: Deadline) -> Result<Bytes, Error> {
        let queries = self.0.lock().queries.clone();
        match queries {
            QueryScript::Reject if self.is_known(&peer.id) => Err(rejected(peer)),
            QueryScript::Reject => Err(refused(peer)),
            QueryScript::Answer(answer) => Ok(answer),
            QueryScript::Hang => Err(hang(peer, deadline).await),
        }
    }

    async fn logs(
        &self,
        peer: &Peer,
        _: &Space,
        _: &FunctionId,
        follow: bool,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, Error> {
        if !self.is_known(&peer.id) {
            return Err(refused(peer));
        }
        Ok(if follow {
            stream::pending().boxed()
        } else {
            stream::empty().boxed()
        })
    }
}
