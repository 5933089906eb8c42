//! Moves a group of volumes from this node to another.

use std::sync::Arc;

use crate::operations::Operation;
use crate::service::{disk_of, sized_for_content};
use crate::switch::{Disposal, Purpose, Switch, with_new_disk};
use crate::{Error, Volumes};

impl Volumes {
    pub(crate) async fn run_move(
        &self,
        operation: &Arc<Operation>,
        node: &str,
    ) -> Result<(), Error> {
        let records = self.detach_unused(operation).await?;
        let name = &operation.name;
        let volume = records.require(&operation.space, name)?;
        if self.live_id(node).as_ref() == Some(&volume.node_id) {
            operation.note(format!("nothing changed: volume {name} is on node {node}"));
            return Ok(());
        }
        if volume.node_id != self.args.node_id {
            return Err(Error::Conflict(format!(
                "volume {name} was moved to node {} in the meantime: try again",
                volume.node_name
            )));
        }
        let group = records.group(volume);
        let target = self.choose_node(Some(node), &group, Purpose::Move).await?;
        let mut switch = Switch {
            after: group
                .iter()
                .map(|volume| with_new_disk(volume, &target))
                .collect(),
            replaced: group
                .iter()
                .map(|volume| (volume.clone(), Disposal::Delete))
                .collect(),
            before: group,
            checks_quota: false,
        };
        let mut holds = Vec::new();
        let prepare = async {
            self.fetch_image_on_target(operation, &switch).await?;
            holds = self
                .stop_writers(operation, &switch.before, "its volume is being moved")
                .await?;
            self.copy_disks(operation, &mut switch).await
        };
        let prepared = Box::pin(prepare).await;
        self.finish_switch(operation, &switch, prepared).await?;
        drop(holds);
        for volume in &switch.after {
            operation.note(format!(
                "moved volume {} from node {} to node {node}",
                volume.name,
                self.node_name()
            ));
        }
        Ok(())
    }

    async fn copy_disks(
        &self,
        operation: &Arc<Operation>,
        switch: &mut Switch,
    ) -> Result<(), Error> {
        let disks = self.local_disks().await?;
        for (old, new) in switch.before.iter().zip(&mut switch.after) {
            new.size_mb = sized_for_content(old, &disks).size_mb;
            let Some(disk) = disk_of(&disks, old) else {
                if old.is_initialized || disks.iter().any(|disk| disk.volume.disk == old.disk) {
                    return Err(Error::Conflict(format!(
                        "node {} has no data for volume {}: restore it from a backup instead",
                        self.node_name(),
                        old.name
                    )));
                }
                continue;
            };
            operation.step(
                format!("copying {} to node {}", old.name, new.node_name),
                disk.used_bytes,
            );
            let mut snapshot = self
                .disks()?
                .snapshot(std::slice::from_ref(&old.disk))
                .await?;
            self.transfer(operation, snapshot.archives.remove(0), new)
                .await?;
        }
        Ok(())
    }
}
