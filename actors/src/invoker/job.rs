//! Jobs: queued events, invocations and SQS batches. A job starts when it has a slot, here or on a peer, and only after its queue has
//! recorded that. See docs/adr/0061.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use parking_lot::Mutex;
use protocol::peer::JobHead;
use protocol::{
    Component, Deadline, Effect, ErrorCode, Failure, Feature, FunctionId, Invocation, NodeId, Space,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{Attempt, CompletedInvocation, FailedInvocation, Invoker, Mode, Request, refusal};
use crate::calls::Trigger;
use crate::router::PeerRoute;

/// Begins the query by which a peer asks to start a job. The ticket follows, and the answer is `true` or `false`.
const START_QUERY: &str = "start-job ";

/// How long the sender of a job may take to record its start.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// Records the start of a job.
#[boxed_async]
pub trait StartGate: Send + Sync {
    /// Called at most once, when the job has a slot and the function has not seen it.
    ///
    /// # Errors
    /// The job does not run then, and fails with this.
    async fn start(&self) -> Result<(), Failure>;

    /// Whether a start is stored, so that it must not happen before a peer has confirmed its slot.
    fn is_stored(&self) -> bool;

    /// Whether the caller has waited for the rate and concurrency limits. Otherwise they may refuse the job, like any call.
    fn is_admitted(&self) -> bool {
        true
    }

    /// Whether the job is an invocation of a workflow. Any other job of a durable function starts a workflow and waits for its end,
    /// unless it is queued.
    fn is_of_workflow(&self) -> bool {
        false
    }

    /// What caused the job, for the list of calls.
    fn trigger(&self) -> Trigger<'_> {
        Trigger::Invoke
    }
}

/// The gate of a job that has no attempts in a queue of the node, and has not waited for limits.
#[derive(Debug)]
pub struct OpenGate;

#[boxed_async]
impl StartGate for OpenGate {
    async fn start(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn is_stored(&self) -> bool {
        false
    }

    fn is_admitted(&self) -> bool {
        false
    }
}

/// The jobs of a node: its own, wherever they run, and those that peers forwarded.
#[derive(Debug, Default)]
pub(super) struct Jobs(Mutex<JobTable>);

#[derive(Debug, Default)]
struct JobTable {
    next: u64,
    running: HashMap<u64, (Space, FunctionId)>,
    /// Own jobs that wait for a slot on a peer, by ticket.
    tickets: HashMap<u64, StartSender>,
    refuses_forwarded: bool,
}

/// Asks for the start of a job, and gets the gate's answer.
type StartSender = mpsc::Sender<oneshot::Sender<Result<(), Failure>>>;

/// The state of an invocation that is a job.
#[derive(Debug)]
pub(super) enum Job {
    /// From this node's queue.
    Own {
        start: StartSender,
        is_stored: bool,
        /// False once a peer could not reach this node.
        peers_may_ask: bool,
    },
    /// From a peer's.
    Forwarded {
        from: NodeId,
        ticket: Option<u64>,
        running: Option<Registration>,
    },
}

/// Lists a job as running, or keeps its ticket valid, until it is dropped.
#[derive(Debug)]
pub(super) struct Registration {
    jobs: Arc<Jobs>,
    pub(super) number: u64,
}

impl Invoker {
    /// Runs a job like [`Invoker::invoke`], once it has a slot and the gate lets it start.
    ///
    /// # Errors
    /// [`FailedInvocation`]; its effect is `Refused` unless the gate let the job start.
    ///
    /// # Cancel safety
    /// Dropping the future stops the job; an instance that had received the payload is recycled.
    pub async fn invoke_job(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let registered = self.registered(&request.space, &request.function_id, request.version);
        if !gate.is_of_workflow() && registered.as_ref().is_ok_and(|it| it.function.is_durable()) {
            let started = match gate.trigger() {
                // Each attempt would start a workflow. Its next lease starts the only one.
                Trigger::Execution | Trigger::Event(_) | Trigger::Schedule => Err(refusal(
                    ErrorCode::Overloaded,
                    Component::Queue,
                    "the function has just become durable",
                )),
                _ => gate.start().await,
            };
            started.map_err(|failure| self.failed(failure, Attempt::new(Mode::Call), None))?;
            return Box::pin(self.run_workflow(request)).await;
        }
        let function = (request.space.clone(), request.function_id.clone());
        let (start, mut requests) = mpsc::channel(1);
        let job = Job::Own {
            start,
            is_stored: gate.is_stored(),
            peers_may_ask: true,
        };
        let mut started = None;
        let mut running = None;
        // Ends after the invocation, which has the senders. So a start that is being recorded is never cut off by a failed call.
        let answering = async {
            while let Some(reply) = requests.recv().await {
                if started.is_none() {
                    // First, so that a drain sees every job that the gate lets start.
                    running = Some(self.jobs.list(function.clone()));
                    started = Some(gate.start().await);
                }
                if let Some(result) = started.clone() {
                    // An error means that the invocation has ended.
                    let _ = reply.send(result);
                }
            }
        };
        let registered = registered.map_err(Box::new);
        let mode = Mode::Job(Box::new(job));
        let (outcome, ()) = tokio::join!(
            self.invoke_as(request, registered, mode, gate.is_admitted()),
            answering
        );
        drop(running);
        outcome.map_err(|mut failed| {
            let failure = &mut failed.failure;
            // What happens to a peer before the function has seen the job is no fault of the job.
            let is_of_peer = if failure.effect == Effect::Refused {
                failure.component == Component::Peer && failure.code != ErrorCode::InvalidRequest
            } else {
                started.is_none()
            };
            if let Some(Err(refusal)) = started {
                *failure = refusal;
            } else if is_of_peer {
                (failure.code, failure.effect) = (ErrorCode::Overloaded, Effect::Refused);
            }
            failed
        })
    }

