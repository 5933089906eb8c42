//! Hands the calls of durable functions to the workflows, which invoke them through [`Invoker::invoke_job`].

use std::fmt;
use std::sync::Weak;

use boxed_async::boxed_async;
use protocol::{Component, ErrorCode, Failure};

use super::{Attempt, CompletedInvocation, FailedInvocation, Invoker, Mode, Request, refusal};

/// Runs workflows for callers that wait.
#[boxed_async]
pub trait WorkflowRunner: Send + Sync + fmt::Debug + 'static {
    /// Starts an execution, and answers with its result.
    ///
    /// # Errors
    /// When it does not start, fails, or takes too long.
    async fn run(&self, request: Request) -> Result<CompletedInvocation, Failure>;
}

impl Invoker {
    /// Sets what runs workflows, unless that is set. Until then, calls of durable functions are refused.
    pub fn set_workflows(&self, workflows: Weak<dyn WorkflowRunner>) {
        self.workflows.get_or_init(|| workflows);
    }

    /// It takes no slot and no permit, which the invocations of the workflow need.
    pub(super) async fn run_workflow(
        &self,
        request: Request,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let outcome = match self.workflows.get().and_then(Weak::upgrade) {
            Some(workflows) => workflows.run(request).await,
            None => Err(refusal(
                ErrorCode::Draining,
                Component::Gateway,
                "this node runs no workflows now",
            )),
        };
        outcome.map_err(|failure| self.failed(failure, Attempt::new(Mode::Call), None))
    }
}
