//! Jobs: queued events, invocations and SQS batches. A job starts when it has a slot, here or on a peer, and only after its queue has
//! recorded that. See docs/adr/0061.

use boxed_async::boxed_async;
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Space};
use tokio::sync::mpsc;

use super::{
    Attempt, CompletedInvocation, FailedInvocation, Invoker, Job, JobTracker, Mode, Request,
    refusal,
};
use crate::calls::Trigger;

/// Records the start of a job.
#[boxed_async]
pub trait StartGate: Send + Sync {
    /// Called at most once, after the job has obtained a slot and before the function receives it.
    ///
    /// # Errors
    /// An error prevents the job from running, and becomes its failure.
    async fn start(&self) -> Result<(), Failure>;

    /// Whether the start is persisted, in which case it must wait until a peer has confirmed the slot.
    fn is_stored(&self) -> bool;

    /// Whether the job has already passed the rate and concurrency limits. Otherwise they apply as to any call.
    fn is_admitted(&self) -> bool {
        true
    }

    /// Whether the job is an invocation of a workflow. Any other job of a durable function starts a workflow and waits for its end,
    /// unless it is queued.
    fn is_of_workflow(&self) -> bool {
        false
    }

    /// What caused the job, for the call log.
    fn trigger(&self) -> Trigger<'_> {
        Trigger::Invoke
    }
}

/// A gate that always allows the start, for jobs that no local queue tracks and that have not passed the limits yet.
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
        if !gate.is_of_workflow()
            && registered
                .as_ref()
                .is_ok_and(|record| record.function.is_durable())
        {
            let started = match gate.trigger() {
                // Every attempt would start another workflow. Reject the job, so that its next lease starts exactly
                // one.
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
        // This outlives the invocation, which owns the senders, so a failed call never interrupts the recording of a
        // start.
        let answering = async {
            while let Some(reply) = requests.recv().await {
                if started.is_none() {
                    // Register first, so that a drain sees every job that the gate allows.
                    running = Some(self.jobs.register(function.clone()));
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
            // A peer failure before the function receives the job does not count against the job.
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

    /// Stops accepting jobs from peers.
    pub fn refuse_forwarded_jobs(&self) {
        self.jobs.reject_forwarded();
    }

    /// Returns the function of each running job.
    pub fn running_jobs(&self) -> Vec<(Space, FunctionId)> {
        self.jobs.running()
    }

    /// The sequence number of the job that started last.
    pub fn last_job_number(&self) -> u64 {
        self.jobs.last_number()
    }

    /// Counts the running jobs whose sequence number is at most `last`.
    pub fn running_jobs_up_to(&self, last: u64) -> usize {
        self.jobs.running_up_to(last)
    }

    pub(crate) fn jobs(&self) -> &JobTracker {
        &self.jobs
    }
}
