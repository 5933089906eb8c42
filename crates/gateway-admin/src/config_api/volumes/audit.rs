//! Records the outcome of volume operations in the audit log.

use std::sync::Arc;
use std::time::Duration;

use gateway_core::{GatewayState, Services};
use protocol::{ErrorCode, Space};

const INTERVAL: Duration = Duration::from_secs(1);
/// How many failures of the operation's node or the store to tolerate before giving up.
const FAILURES_MAX: usize = 300;

/// Waits for an operation and completes its audit entry, which is named after the operation's ID.
pub(super) async fn record_end(shared: Arc<GatewayState>, space: Space, id: String) {
    let (Some(accounts), Some(Services { volumes, .. })) = (&shared.accounts, &shared.services)
    else {
        return;
    };
    for _ in 0..FAILURES_MAX {
        let outcome = loop {
            tokio::time::sleep(INTERVAL).await;
            match volumes.operation(space.clone(), id.clone()).await {
                Ok(operation) if !operation.has_ended => {}
                outcome => break outcome,
            }
        };
        let error = match outcome {
            Ok(operation) => operation.error,
            Err(error) if error.code() == ErrorCode::NotFound => {
                Some("its node has restarted, so its result is unknown".to_owned())
            }
            Err(_) => continue,
        };
        if accounts
            .audit()
            .record_end(&space, &id, error.as_deref())
            .await
            .is_ok()
        {
            return;
        }
    }
    tracing::warn!(%space, operation = id, "end of volume operation not added to the audit log");
}
