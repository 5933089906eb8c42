//! Jobs: queued events, invocations and SQS batches. A job starts when it has a slot, here or on a peer, and only after its queue has
//! recorded that. See docs/adr/0012.

use std::time::Duration;

use boxed_async::boxed_async;
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Space};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::job_stop::cancelled;
use super::job_tracker::StartSender;
use super::{
    Attempt, CompletedInvocation, FailedInvocation, Invoker, Job, JobTracker, Mode, Request,
    refusal, spans,
};
use crate::calls::Trigger;

/// How long a job waits for an instance of its own after a crash. After that, the crash counts as its attempt.
const ISOLATION_TIMEOUT: Duration = Duration::from_mins(15);

const ISOLATION_PAUSE: Duration = Duration::from_millis(500);

type JobOutcome = Result<CompletedInvocation, Box<FailedInvocation>>;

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

    /// The number of this attempt, starting at 1.
    fn attempt_number(&self) -> Option<u32> {
        None
    }

    /// Whether the job has already passed the rate and concurrency limits. Otherwise they apply as to any call.
    fn is_admitted(&self) -> bool {
        true
    }

    /// Whether the job may run a second time within its attempt, if its instance crashes under several calls.
    fn may_repeat(&self) -> bool {
        false
    }

    /// Whether a run that times out or is cancelled is awaited until it has really ended, so that nothing overlaps it. This can
    /// take minutes, which suits only work that no client waits for.
    fn awaits_end(&self) -> bool {
        false
    }

    /// Whether the job was cancelled, so that it must not run again within its attempt.
    fn is_cancelled(&self) -> bool {
        false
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
    /// Dropping the future stops the job; an instance that had received the payload is recycled. [`Invoker::stop_job`] can
    /// spare the instance.
    pub async fn invoke_job(
        &self,
        mut request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let (span, trace) = self.span(|| spans::attempt(&request, gate), &request.trace);
        request.trace = trace;
        let outcome = self.invoke_through_gate(request, gate).await;
        match &outcome {
            // The queue repeats a job that found no capacity, without counting an attempt.
            Err(failed) if failed.failure.code == ErrorCode::Overloaded => {}
            Err(failed) => spans::note_failure(&span, failed.failure.code),
            Ok(_) => {}
        }
        outcome
    }

    async fn invoke_through_gate(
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
        let (start, mut requests): (StartSender, _) = mpsc::channel(1);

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
                } else if gate.is_cancelled() {
                    started = Some(Err(cancelled()));
                }
                if let Some(result) = started.clone() {
                    // An error means that the invocation has ended.
                    let _ = reply.send(result);
                }
            }
        };
        let (outcome, ()) = tokio::join!(self.run_job(request, gate, start), answering);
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

    /// Runs one attempt of a job. If its instance crashes under several calls, nothing shows which one was at fault, so the
    /// job runs again on an instance of its own. This happens within the same lease, which keeps the order of groups.
    async fn run_job(
        &self,
        request: Request,
        gate: &dyn StartGate,
        start: StartSender,
    ) -> JobOutcome {
        let run = |request: Request, is_isolated: bool| {
            let registered = self.registered(&request.space, &request.function_id, request.version);
            let job = Job::Own {
                start: start.clone(),
                is_stored: gate.is_stored(),
                peers_may_ask: true,
                awaits_end: gate.awaits_end(),
                is_isolated,
            };
            let mode = Mode::Job(Box::new(job));
            self.invoke_as(
                request,
                registered.map_err(Box::new),
                mode,
                gate.is_admitted(),
            )
        };
        let mut is_isolated = self.suspects.contains(&request);
        let mut outcome = run(request.clone(), is_isolated).await;
        if outcome
            .as_ref()
            .is_err_and(|failed| failed.failure.is_shared_crash)
        {
            self.suspects.insert(&request);
            is_isolated = true;
            let registered = self.registered(&request.space, &request.function_id, request.version);
            if gate.may_repeat() || registered.is_ok_and(|record| record.function.is_idempotent()) {
                tracing::info!(
                space = %request.space, function = %request.function_id, invocation = %request.id,
                "instance crashed under several calls, repeating the job on an instance of its own"
                );
                let repeated =
                    Box::pin(when_capacity_allows(gate, || run(request.clone(), true))).await;
                outcome = repeated.unwrap_or(outcome);
            }
        }
        match &mut outcome {
            Ok(_) if is_isolated => self.suspects.remove(&request),
            Ok(_) => {}
            Err(failed) => failed.failure.is_shared_crash = false,
        }
        outcome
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

/// Runs a job, and tries again while it is rejected for lack of capacity. Returns `None` if it never ran.
async fn when_capacity_allows<F>(gate: &dyn StartGate, run: impl Fn() -> F) -> Option<JobOutcome>
where
    F: Future<Output = JobOutcome>,
{
    let until = Instant::now() + ISOLATION_TIMEOUT;
    loop {
        let failure = match run().await {
            Err(failed) if failed.failure.effect == Effect::Refused => failed.failure,
            outcome => return Some(outcome),
        };
        let is_busy = matches!(
            failure.code,
            ErrorCode::FunctionBusy | ErrorCode::Overloaded | ErrorCode::Draining
        );
        if !is_busy || gate.is_cancelled() || Instant::now() >= until {
            return None;
        }
        sleep(ISOLATION_PAUSE).await;
    }
}
