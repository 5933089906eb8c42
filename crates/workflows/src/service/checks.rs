//! Runs the workflows of a release that is being verified. They bypass the queue, which holds the live release's
//! backlog.
//!
//! As usual, the execution's timer recovers lost work.

use actors::invoker::{CompletedInvocation, Invoker, Request, StartGate};
use boxed_async::boxed_async;
use futures_util::{StreamExt, stream};
use protocol::{ExecutionId, Failure, Space};
use queue::{Delivery, Origin};
use tokio::sync::{Mutex, mpsc};

use super::{FunctionCaller, Workflows};
use crate::{Error, Head};

const WAITING_MAX: usize = 1024;
const RUNNING_MAX: usize = 256;

/// This node's in-memory queue of deliveries for release checks.
#[derive(Debug)]
pub(super) struct CheckQueue {
    sender: mpsc::Sender<Delivery>,
    receiver: Mutex<mpsc::Receiver<Delivery>>,
}

impl CheckQueue {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        Self {
            sender,
            receiver: Mutex::new(receiver),
        }
    }

    /// Queues a delivery, or returns it if the queue is full.
    pub(super) fn push(&self, delivery: Delivery) -> Option<Delivery> {
        let refused = self.sender.try_send(delivery).err();
        refused.map(mpsc::error::TrySendError::into_inner)
    }
}

#[boxed_async]
impl FunctionCaller for Invoker {
    async fn call(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Failure> {
        let outcome = self.invoke_job(request, gate).await;
        outcome.map_err(|failed| failed.failure)
    }
}

impl Workflows {
    /// Does the work of checks. Never returns.
    ///
    /// # Cancel safety
    /// Dropping the future cancels their invocations.
    pub async fn run_checks(&self, functions: &dyn FunctionCaller) {
        let mut receiver = self.checks.receiver.lock().await;
        let deliveries = stream::poll_fn(|context| receiver.poll_recv(context));
        let run = |delivery: Delivery| async move {
            let Origin::Workflow(id) = delivery.origin else {
                return;
            };
            let delay = (delivery.not_before)
                .and_then(|due| due.duration_since(support::clock::now()).ok());
            tokio::time::sleep(delay.unwrap_or_default()).await;
            if let Err(error) = self.work_on(&delivery, None, id, functions).await {
                tracing::debug!(execution = %id, %error, "check of a release did not go on, retrying later");
            }
        };
        deliveries.for_each_concurrent(RUNNING_MAX, run).await;
    }

    /// Whether an execution belongs to a release that is being checked.
    pub(super) fn is_of_check(&self, head: &Head) -> bool {
        let is_checking = |release| self.args.registry.load().is_checking(release);
        head.release.as_ref().is_some_and(is_checking)
    }

    /// Checks that the storage quota lets an execution continue. Release checks are exempt, but the executions that
    /// they call are not.
    pub(super) async fn admit_progress(&self, space: &Space, id: ExecutionId) -> Result<(), Error> {
        let Err(full) = self.usage.admit_progress(space) else {
            return Ok(());
        };
        let head = self.head(space, id).await;
        let is_check = head.is_ok_and(|head| head.depth == 0 && self.is_of_check(&head));
        is_check.ok_or(full)
    }
}
