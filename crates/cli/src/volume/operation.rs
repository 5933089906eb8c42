//! Waits for backups, restores and moves, and shows their progress.

use std::io;
use std::time::Duration;

use bytesize::ByteSize;
use protocol::Space;
use protocol::api::{VolumeOperation, VolumeState};
use reqwest::StatusCode;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::list::list_all;
use crate::api::{Api, ApiResponse, Call, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time between two lines about one step.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// How long to tolerate an unresponsive node while polling.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

/// The last step that was shown, and when.
#[derive(Default)]
struct Progress(Option<(String, Instant)>);

/// Starts an operation, waits for it to finish, and prints its result. The node enforces the timeout.
pub(super) async fn run(
    options: &Options,
    space: &Space,
    call: Call<VolumeOperation>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let operation = wait(&Api::config(options)?, space, call, console).await?;
    if options.json {
        console.json(&json!(operation).to_string())?;
    } else {
        console.text(&operation.notes.join("\n"))?;
    }
    operation
        .error
        .map_or(Ok(()), |error| Err(Failure::new(Exit::Failed, error)))
}

/// Starts an operation, and shows its progress until it has ended.
pub(super) async fn wait(
    api: &Api,
    space: &Space,
    call: Call<VolumeOperation>,
    console: &mut Console<'_>,
) -> Result<VolumeOperation, Failure> {
    let mut operation = api.fetch(call).await?;
    let mut progress = Progress::default();
    let mut answered_at = Instant::now();
    while !operation.has_ended {
        progress.show(&operation, console)?;
        sleep(POLL_INTERVAL).await;
        let response = api
            .call(paths::volume_operation(space, &operation.id).get())
            .await;
        let is_refused = response.as_ref().is_ok_and(|response| {
            response.status.is_client_error() && response.status != StatusCode::TOO_MANY_REQUESTS
        });
        match response.and_then(ApiResponse::accept) {
            Ok(response) => (operation, answered_at) = (response.json()?, Instant::now()),
            Err(failure) if is_refused || answered_at.elapsed() >= OUTAGE_MAX => {
                // Build a new failure, so that renewing the login does not restart the operation.
                return Err(Failure::new(failure.exit, failure.message).hint("run `hearth volume list` to see whether the operation is still running, and where the volume is"));
            }
            Err(_) => {}
        }
    }
    Ok(operation)
}

/// Waits until every volume has been backed up for the given cluster backup request.
///
/// # Errors
/// Fails if a volume cannot be backed up, or the deadline passes.
pub(crate) async fn wait_for_backups(
    api: &Api,
    requested: u64,
    deadline: Instant,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut progress = Progress::default();
    loop {
        let volumes = list_all(api).await?;
        let mut failures = Vec::new();
        let mut is_waiting = false;
        for volume in &volumes {
            let why = match (volume.state, &volume.backup_error) {
                (VolumeState::New, _) => continue,
                (VolumeState::Away, _) => "the node is not responding",
                (VolumeState::Missing, _) => "its data is missing from the node",
                _ if volume.backups_served < requested => {
                    is_waiting = true;
                    "its backup did not finish within --wait, and is still running"
                }
                (_, Some(error)) => error,
                (_, None) => continue,
            };
            failures.push(format!(
                "volume {}/{} on node {}: {why}",
                volume.space, volume.name, volume.node
            ));
        }
        if failures.is_empty() {
            return Ok(());
        }
        if !is_waiting || Instant::now() >= deadline {
            return Err(Failure::new(
                Exit::Failed,
                format!("the store is backed up, but not {}", failures.join("; ")),
            ));
        }
        if let Some(operation) = volumes.iter().find_map(|volume| volume.operation.as_ref()) {
            progress.show(operation, console)?;
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Progress {
    fn show(&mut self, operation: &VolumeOperation, console: &mut Console<'_>) -> io::Result<()> {
        let VolumeOperation {
            step,
            done_bytes,
            total_bytes,
            ..
        } = operation;
        if self.0.as_ref().is_some_and(|(shown, at)| {
            shown == step && (*total_bytes == 0 || at.elapsed() < LINE_INTERVAL)
        }) {
            return Ok(());
        }
        self.0 = Some((step.clone(), Instant::now()));
        if *total_bytes == 0 {
            return writeln!(console.err, "{step}");
        }
        writeln!(
            console.err,
            "{step}: {} of about {}",
            ByteSize(*done_bytes),
            ByteSize(*total_bytes.max(done_bytes))
        )
    }
}
