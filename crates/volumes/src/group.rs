//! The volumes that belong together: those that one function names now. A record keeps its function after that has dropped it.

use config::retry_on_conflict;
use protocol::Volume;

use crate::operations::Operation;
use crate::records::Records;
use crate::{Error, Volumes};

impl Volumes {
    /// A volume, followed by the others that its function uses.
    pub(crate) async fn used_with(
        &self,
        records: &Records,
        volume: &Volume,
    ) -> Result<Vec<Volume>, Error> {
        let mut group = records.group(volume);
        let unused = self.unused(&group).await?;
        group.retain(|it| it == volume || !(unused.contains(volume) || unused.contains(it)));
        Ok(group)
    }

    /// Reads the records for a switch. Dropped volumes first lose their function, so that the switch fails if one is named again.
    pub(crate) async fn detach_unused(&self, operation: &Operation) -> Result<Records, Error> {
        let store = &*self.args.store;
        retry_on_conflict!("the volumes", {
            let mut records = Records::read(store).await?;
            let volume = records.find(&operation.space, &operation.name);
            let unused = self
                .unused(&volume.map(|it| records.group(it)).unwrap_or_default())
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
