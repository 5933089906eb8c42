//! Finds the volumes that are currently tied together by the functions that mount them. The records alone are not enough,
//! because a record keeps a function after the function drops the volume.

use protocol::{Record, Volume};
use store::retry_on_conflict;

use crate::operations::Operation;
use crate::records::Records;
use crate::{Error, Volumes};

impl Volumes {
    /// A volume, followed by the others that its functions use, and so on through every shared volume.
    pub(crate) async fn mounted_group(
        &self,
        records: &Records,
        volume: &Volume,
    ) -> Result<Vec<Volume>, Error> {
        let mut group = records.group(volume);
        let current = self.with_current_users(&group).await?;
        let mounted = current[0].group(&current);
        group.retain(|volume| mounted.iter().any(|other| other.name == volume.name));
        Ok(group)
    }

    /// Reads the records for a switch. Functions that dropped a volume are first removed from its record, so that the
    /// switch fails if they mount it again.
    pub(crate) async fn detach_unused(&self, operation: &Operation) -> Result<Records, Error> {
        let store = &*self.args.store;
        retry_on_conflict!("the volumes", {
            let mut records = Records::read(store).await?;
            let space = Volume::prefix_of(operation.space.as_str());
            records.require_intact(|key| key.starts_with(&space))?;
            let volume = records.find(&operation.space, &operation.name);
            let group = volume
                .map(|volume| records.group(volume))
                .unwrap_or_default();
            let mut changed = self.with_current_users(&group).await?;
            changed.retain(|volume| !group.contains(volume));
            if changed.is_empty() {
                return Ok(records);
            }
            for volume in &changed {
                records.put(volume);
            }
            records.commit(store).await?;
        })
    }

    async fn with_current_users(&self, group: &[Volume]) -> Result<Vec<Volume>, Error> {
        let catalog = &self.args.control.catalog;
        let mut volumes = group.to_vec();
        for volume in &mut volumes {
            let users = catalog.volumes().users_of(volume).await?;
            volume.set_users(users);
        }
        Ok(volumes)
    }
}
