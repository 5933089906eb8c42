//! Tracks running jobs, and the tickets with which a peer asks this node's queue to start one. See docs/adr/0012.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use peer_requests::Peers;
use protocol::peer::JobHead;
use protocol::{
    Component, ErrorCode, Failure, FunctionId, Invocation, InvocationId, NodeId, Space,
};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{Attempt, refusal};
use crate::requests::StartJob;

/// The jobs of a node: its own, wherever they run, and those that peers forwarded.
#[derive(Debug)]
pub(crate) struct JobTracker {
    table: Arc<Mutex<JobTable>>,
    peers: Peers,
}

#[derive(Debug, Default)]
struct JobTable {
    next: u64,
    running: HashMap<u64, (Space, FunctionId)>,
    /// Own jobs that wait for a slot on a peer, by ticket.
    tickets: HashMap<u64, StartSender>,
    /// The runs on this node's instances that can be stopped.
    stops: HashMap<u64, (InvocationId, CancellationToken)>,
    refuses_forwarded: bool,
}

/// Requests the start of a job, with a channel for the gate's decision.
pub(super) type StartSender = mpsc::Sender<oneshot::Sender<Result<(), Failure>>>;

/// The state of an invocation that is a job.
#[derive(Debug)]
pub(super) enum Job {
    /// A job from this node's queue.
    Own {
        start: StartSender,
        is_stored: bool,
        /// False once a peer could not reach this node.
        peers_may_ask: bool,
        awaits_end: bool,
        is_isolated: bool,
    },
    /// A job from a peer's queue.
    Forwarded {
        from: NodeId,
        ticket: Option<u64>,
        running: Option<Registration>,
        awaits_end: bool,
        is_isolated: bool,
    },
}

/// Keeps an entry in the table of jobs until it is dropped.
#[derive(Debug)]
pub(super) struct Registration {
    table: Arc<Mutex<JobTable>>,
    pub(super) number: u64,
}

/// Receives the request to stop a run, until it is dropped.
#[derive(Debug)]
pub(super) struct StopListener {
    pub(super) requested: CancellationToken,
    _registration: Registration,
}

impl JobTracker {
    pub(super) fn new(peers: Peers) -> Self {
        Self {
            table: Arc::default(),
            peers,
        }
    }

    pub(super) fn reject_forwarded(&self) {
        self.table.lock().refuses_forwarded = true;
    }

    pub(super) fn running(&self) -> Vec<(Space, FunctionId)> {
        self.table.lock().running.values().cloned().collect()
    }

    pub(super) fn last_number(&self) -> u64 {
        self.table.lock().next
    }

    pub(super) fn running_up_to(&self, last: u64) -> usize {
        let table = self.table.lock();
        table
            .running
            .keys()
            .filter(|number| **number <= last)
            .count()
    }

    /// Asks the queue to start a job for which a peer has a slot, and returns whether it did.
    pub(crate) async fn redeem(&self, ticket: u64) -> bool {
        let start = self.table.lock().tickets.get(&ticket).cloned();
        match start {
            Some(start) => request_start(start).await.is_ok(),
            None => false,
        }
    }

    /// Starts an invocation that has its slot, if it is a job.
    pub(super) async fn start(
        &self,
        invocation: &Invocation,
        attempt: &mut Attempt,
    ) -> Result<(), Failure> {
        match attempt.job.as_deref_mut() {
            None
            | Some(Job::Forwarded {
                running: Some(_), ..
            }) => Ok(()),
            Some(Job::Own { start, .. }) => request_start(start.clone()).await,
            Some(Job::Forwarded {
                from,
                ticket,
                running,
                ..
            }) => {
                *running =
                    Some(self.register((invocation.space.clone(), invocation.function_id.clone())));
                self.check_accepts_forwarded()?;
                match ticket {
                    Some(ticket) => self.request_start_from(from, *ticket).await,
                    None => Ok(()),
                }
            }
        }
    }

