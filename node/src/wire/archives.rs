//! Connects the store of zip archives to the peers and to S3.

use std::sync::Arc;

use blob_store::Packages;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Backends;
use crate::node::StartError;

/// The directory of archives and images, below `node.data_dir`.
pub(super) const PACKAGES_DIR: &str = "packages";

impl Backends<'_> {
    /// Opens the archives, and starts their maintenance.
    pub(super) fn packages(
        &self,
        tracker: &TaskTracker,
        stop: &CancellationToken,
    ) -> Result<Packages, StartError> {
        let data_dir = &self.settings.node.data_dir;
        let dir = data_dir
            .canonicalize()
            .map_err(|error| StartError::DataDir {
                path: data_dir.clone(),
                why: error.to_string(),
            })?;
        let disk_reserve = self.settings.containers.disk_reserve;
        let packages = Packages::new(blob_store::Args {
            settings: self.settings.packages.clone(),
            blob_bytes_max: self.settings.docker.image_disk_max.as_u64(),
            disk_reserve_bytes: disk_reserve.map(|size| size.as_u64()),
            dir: dir.join(PACKAGES_DIR),
            cluster: self.settings.cluster.id.clone(),
            store: Arc::clone(&self.store),
            peers: cluster::peers(self.membership.members(), Arc::clone(&self.client)),
            objects: super::aws::object_store(&self.aws),
            tasks: tracker.clone(),
            stop: stop.clone(),
        });
        tracker.spawn(
            stop.clone()
                .run_until_cancelled_owned(packages.clone().run_maintenance()),
        );
        Ok(packages)
    }
}
