//! Warns after `hearth cluster init` and `join` if containers do not work on this machine.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use config::Settings;
use config::settings::Flags;
use protocol::api::{Findings, MachineSetup};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::wire::check_container_runtime;

const CHECK: &str = "containers";
/// A node that has just started reports the check only once it is ready and its first probe has finished.
const ATTEMPTS_MAX: u32 = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks a running node for the result of its probe. Otherwise checks that the node will find a runtime.
pub(super) async fn warn_if_broken(setup: &MachineSetup) {
    let file = Path::new(&setup.settings_file);
    let data_dir = Path::new(cli::SERVICE_DATA_DIR);
    let settings = Settings::load_in(data_dir, Some(file), &Flags::new());
    // A node that allows processes may be meant to run nothing else.
    let Some(settings) = settings.ok().filter(|settings| !settings.process.allow) else {
        return;
    };
    let found = if setup.is_running {
        ask_node(setup).await
    } else {
        let failure = Box::pin(check_container_runtime(&settings)).await.err();
        failure.map(|failure| (failure.to_string(), failure.remedy()))
    };
    if let Some((problem, remedy)) = found {
        let _ = writeln!(std::io::stderr(), "warning: {problem}\nhint: {remedy}");
    }
}

/// Returns the problem and its remedy.
async fn ask_node(setup: &MachineSetup) -> Option<(String, String)> {
    for _ in 0..ATTEMPTS_MAX {
        let report = run_doctor(&setup.settings_file).await.unwrap_or_default();
        if report.checks.iter().any(|check| check == CHECK) {
            let found = report.findings.into_iter().find(|finding| {
                finding.check == CHECK
                    && finding.node.as_ref().is_none_or(|node| *node == setup.node)
            });
            return found.map(|finding| (finding.problem, finding.remedy));
        }
        sleep(ATTEMPT_PAUSE).await;
    }
    None
}

/// The command gets no other variables, because they could select another cluster.
async fn run_doctor(settings_file: &str) -> Option<Findings> {
    let mut command = Command::new(std::env::current_exe().ok()?);
    command
        .args(["doctor", "--json"])
        .env_clear()
        .env("HEARTH_SETTINGS_FILE", settings_file);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(DOCTOR_TIMEOUT, output).await.ok()?.ok()?;
    serde_json::from_slice(&output.stdout).ok()
}
