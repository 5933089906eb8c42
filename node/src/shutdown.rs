//! Waits for shutdown signals, and distinguishes a restart from a stop.

use std::io;
use std::time::Duration;

use tokio::process::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Set for the nodes of `hearth dev`, which are not restarted automatically. Its value is the number of nodes.
pub(crate) const DEV_VARIABLE: &str = "STARTED_BY_HEARTH_DEV";
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// Receives every SIGTERM and SIGINT that arrives after its creation.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    was_interrupted: bool,
}

impl Signals {
    /// Installs handlers for both signals, so that they no longer terminate the process.
    ///
    /// # Errors
    /// Fails if the handlers cannot be installed.
    pub fn take() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            was_interrupted: false,
        })
    }

    /// Resolves at the next signal, or at once if one arrived since the last call.
    ///
    /// # Cancel safety
    /// No signal is lost.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => self.was_interrupted = true,
        }
    }

    /// Whether the node is expected to start again. Returns false after Ctrl-C, under `hearth dev`, and when systemd
    /// stops the service, for example at system shutdown.
    pub async fn expects_restart(&self) -> bool {
        !self.was_interrupted
            && std::env::var_os(DEV_VARIABLE).is_none()
            && !is_service_stopping().await
    }
}

/// Resolves at SIGTERM or SIGINT.
///
/// # Errors
/// Fails if the handlers cannot be installed.
pub async fn requested() -> io::Result<()> {
    Signals::take()?.next().await;
    Ok(())
}

/// Checks for a pending systemd stop job, because systemd sends the same signal for a stop and a restart.
async fn is_service_stopping() -> bool {
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let Some(unit) = std::env::var_os("NOTIFY_SOCKET").and_then(|_| service_name(&cgroups)) else {
        return false;
    };
    let mut command = Command::new("systemctl");
    command
        .args(["list-jobs", "--no-legend", "--full", unit])
        .env_remove("NOTIFY_SOCKET")
        .kill_on_drop(true);
    match tokio::time::timeout(SYSTEMCTL_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => {
            has_stop_job(&String::from_utf8_lossy(&output.stdout))
        }
        // During system shutdown, D-Bus may already be gone.
        _ => true,
    }
}

fn service_name(cgroups: &str) -> Option<&str> {
    let mut names = cgroups.lines().filter_map(|line| line.rsplit('/').next());
    names.find(|name| name.ends_with(".service"))
}

fn has_stop_job(jobs: &str) -> bool {
    jobs.split_whitespace().any(|word| word == "stop")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stop_job_of_the_own_service_is_a_stop() {
        assert_eq!(
            service_name("1:cpu:/\n0::/system.slice/hearth.service\n"),
            Some("hearth.service")
        );
        assert_eq!(
            service_name("0::/user.slice/user@1000.service/shell.scope\n"),
            None
        );
        assert!(has_stop_job("812 hearth.service stop running\n"));
        assert!(!has_stop_job("812 hearth.service restart running\n"));
        assert!(!has_stop_job(""));
    }
}
