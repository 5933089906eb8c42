//! Deletes a volume: a tombstone in the store replaces its record, and tells its node to delete the disk.

use std::time::Duration;

use protocol::{Space, Volume, VolumeName};
use store::retry_on_conflict;
use tokio::time::{Instant, sleep};

use crate::records::Records;
use crate::requests::ReconcileDisks;
use crate::{Error, Volumes};

/// How long a deletion waits for the instance of a deleted function to stop.
const TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

impl Volumes {
    /// Deletes a volume and its data, but keeps its backups. With `force`, a node that is down deletes the data when it
    /// returns.
    ///
    /// # Errors
    /// Fails if a function uses the volume, or if its node is down and `force` is not set.
    pub async fn delete(&self, space: &Space, name: &VolumeName, force: bool) -> Result<(), Error> {
        let Some(volume) = self.delete_record(space, name, force).await? else {
            return Ok(());
        };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let outcome = self.ask(&volume.node_id, &ReconcileDisks).await;
            // The error may concern another disk.
            if outcome.is_ok()
                || !Records::read(&*self.args.store)
                    .await?
                    .tombstones
                    .contains_key(&volume.disk)
            {
                return Ok(());
            }
            if let Err(error) = outcome
                && Instant::now() >= deadline
            {
                return Err(Error::Conflict(format!(
                    "volume {name} is deleted, but node {} could not delete its data yet and will retry: {error}",
                    volume.node_name
                )));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the deleted record, or `None` if the volume's node is down.
    async fn delete_record(
        &self,
        space: &Space,
        name: &VolumeName,
        force: bool,
    ) -> Result<Option<Volume>, Error> {
        let store = &*self.args.store;
        retry_on_conflict!("the volumes", {
            let mut records = Records::read(store).await?;
            let volume = records.require(space, name)?.clone();
            let users = self
                .args
                .control
                .catalog
                .volumes()
                .users_of(&volume)
                .await?;
            if let Some(function) = users.first() {
                return Err(Error::Conflict(format!(
                    "function {function} uses volume {name}: remove it from the function first"
                )));
            }
            let is_reachable = self.report_of(&volume).await?.is_some();
            if !is_reachable && !force {
                return Err(Error::Conflict(format!(
                    "volume {name} is on node {}, which is not responding; use --force (?force=true) to delete \
                     it anyway, and the node will delete the data if it returns",
                    volume.node_name
                )));
            }
            records.delete(&volume);
            records.put_tombstone(&volume, true);
            if records.commit(store).await? {
                tracing::info!(%space, volume = %name, "volume deleted");
                return Ok(is_reachable.then_some(volume));
            }
        })
    }
}
