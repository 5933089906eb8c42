//! The stop signal of the `http` contract. See docs/adr/0003.
//!
//! The request of a job carries a token. A program that understands the signal says so in an interim response, and the signal
//! is a second request with that token. Any other program would take the second request for a call.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use boxed_async::boxed_async;
use protocol::{Function, Invocation, Reply};
use providers::{Error, StopCause, StoppableCall};
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Shared, call};

/// How long after the request a declaration may arrive. A job can be cancelled before its program has read it.
const DECLARATION_TIMEOUT: Duration = Duration::from_secs(1);

const SIGNAL_TIMEOUT: Duration = Duration::from_secs(10);

/// How much of the response to a signal is read.
const RESPONSE_BYTES_MAX: u64 = 4096;

/// The request of one run of a job.
#[derive(Debug)]
pub(super) struct StoppableRequest {
    shared: Arc<Shared>,
    /// Random, so that neither a client nor the late signal of an earlier attempt can stop this run.
    token: String,
    created_at: Instant,
    /// The run's number in the instance, once the request has begun.
    number: OnceLock<u64>,
    pub(super) declared: SetOnce<()>,
    /// Cleared when the program has responded or was sent the signal.
    needs_signal: AtomicBool,
}

impl StoppableRequest {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            token: format!("{:032x}", rand::random::<u128>()),
            created_at: Instant::now(),
            number: OnceLock::new(),
            declared: SetOnce::new(),
            needs_signal: AtomicBool::new(true),
        }
    }

    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// Notes the number of the run, and returns the flag for the program's declaration.
    pub(super) fn begin(&self, number: u64) -> &SetOnce<()> {
        self.number.get_or_init(|| number);
        &self.declared
    }

    /// Sends the signal at most once, and only to a program that has declared that it understands it.
    fn send_signal(&self, cause: StopCause) {
        if !self.declared.initialized() || !self.needs_signal.swap(false, Ordering::Relaxed) {
            return;
        }
        // The runtime may be gone while the process exits.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let request = format!(
            "POST /.hearth/stop HTTP/1.1\r\nhost: {}\r\nx-hearth-stop-token: {}\r\nx-hearth-stop-reason: {}\r\n\
             content-length: 0\r\nconnection: close\r\n\r\n",
            self.shared.host,
            self.token,
            cause.as_str()
        );
        let shared = Arc::clone(&self.shared);
        let task = async move {
            // If the signal is lost, the handler keeps running, and its instance is replaced.
            if let Ok(Err(error)) = timeout(SIGNAL_TIMEOUT, send(&shared, &request)).await {
                tracing::debug!(address = %shared.address, %error, "sending a stop signal failed");
            }
        };
        self.shared.signals.spawn_on(task, &runtime);
    }
}

#[boxed_async]
impl StoppableCall for StoppableRequest {
    async fn invoke(&self, function: &Function, invocation: &Invocation) -> Result<Reply, Error> {
        let result = call(&self.shared, function, invocation, Some(self)).await;
        if matches!(result, Ok(_) | Err(Error::Failed { .. })) {
            self.needs_signal.store(false, Ordering::Relaxed);
        }
        result
    }

    async fn stop(&self, cause: StopCause) -> bool {
        // The handler may be blocked in a call to another function.
        if let Some(number) = self.number.get() {
            self.shared.running.abandon(*number);
        }
        let declared = timeout_at(self.created_at + DECLARATION_TIMEOUT, self.declared.wait());
        let is_declared = declared.await.is_ok();
        self.send_signal(cause);
        is_declared
    }
}

impl Drop for StoppableRequest {
    fn drop(&mut self) {
        self.send_signal(StopCause::Interrupted);
    }
}

async fn send(shared: &Shared, request: &str) -> io::Result<u64> {
    let mut stream = shared.connect().await?;
    stream.write_all(request.as_bytes()).await?;
    // Closing earlier would reset the connection, possibly before the program has read the request.
    io::copy(&mut stream.take(RESPONSE_BYTES_MAX), &mut io::sink()).await
}
