//! The lifecycle of a Lambda instance: completion of initialisation, extension failures and shutdown.

use std::time::Duration;

use providers::output::now_us;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::next::epoch_ms;
use super::report::Status;
use super::shared::Shared;
use crate::InstanceExit;

/// How long extensions may take after `SHUTDOWN`, as on AWS.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the delivery of the remaining telemetry may delay `SHUTDOWN`.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// Extensions also exit when their container does. Its exit is reported within this time, and is the better explanation.
const EXIT_DELAY: Duration = Duration::from_millis(250);

impl Shared {
    /// Waits until the runtime and all extensions have asked for their first event.
    pub(super) async fn wait_for_init(&self) -> Result<(), String> {
        self.ready.wait().await.clone()?;
        tokio::select! {
            biased;
            why = self.extension_failure.wait() => return Err(why.clone()),
            () = self.extensions.wait_until_idle() => {}
        }
        self.report_init();
        Ok(())
    }

    /// Records that an extension has ended. Unless the instance shuts down, it fails.
    pub(super) fn end_extension(&self, name: &str, why: &str) {
        if !self.extensions.is_shutting_down() {
            // The first failure wins.
            let _ = self
                .extension_failure
                .set(format!("its extension {name} {why}"));
        }
        self.extensions.record_exit(name);
    }

    /// Does the background work of an instance; it never returns.
    pub(super) async fn supervise(&self, end: &InstanceExit) {
        let enforce_deadlines = async {
            let name = self.extensions.wait_for_overdue().await;
            self.end_extension(&name, "did not finish within the function's timeout");
        };
        tokio::join!(
            enforce_deadlines,
            self.replace_on_extension_failure(end),
            self.shut_down_on_request(end),
            self.write_reports(),
        );
    }

    async fn replace_on_extension_failure(&self, end: &InstanceExit) {
        let why = self.extension_failure.wait().await;
        sleep(EXIT_DELAY).await;
        if !self.fail_init(why.clone()) {
            if let Some(access) = self.access.get() {
                access
                    .log
                    .add_notice(now_us(), &format!("the instance is replaced: {why}"));
            }
            if !end.stop_notice.is_given() {
                self.mark_broken(why);
            }
        }
    }

    async fn shut_down_on_request(&self, end: &InstanceExit) {
        let _delays_stop = end.stop_notice.wait().await;
        self.extensions.begin_shutdown();
        self.flush_reports();
        // Telemetry that is not flushed in time is lost with the instance.
        let _ = timeout(FLUSH_TIMEOUT, self.telemetry.flush()).await;
        let reason = match self.reports.last_status() {
            Some(Status::Timeout) => "timeout",
            Some(Status::Failure) => "failure",
            _ if self.extension_failure.initialized() => "failure",
            _ => "spindown",
        };
        let until = Instant::now() + SHUTDOWN_TIMEOUT;
        let event = json!({"eventType": "SHUTDOWN", "shutdownReason": reason, "deadlineMs": epoch_ms(until)});
        self.extensions.send_shutdown(&event);
        let _ = timeout_at(until, self.extensions.wait_until_idle()).await;
    }
}
