//! Passes calls of durable functions to the workflow engine, which invokes them through [`Invoker::invoke_job`].

use std::fmt;
use std::sync::Weak;

use boxed_async::boxed_async;
use protocol::{Component, ErrorCode, Failure};

use super::{Attempt, CompletedInvocation, FailedInvocation, Invoker, Mode, Request, refusal};

/// Runs workflows for synchronous callers.
#[boxed_async]
pub trait WorkflowRunner: Send + Sync + fmt::Debug + 'static {
    /// Starts an execution and waits for its result.
    ///
    /// # Errors
    /// Returns an error if the execution cannot start, fails or times out.
    async fn run(&self, request: Request) -> Result<CompletedInvocation, Failure>;
}

impl Invoker {
    /// Sets the workflow runner, if none is set yet. Until then, calls of durable functions are rejected.
    pub fn set_workflows(&self, workflows: Weak<dyn WorkflowRunner>) {
        self.workflows.get_or_init(|| workflows);
    }

    /// Waits for a workflow without holding a slot or a permit, because the workflow's own invocations need them.
    pub(super) async fn run_workflow(
        &self,
        request: Request,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let outcome = match self.workflows.get().and_then(Weak::upgrade) {
            Some(workflows) => workflows.run(request).await,
            None => Err(refusal(
                ErrorCode::Draining,
                Component::Gateway,
                "this node is not running workflows at the moment",
            )),
        };
        outcome.map_err(|failure| self.failed(failure, Attempt::new(Mode::Call), None))
    }
}
