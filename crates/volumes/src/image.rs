//! Pulls the functions' images on the target node of a move or restore, while the functions are still running.

use std::collections::BTreeSet;

use protocol::Volume;
use providers::VolumeMount;

use crate::operations::Operation;
use crate::requests::FetchImage;
use crate::service::disk_of;
use crate::switch::Switch;
use crate::transfer::copy_label;
use crate::{Error, Volumes};

impl Volumes {
    /// Does nothing for a function that is not running, so that its volumes can be moved even if its image is lost.
    /// After a failure, the caller must abort the switch, which deletes what is left on the target.
    pub(crate) async fn fetch_image_on_target(
        &self,
        operation: &Operation,
        switch: &Switch,
    ) -> Result<(), Error> {
        let volume = &switch.after[0];
        let disks = self.local_disks().await?;
        let is_in_use = |old| disk_of(&disks, old).is_some_and(|disk| disk.is_in_use);
        if volume.node_id == self.args.node_id || !switch.before.iter().any(is_in_use) {
            return Ok(());
        }
        let report = self.report_of(volume).await?;
        if report.is_some_and(|report| !report.fetches_images) {
            return Ok(());
        }
        operation.step(
            format!("fetching the image on node {}", volume.node_name),
            0,
        );
        let mut fetched = BTreeSet::new();
        for volume in &switch.after {
            if volume.users().all(|id| fetched.contains(id)) {
                continue;
            }
            fetched.extend(volume.users());
            let request = FetchImage {
                volume: volume.clone(),
                operation: operation.view().id,
            };
            self.ask(&volume.node_id, &request).await?;
        }
        Ok(())
    }

    /// Pulls and unpacks the image of each of a volume's functions by creating the volume's disk from it, then deletes that disk to make way for the
    /// import.
    pub(crate) async fn fetch_image(&self, volume: &Volume, operation: &str) -> Result<(), Error> {
        for function in self.functions_of(std::slice::from_ref(volume)) {
            let mount = VolumeMount {
                volume: copy_label(volume),
                path: function.volumes[&volume.name].path.clone(),
            };
            let disks = self.disks()?;
            self.transfers
                .begin_import(volume.disk.clone(), operation.to_owned());
            // The seed was removed long ago, and would not need the image's files.
            let mut function = protocol::Function::clone(&function);
            for volume in function.volumes.values_mut() {
                volume.seed = None;
            }
            disks.create(&mount, &function).await?;
            disks.delete(&volume.disk).await?;
        }
        Ok(())
    }
}