    /// Prepares a job for a peer. If the peer may make it wait, or its start is stored, the peer gets a ticket to start it with.
    /// Otherwise it starts now.
    pub(super) async fn prepare_forward(
        &self,
        job: &Job,
        may_wait: bool,
    ) -> Result<(JobHead, Option<Registration>), Failure> {
        let Job::Own {
            start,
            is_stored,
            peers_may_ask,
            ..
        } = job
        else {
            return Ok((job.head(None), None));
        };
        let ticket = if (may_wait || *is_stored) && *peers_may_ask {
            Some(self.issue_ticket(start.clone()))
        } else {
            request_start(start.clone()).await?;
            None
        };
        let number = ticket.as_ref().map(|ticket| ticket.number);
        Ok((job.head(number), ticket))
    }

    /// Rejects a peer's job while this node is draining.
    pub(super) fn check_accepts_forwarded(&self) -> Result<(), Failure> {
        if self.table.lock().refuses_forwarded {
            let message = "the node is draining, and starts no jobs";
            return Err(refusal(ErrorCode::Draining, Component::Peer, message));
        }
        Ok(())
    }

    async fn request_start_from(&self, sender: &NodeId, ticket: u64) -> Result<(), Failure> {
        match self.peers.ask(sender, &StartJob(ticket)).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(not_started()),
            Err(error) => Err(refusal(
                ErrorCode::Unreachable,
                Component::Peer,
                error.to_string(),
            )),
        }
    }

    pub(super) fn register(&self, function: (Space, FunctionId)) -> Registration {
        let mut table = self.table.lock();
        table.next += 1;
        let number = table.next;
        table.running.insert(number, function);
        Registration {
            table: Arc::clone(&self.table),
            number,
        }
    }

    pub(super) fn listen_for_stop(&self, id: &InvocationId) -> StopListener {
        let requested = CancellationToken::new();
        let mut table = self.table.lock();
        table.next += 1;
        let number = table.next;
        table.stops.insert(number, (id.clone(), requested.clone()));
        StopListener {
            requested,
            _registration: Registration {
                table: Arc::clone(&self.table),
                number,
            },
        }
    }

    pub(super) fn request_stop(&self, id: &InvocationId) {
        let table = self.table.lock();
        for (_, requested) in table.stops.values().filter(|(running, _)| running == id) {
            requested.cancel();
        }
    }

    fn issue_ticket(&self, start: StartSender) -> Registration {
        // Tickets are random, so that one from before a restart starts nothing. The high bit separates them from job
        // numbers.
        let number = rand::random::<u64>() | 1 << 63;
        self.table.lock().tickets.insert(number, start);
        Registration {
            table: Arc::clone(&self.table),
            number,
        }
    }
}

impl Job {
    /// Whether the job must have an instance to itself.
    pub(super) fn is_isolated(&self) -> bool {
        match self {
            Self::Own { is_isolated, .. } | Self::Forwarded { is_isolated, .. } => *is_isolated,
        }
    }

    /// See [`super::StartGate::awaits_end`].
    pub(super) fn awaits_end(&self) -> bool {
        match self {
            Self::Own { awaits_end, .. } | Self::Forwarded { awaits_end, .. } => *awaits_end,
        }
    }

    fn head(&self, ticket: Option<u64>) -> JobHead {
        JobHead {
            ticket,
            is_isolated: self.is_isolated(),
            awaits_end: self.awaits_end(),
        }
    }

    /// Returns true the first time that a peer could not reach this node to redeem a ticket. The job then starts before
    /// it is forwarded.
    pub(super) fn stop_asking_after(&mut self, failure: &Failure) -> bool {
        let Self::Own { peers_may_ask, .. } = self else {
            return false;
        };
        failure.code == ErrorCode::Unreachable
            && failure.component == Component::Peer
            && std::mem::take(peers_may_ask)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        table.running.remove(&self.number);
        table.tickets.remove(&self.number);
        table.stops.remove(&self.number);
    }
}

async fn request_start(start: StartSender) -> Result<(), Failure> {
    let (reply, answer) = oneshot::channel();
    start.send(reply).await.map_err(|_| not_started())?;
    answer.await.unwrap_or_else(|_| Err(not_started()))
}

fn not_started() -> Failure {
    refusal(
        ErrorCode::Overloaded,
        Component::Queue,
        "the job's queue did not allow it to start",
    )
}
