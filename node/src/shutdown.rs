//! Waits for shutdown signals, and distinguishes a restart from a stop.

use std::io;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::process::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Set for the nodes of `hearth dev`, which are not restarted automatically. Its value is the number of nodes.
pub(crate) const DEV_VARIABLE: &str = "STARTED_BY_HEARTH_DEV";
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// Receives every SIGTERM and SIGINT that arrives after its creation, and the SIGHUP of a terminal that closes.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` if the process was started with SIGHUP ignored, as by `nohup`.
    hangup: Option<Signal>,
    /// False once a signal has arrived, because a closing terminal sends several. Also false under systemd, where
    /// there is no terminal, and the service would stay down after a clean exit.
    stops_at_hangup: bool,
    was_interrupted: bool,
}

impl Signals {
    /// Installs handlers for the signals, so that they no longer terminate the process.
    ///
    /// # Errors
    /// Fails if the handlers cannot be installed.
    pub fn take() -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let hangup = (!ignores_hangup(&status)).then(|| signal(SignalKind::hangup()));
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: hangup.transpose()?,
            stops_at_hangup: std::env::var_os("NOTIFY_SOCKET").is_none(),
            was_interrupted: false,
        })
    }

    /// Resolves at the next signal, or at once if one arrived since the last call.
    ///
    /// # Cancel safety
    /// No signal is lost.
    pub async fn next(&mut self) {
        let is_interrupt = loop {
            let hangup = OptionFuture::from(self.hangup.as_mut().map(Signal::recv));
            tokio::select! {
                _ = self.terminate.recv() => break false,
                _ = self.interrupt.recv() => break true,
                Some(_) = hangup => {}
            }
            if self.stops_at_hangup {
                break true;
            }
            tracing::info!("SIGHUP ignored; the node reads its settings only when it starts");
        };
        self.was_interrupted |= is_interrupt;
        self.stops_at_hangup = false;
    }

    /// Whether the node is expected to start again. Returns false after Ctrl-C or SIGHUP, under `hearth dev`, and when systemd
    /// stops the service, for example at system shutdown.
    pub async fn expects_restart(&self) -> bool {
        !self.was_interrupted
            && std::env::var_os(DEV_VARIABLE).is_none()
            && !is_service_stopping().await
    }
}

/// Resolves at the first of the [`Signals`].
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
    let cause = match tokio::time::timeout(SYSTEMCTL_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => {
            return has_stop_job(&String::from_utf8_lossy(&output.stdout));
        }
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {SYSTEMCTL_TIMEOUT:?}"),
    };
    // During system shutdown, D-Bus may already be gone.
    tracing::warn!(
        cause,
        "cannot ask systemd whether this is a restart, so sockets close and functions with volumes stop; `systemctl list-jobs` needs D-Bus"
    );
    true
}

/// Reads the mask of ignored signals in `/proc/self/status`, whose lowest bit is SIGHUP.
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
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
    fn hangup_stays_ignored_under_nohup() {
        let status = |mask| format!("SigBlk:\t0000000000000001\nSigIgn:\t{mask}\n");
        assert!(ignores_hangup(&status("0000000000001001")));
        assert!(!ignores_hangup(&status("0000000000001000")));
        assert!(!ignores_hangup(""));
    }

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
