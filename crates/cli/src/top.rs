//! `hearth top`: the activity that the console shows, as tables.

mod report;
#[cfg(test)]
mod tests;

use std::time::Duration;

use protocol::Space;

use self::report::Activity;
use crate::api::{Api, ApiResponse, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::records::cluster_or_space;

/// The end of the help.
pub(crate) const AFTER_HELP: &str = "\
An admin sees all spaces and the nodes, unless --space is set. Other users see the selected space. On a terminal, the tables refresh \
until you press Ctrl-C. Otherwise, and with --json, they are printed once.

Columns:
  CALLS/S, FAILED/S, P50, P99  The calls that finished in the last 10 to 15 seconds
  WAITING    Calls and requests that are waiting for a slot
  JOBS       Jobs and events that are waiting
  INSTANCES  Running instances / scaling.max
  CPU        Cores in use / limits.cpus of all running instances
  THROTTLED  The share of the time in which the most affected instance reached limits.cpus
  MEMORY     MiB used by the largest instance / limits.memoryMb

Exit codes:
  0 success, 1 rejected or failed, 64 invalid usage, 69 no response, 77 not authorised";

/// How often a node computes a new report.
const INTERVAL: Duration = Duration::from_secs(2);
/// The old tables stay on the screen until a refresh has failed, so it must not take long.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(8);
/// Moves the cursor to the top left corner, and erases the screen from there.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";

/// Prints the activity once, or repeatedly on a terminal.
pub(crate) async fn run(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let of_space = paths::space_activity(&options.space).get();
    let (response, space) = cluster_or_space(options, paths::activity().get(), of_space).await?;
    let activity: Activity = response.json()?;
    if let Some(space) = options.explicit_space()
        && activity.is_idle()
    {
        crate::space::require_existing(options, space).await?;
    }
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    if console.is_terminal {
        return refresh(options, space, response, console).await;
    }
    for warning in activity.warnings() {
        writeln!(console.err, "hearth: {warning}")?;
    }
    Ok(console.text(&activity.tables(space))?)
}

/// Redraws the screen until the process is interrupted. An outage replaces the tables, so that they never look current.
async fn refresh(
    options: &Options,
    space: Option<&Space>,
    first: ApiResponse,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let mut outcome: Result<Activity, Failure> = first.json();
    loop {
        let text = match outcome {
            Ok(activity) => {
                let mut parts = vec![activity.title(space)];
                parts.extend(activity.warnings());
                format!("{}\n\n{}", parts.join("\n"), activity.tables(space))
            }
            Err(failure) if failure.exit == Exit::Unauthorised => return Err(failure),
            Err(failure) => format!("{failure}\n\ntrying again"),
        };
        let (rows, columns) = ::console::Term::stdout().size();
        console.out.write_raw(CLEAR_SCREEN)?;
        console.text(&fit(&text, rows.into(), columns.into()))?;
        tokio::time::sleep(INTERVAL).await;
        let path = space.map_or_else(paths::activity, paths::space_activity);
        let response = api.request(path.get().timeout(REFRESH_TIMEOUT)).await;
        outcome = response.and_then(|response| response.json());
    }
}

/// Omits the last lines if they would make the terminal scroll.
fn fit(text: &str, rows: usize, columns: usize) -> String {
    // The note about omitted lines and the cursor need a row each.
    let mut used_rows = 2;
    let fitting = text.lines().take_while(|line| {
        used_rows += line.chars().count().div_ceil(columns.max(1)).max(1);
        used_rows <= rows
    });
    let shown = Vec::from_iter(fitting);
    match text.lines().count() - shown.len() {
        0 => text.to_owned(),
        omitted => format!(
            "{}\n({omitted} more; `hearth top | less` shows all)",
            shown.join("\n")
        ),
    }
}
