//! Why an instance exited, and the errors of the calls that this interrupted.

use std::sync::OnceLock;
use std::time::Duration;

use protocol::one_off::CommandExit;
use providers::Error;
use providers::output::now_us;
use tokio::sync::Notify;

use crate::stop_notice::StopNotice;

/// Why an instance exited. Its watcher records the cause, and interrupted calls read it.
#[derive(Debug, Default)]
pub struct InstanceExit {
    cause: OnceLock<Cause>,
    recorded: Notify,
    pub stop_notice: StopNotice,
}

#[derive(Debug)]
struct Cause {
    why: String,
    /// When it was recorded, in microseconds since 1970.
    at_us: u64,
    /// Whether the function caused the exit itself.
    is_own: bool,
}

/// Signals that an engine or an operator sends to stop a function: SIGHUP, SIGINT, SIGQUIT, SIGKILL and SIGTERM.
const SENT_SIGNALS: [i64; 5] = [1, 2, 3, 9, 15];

/// The exit code of a process that SIGKILL has ended.
pub const KILLED: i64 = 128 + 9;
/// How long after the death of its commands the exit of an instance may be recorded.
const COMMAND_END_DELAY: Duration = Duration::from_millis(500);

impl InstanceExit {
    /// Records that the instance was lost for an external reason. The first recorded cause counts.
    pub fn record_loss(&self, why: &str) {
        self.record(why, false);
    }

    /// Records that the instance ran out of memory.
    pub fn record_out_of_memory(&self, why: &str) {
        self.record(why, true);
    }

    /// Records that the instance is killed for the files that it wrote; `why` is from [`out_of_disk`].
    pub fn record_out_of_disk(&self, why: &str) {
        self.record(why, true);
    }

    /// The recorded cause, if it is a lack of disk space.
    pub fn out_of_disk(&self) -> Option<&str> {
        self.why().filter(|why| why.starts_with(OUT_OF_DISK))
    }

    /// Records an exit code. 128 and more stands for a signal, a negative one for an unknown code.
    pub fn record_exit(&self, code: i64, why: &str) {
        self.record(why, is_own(code));
    }

    fn record(&self, why: &str, is_own: bool) {
        let cause = Cause {
            why: why.to_owned(),
            at_us: now_us(),
            is_own,
        };
        if self.cause.set(cause).is_ok() {
            self.recorded.notify_waiters();
        }
    }

    /// The exit status of a command inside the instance. If it was killed along with the instance, this says why.
    pub async fn command_exit(&self, code: i64) -> CommandExit {
        let is_killed = code == KILLED;
        if is_killed {
            let _ = tokio::time::timeout(COMMAND_END_DELAY, self.wait()).await;
        }
        let reason = self.why().filter(|_| is_killed).map(str::to_owned);
        CommandExit { code, reason }
    }

    /// The recorded cause.
    pub fn why(&self) -> Option<&str> {
        self.cause.get().map(|cause| cause.why.as_str())
    }

    /// The recorded cause, and when it was recorded, in microseconds since 1970.
    pub fn why_and_when(&self) -> Option<(&str, u64)> {
        self.cause
            .get()
            .map(|cause| (cause.why.as_str(), cause.at_us))
    }

    /// Waits until the cause is recorded; false if it takes longer than `within`.
    pub(crate) async fn wait_within(&self, within: Duration) -> bool {
        let recorded = self.recorded.notified();
        self.cause.get().is_some() || tokio::time::timeout(within, recorded).await.is_ok()
    }

    /// Waits until the cause is recorded.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn wait(&self) {
        let recorded = self.recorded.notified();
        if self.cause.get().is_none() {
            recorded.await;
        }
    }

    /// The error of a call whose connection broke with `error`; `is_up` says whether the instance still listens. If the instance
    /// takes one call at a time, that call caused the exit. Of several, it is unknown which one did, and how far each had run.
    pub(crate) fn classify_failure(&self, concurrency: u32, error: &str, is_up: bool) -> Error {
        let why = match self.cause.get() {
            Some(Cause {
                why, is_own: true, ..
            }) if concurrency == 1 => {
                return Error::Died { why: why.clone() };
            }
            Some(Cause { why, .. }) => format!("{error}: {why}"),
            None if is_up => format!(
                "the function closed the connection without a complete response, but its instance is still running ({error})"
            ),
            None => format!("{error}: the instance is no longer listening"),
        };
        Error::Interrupted { why }
    }
}

/// Describes what killed an instance that used more memory than its limit.
pub fn out_of_memory(memory_mb: u32) -> String {
    format!("out of memory: over limits.memoryMb of {memory_mb} MiB")
}

const OUT_OF_DISK: &str = "out of disk space";

/// Describes why an instance was killed for the files that it wrote.
pub fn out_of_disk(cause: &str) -> String {
    format!("{OUT_OF_DISK}: {cause}; the instance was killed")
}

/// The cause of the exit of an instance whose runtime broke the protocol of the Runtime API.
pub const BROKEN_RUNTIME: &str =
    "the instance was stopped: its runtime broke the protocol of the Runtime API";

/// Whether an exit code shows that the function exited or crashed by itself. Code 0 without a response more likely
/// follows a stop request.
fn is_own(code: i64) -> bool {
    code > 0 && !SENT_SIGNALS.contains(&(code - 128))
}

#[cfg(test)]
mod tests {
    use protocol::{Effect, ErrorCode};

    use super::*;

    fn check(
        record: impl FnOnce(&InstanceExit),
        concurrency: u32,
        expected: (ErrorCode, Effect, &str),
    ) {
        let end = InstanceExit::default();
        record(&end);
        let error = end.classify_failure(concurrency, "it broke", true);
        let message = error.to_string();
        assert_eq!((error.code(), error.effect()), (expected.0, expected.1));
        assert!(message.ends_with(expected.2), "{message}");
    }

    #[test]
    fn fatal_call_fails_and_all_others_are_interrupted() {
        let failed = |why| (ErrorCode::FunctionFailed, Effect::Finished, why);
        let interrupted = |why| (ErrorCode::Interrupted, Effect::Interrupted, why);
        check(|end| end.record_exit(1, "code 1"), 1, failed("code 1"));
        // A crash by SIGSEGV, and an exit code that only looks like a signal.
        check(
            |end| end.record_exit(139, "code 139"),
            1,
            failed("code 139"),
        );
        check(
            |end| end.record_exit(255, "code 255"),
            1,
            failed("code 255"),
        );
        check(
            |end| end.record_out_of_memory("memory"),
            1,
            failed("memory"),
        );
        check(
            |end| end.record_exit(1, "code 1"),
            2,
            interrupted("it broke: code 1"),
        );
        check(
            |end| end.record_out_of_memory("memory"),
            2,
            interrupted("it broke: memory"),
        );
        for code in [-1, 0, 128 + 9, 128 + 15] {
            check(
                |end| end.record_exit(code, "code"),
                1,
                interrupted("it broke: code"),
            );
        }
        check(
            |end| end.record_loss("stopped"),
            1,
            interrupted("it broke: stopped"),
        );
        let is_up = "without a complete response, but its instance is still running (it broke)";
        check(|_| {}, 1, interrupted(is_up));
    }

    #[test]
    fn first_recorded_cause_counts() {
        let stopped_first = |end: &InstanceExit| {
            end.record_loss("stopped");
            end.record_exit(1, "code 1");
        };
        let expected = (
            ErrorCode::Interrupted,
            Effect::Interrupted,
            "it broke: stopped",
        );
        check(stopped_first, 1, expected);
    }
}
