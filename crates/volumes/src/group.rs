//! Finds the volumes that one function currently mounts. The records alone are not enough, because a record keeps its
//! `function_id` after the function drops the volume.

use config::retry_on_conflict;
use protocol::Volume;

use crate::operations::Operation;
use crate::records::Records;
use crate::{Error, Volumes};

impl Volumes {
    /// A volume, followed by the others that its function uses.
    pub(crate) async fn mounted_group(
        &self,
        records: &Records,
        volume: &Volume,
    ) -> Result<Vec<Volume>, Error> {
        let mut group = records.group(volume);
        let unused = self.unused(&group).await?;
        group.retain(|other| {
            other == volume || !(unused.contains(volume) || unused.contains(other))
        });
        Ok(group)
    }

    /// Reads the records for a switch. Dropped volumes are first detached from their function, so that the switch fails
    /// if the function mounts one of them again.
    pub(crate) async fn detach_unused(&self, operation: &Operation) -> Result<Records, Error> {
        let store = &*self.args.store;
        retry_on_conflict!("the volumes", {
            let mut records = Records::read(store).await?;
            let volume = records.find(&operation.space, &operation.name);
            let unused = self
                .unused(
                    &volume
                        .map(|volume| records.group(volume))
                        .unwrap_or_default(),
                )
                .await?;
            if unused.is_empty() {
                return Ok(records);
            }
            for volume in unused {
                records.put(&Volume {
                    function_id: None,
                    ..volume
                });
            }
            records.commit(store).await?;
        })
    }

    async fn unused(&self, group: &[Volume]) -> Result<Vec<Volume>, Error> {
        let catalog = &self.args.control.catalog;
        let mut unused = Vec::new();
        for volume in group {
            if catalog.volumes().user_of(volume).await? != volume.function_id {
                unused.push(volume.clone());
            }
        }
        Ok(unused)
    }
}
