//! Remembers which backups a repository should have, so that their disappearance is noticed. An empty directory looks
//! the same whether it is new, unmounted, or emptied by a bucket's lifecycle rule.

use backups::Location;
use protocol::Volume;
use protocol::api::VolumeBackup;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::repository::Repository;
use crate::scan::Scan;

/// What the store knows about the repository of a volume's last backup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Inventory {
    /// The cluster's directory in the destination.
    series: String,
    generation: u32,
    /// Backups are added after their marker is written, and removed before it is.
    pub(crate) backups: Vec<BackupId>,
    pub(crate) scan: Scan,
}

/// A backup's number, and the beginning of its snapshot ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct BackupId(pub(crate) u64, pub(crate) String);

/// Backups that disappeared without being pruned.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Loss {
    pub(crate) at_ms: u64,
    pub(crate) backups: Vec<BackupId>,
}

impl Inventory {
    /// Returns the backups that are no longer in the destination.
    pub(crate) async fn find_missing(
        &self,
        series: &Location,
        volume: &Volume,
    ) -> Result<Vec<BackupId>, Error> {
        if self.series != series.to_string() || self.backups.is_empty() {
            return Ok(Vec::new());
        }
        let repository = Repository::new(series, &volume.space, &volume.name, self.generation);
        let listing = repository.list().await?;
        // After the store was restored, or an older version took backups, the missing ones may have been pruned.
        if listing.newest() > self.newest() {
            return Ok(Vec::new());
        }
        let missing = self.backups.iter().filter(|id| !listing.contains(id));
        Ok(missing.cloned().collect())
    }

    /// Returns the highest backup number, or 0.
    pub(crate) fn newest(&self) -> u64 {
        self.backups.iter().map(|id| id.0).max().unwrap_or(0)
    }

    /// Starts over if this inventory describes another repository.
    pub(crate) fn switch_to(&mut self, series: &Location, generation: u32) {
        let series = series.to_string();
        if (&self.series, self.generation) != (&series, generation) {
            *self = Self {
                series,
                generation,
                ..Self::default()
            };
        }
    }
}

impl From<&VolumeBackup> for BackupId {
    fn from(backup: &VolumeBackup) -> Self {
        Self(backup.number, format!("{:.8}", backup.snapshot))
    }
}
