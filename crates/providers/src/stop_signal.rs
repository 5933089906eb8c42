//! Asks a program to stop one call, without stopping its instance.

use std::fmt;

use boxed_async::boxed_async;
use protocol::{Function, Invocation, Reply};

use crate::Error;

/// One call that its program can be asked to stop. If this is dropped while the program runs the call, the program gets
/// the signal with [`StopCause::Interrupted`].
#[boxed_async]
pub trait StoppableCall: Send + Sync + fmt::Debug {
    /// Like [`crate::Invoke::invoke`], but keeps waiting for the response after the timeout, because only the response
    /// shows that the handler has finished. The caller must enforce the timeout.
    ///
    /// # Errors
    /// Returns the error that the invocation failed with.
    async fn invoke(&self, function: &Function, invocation: &Invocation) -> Result<Reply, Error>;

    /// Sends the signal in the background. Returns `false`, and sends nothing, if the program has not declared that it
    /// understands the signal. The future of [`StoppableCall::invoke`] must be polled meanwhile, to receive that declaration.
    async fn stop(&self, cause: StopCause) -> bool;
}

/// Why a call is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCause {
    Cancelled,
    Timeout,
    /// Nobody waits for the result any more, for example because the node with the job's delivery was lost.
    Interrupted,
}

impl StopCause {
    /// The name that the program receives.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cancelled => "cancelled",
            Self::Timeout => "timeout",
            Self::Interrupted => "interrupted",
        }
    }
}