    /// Starts no more jobs for peers.
    pub fn refuse_forwarded_jobs(&self) {
        self.jobs.0.lock().refuses_forwarded = true;
    }

    /// The function of each job that has started and not ended.
    pub fn running_jobs(&self) -> Vec<(Space, FunctionId)> {
        self.jobs.0.lock().running.values().cloned().collect()
    }

    /// The number of the job that started last; later ones get higher numbers.
    pub fn last_job_number(&self) -> u64 {
        self.jobs.0.lock().next
    }

    /// How many jobs with at most this number still run.
    pub fn running_jobs_up_to(&self, last: u64) -> usize {
        let table = self.jobs.0.lock();
        table
            .running
            .keys()
            .filter(|number| **number <= last)
            .count()
    }

    /// Answers a peer that has a slot for a job of this node; `None` for another query.
    pub(crate) async fn answer_start_query(&self, query: &[u8]) -> Option<Bytes> {
        let ticket = std::str::from_utf8(query.strip_prefix(START_QUERY.as_bytes())?).ok()?;
        let start = self
            .jobs
            .0
            .lock()
            .tickets
            .get(&ticket.parse::<u64>().ok()?)
            .cloned();
        let is_started = match start {
            Some(start) => request_start(start).await.is_ok(),
            None => false,
        };
        Some(is_started.to_string().into())
    }

    /// Starts an invocation that has its slot, if it is a job.
    pub(super) async fn start_job(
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
            }) => {
                *running = Some(
                    self.jobs
                        .list((invocation.space.clone(), invocation.function_id.clone())),
                );
                self.check_takes_jobs()?;
                match ticket {
                    Some(ticket) => self.request_start_from(from, *ticket).await,
                    None => Ok(()),
                }
            }
        }
    }

    /// Prepares a job for a peer. If the peer may make it wait, or its start is stored, the peer gets a ticket to start it with.
    /// Otherwise it starts now.
    pub(super) async fn hand_over_job(
        &self,
        job: &Job,
        route: &PeerRoute,
        may_wait: bool,
    ) -> Result<(JobHead, Option<Registration>), Failure> {
        let Job::Own {
            start,
            is_stored,
            peers_may_ask,
        } = job
        else {
            return Ok((JobHead { ticket: None }, None));
        };
        let can_ask = || {
            route
                .state
                .features
                .iter()
                .any(|name| name == Feature::JobStart.name())
        };
        let ticket = if (may_wait || *is_stored) && *peers_may_ask && can_ask() {
            Some(self.jobs.issue_ticket(start.clone()))
        } else {
            request_start(start.clone()).await?;
            None
        };
        let number = ticket.as_ref().map(|ticket| ticket.number);
        Ok((JobHead { ticket: number }, ticket))
    }

    /// Refuses a peer's job while this node drains.
    pub(super) fn check_takes_jobs(&self) -> Result<(), Failure> {
        if self.jobs.0.lock().refuses_forwarded {
            let message = "the node is draining, and starts no jobs";
            return Err(refusal(ErrorCode::Draining, Component::Peer, message));
        }
        Ok(())
    }

    async fn request_start_from(&self, sender: &NodeId, ticket: u64) -> Result<(), Failure> {
        let unreachable = |why: String| refusal(ErrorCode::Unreachable, Component::Peer, why);
        let route = self.parts.routes.load().peers.get(sender).cloned();
        let route =
            route.ok_or_else(|| unreachable("the sender of the job is not known here".into()))?;
        let deadline = Deadline::at((Instant::now() + START_TIMEOUT).into_std());
        let query = Bytes::from(format!("{START_QUERY}{ticket}"));
        match self.parts.client.query(&route.peer, query, deadline).await {
            Ok(answer) if answer == "true" => Ok(()),
            Ok(_) => Err(not_started()),
            Err(error) => Err(unreachable(error.to_string())),
        }
    }
}

impl Job {
    /// Whether a peer's failure means that it could not ask this node. From then on, the job starts before it is forwarded.
    pub(super) fn stop_asking_after(&mut self, failure: &Failure) -> bool {
        let Self::Own { peers_may_ask, .. } = self else {
            return false;
        };
        failure.code == ErrorCode::Unreachable
            && failure.component == Component::Peer
            && std::mem::take(peers_may_ask)
    }
}

impl Jobs {
    fn list(self: &Arc<Self>, function: (Space, FunctionId)) -> Registration {
        let mut table = self.0.lock();
        table.next += 1;
        let number = table.next;
        table.running.insert(number, function);
        let jobs = Arc::clone(self);
        Registration { jobs, number }
    }

    fn issue_ticket(self: &Arc<Self>, start: StartSender) -> Registration {
        // Random, so that a ticket from before a restart starts nothing; the high bit tells it from the numbers of running jobs.
        let number = rand::random::<u64>() | 1 << 63;
        self.0.lock().tickets.insert(number, start);
        let jobs = Arc::clone(self);
        Registration { jobs, number }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut table = self.jobs.0.lock();
        table.running.remove(&self.number);
        table.tickets.remove(&self.number);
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
        "the queue of the job did not let it start",
    )
}
