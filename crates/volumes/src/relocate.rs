//! Moves a group of volumes from this node to another.

use std::sync::Arc;

use actors::volumes::VolumeHold;
use futures_util::future::{try_join, try_join_all};
use tokio::sync::Barrier;
use tokio_util::sync::CancellationToken;

use crate::operations::Operation;
use crate::service::{disk_of, sized_for_content};
use crate::switch::{Disposal, Purpose, Switch, with_new_disk};
use crate::{Error, Volumes};

const STOP_REASON: &str = "its volume is being moved";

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
            if target.imports_live_copies
                && self.copy_live(operation, &mut switch, &mut holds).await?
            {
                return Ok(());
            }
            holds = self
                .stop_writers(operation, &switch.before, STOP_REASON)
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

    /// Copies the disks while their functions run, and stops these only for the last changes. Returns false, without any
    /// effect, if that is impossible or nothing is running.
    async fn copy_live(
        &self,
        operation: &Arc<Operation>,
        switch: &mut Switch,
        holds: &mut Vec<VolumeHold>,
    ) -> Result<bool, Error> {
        let disks = self.local_disks().await?;
        let found: Option<Vec<_>> = switch
            .before
            .iter()
            .map(|old| disk_of(&disks, old))
            .collect();
        let Some(found) = found.filter(|found| found.iter().any(|disk| disk.is_in_use)) else {
            return Ok(false);
        };
        // Each copy waits here once the other node has caught up with it, and so does the stop.
        let caught_up = Arc::new(Barrier::new(found.len() + 1));
        let stopped = CancellationToken::new();
        let mut archives = Vec::new();
        for old in &switch.before {
            let caught_up = Arc::clone(&caught_up);
            let stopped = stopped.clone();
            let until_stopped = Box::pin(async move {
                caught_up.wait().await;
                stopped.cancelled().await;
                Ok(())
            });
            match self.disks()?.copy_live(&old.disk, until_stopped).await? {
                Some(archive) => archives.push(archive),
                None => return Ok(false),
            }
        }
        for (old, new) in switch.before.iter().zip(&mut switch.after) {
            new.size_mb = sized_for_content(old, &disks).size_mb;
        }
        let Switch { before, after, .. } = &*switch;
        let node = &after[0].node_name;
        let used_bytes = found.iter().map(|disk| disk.used_bytes).sum();
        operation.step(
            format!(
                "copying {} to node {node} while it is in use",
                before[0].name
            ),
            used_bytes,
        );
        let mut transfers = Vec::new();
        for (archive, new) in archives.into_iter().zip(after) {
            transfers.push(self.transfer(operation, archive, new));
        }
        let stop = async {
            caught_up.wait().await;
            *holds = self.stop_writers(operation, before, STOP_REASON).await?;
            operation.step(format!("copying the last changes to node {node}"), 0);
            stopped.cancel();
            Ok(())
        };
        try_join(try_join_all(transfers), stop).await?;
        Ok(true)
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
