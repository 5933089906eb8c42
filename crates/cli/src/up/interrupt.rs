//! Handles Ctrl-C during a deploy, and says what became of the deploy.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::bulk::ctrl_c;
use crate::failure::{Exit, Failure};

/// How long the deploy gets to stop its programs and remove its temporary files.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Holds what Ctrl-C means for the deploy, once the cluster has been asked to change something.
#[derive(Debug, Clone, Default)]
pub(super) struct Interrupt(Arc<Mutex<Option<String>>>);

impl Interrupt {
    pub(super) fn set_outcome(&self, outcome: String) {
        *self.0.lock() = Some(outcome);
    }

    /// Awaits `deploy`, or drops it at Ctrl-C. That closes its connections, which cancels a pull or a step.
    pub(super) async fn guard(
        &self,
        deploy: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let (running, finished) = oneshot::channel();
        let watchdog = self.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        std::thread::spawn(move || runtime.block_on(watchdog.exit_if_blocked(finished)));
        tokio::select! {
            // The engine's program gets the signal too, and its failure is not the cause.
            biased;
            () = ctrl_c() => {
                // The process may still wait for a thread that compresses a layer, so the watchdog stays.
                std::mem::forget(running);
                Err(self.failure())
            }
            result = deploy => result,
        }
    }

    /// Exits if the deploy cannot react, because it is waiting for the answer to a question or reading files.
    async fn exit_if_blocked(&self, finished: oneshot::Receiver<()>) {
        let overdue = async {
            ctrl_c().await;
            tokio::time::sleep(CLEANUP_TIMEOUT).await;
        };
        tokio::select! {
            _ = finished => {}
            () = overdue => {
                let _ = writeln!(io::stderr(), "\n{}", self.failure());
                std::process::exit(Exit::Interrupted.code().into());
            }
        }
    }

    fn failure(&self) -> Failure {
        let outcome = self.0.lock();
        let outcome = outcome
            .as_deref()
            .unwrap_or("nothing was deployed, and what is live stays");
        Failure::new(Exit::Interrupted, format!("stopped by Ctrl-C: {outcome}"))
    }
}
