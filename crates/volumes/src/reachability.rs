//! Fails an operation soon after its backup destination stops responding. restic would retry for 15 minutes, while the
//! space's other operations wait and nothing is reported.

use std::time::Duration;

use backups::Location;
use tokio::time::{Instant, sleep, timeout};

use crate::Error;
use crate::repository::ROOT;

const PROBE_INTERVAL: Duration = Duration::from_secs(15);
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
const OUTAGE_MAX: Duration = Duration::from_mins(1);

/// Runs `work`, but fails with [`Error::Unreachable`] during an outage of the cluster's directory `series`.
pub(crate) async fn while_reachable<T>(
    series: &Location,
    work: impl Future<Output = Result<T, Error>> + Unpin,
) -> Result<T, Error> {
    tokio::select! {
        outcome = work => outcome,
        error = wait_for_outage(series.join(ROOT)) => Err(error),
    }
}

async fn wait_for_outage(directory: Location) -> Error {
    let mut responded_at = Instant::now();
    loop {
        sleep(PROBE_INTERVAL).await;
        let why = match timeout(PROBE_TIMEOUT, directory.list()).await {
            Ok(Ok(_)) => {
                responded_at = Instant::now();
                continue;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("listing {directory} timed out"),
        };
        if responded_at.elapsed() >= OUTAGE_MAX {
            return Error::Unreachable(format!(
                "the backup destination has been unavailable for {OUTAGE_MAX:?}: {why}"
            ));
        }
    }
}
