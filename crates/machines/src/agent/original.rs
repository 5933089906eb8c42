//! Keeps a copy of a machine, such as a cloned VM, from running beside its original. The original is the one at the advertised address.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Agent;
use crate::roster::Machine;
use crate::{Error, link};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Fails if another process with this machine's key responds at its address.
pub(crate) async fn reject_clone(
    client: &link::Client,
    machine: &Machine,
    process: u64,
) -> Result<(), Error> {
    if client
        .status(machine)
        .await
        .is_none_or(|status| status.process == process)
    {
        return Ok(());
    }
    Err(Error::invalid(
        format!(
            "this machine is a copy of {}, which runs at {}",
            machine.name, machine.host
        ),
        "to add it as a separate machine, move its data directory and settings file elsewhere, then run `hearth cluster join`",
    ))
}

/// Stops a copy that started while its original was down.
pub(super) async fn watch(agent: Arc<Agent>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Err(error) = reject_clone(&agent.client, &agent.machine, agent.process).await {
            return agent.stop_node(&error);
        }
    }
}
