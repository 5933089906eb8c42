//! Reads the last backup of each volume for `hearth cluster recover --drill`, without a node, and without changing the destination.

use std::collections::BTreeSet;
use std::fmt;

use backups::Location;
use bytesize::ByteSize;
use config::settings::Secret;
use futures_util::TryStreamExt;
use protocol::Space;

use crate::Error;
use crate::problems::format_time;
use crate::repository::{Marker, ROOT, Repository, find_markers, list_repositories};

/// The newest complete backup of a volume.
#[derive(Debug)]
pub struct LastBackup(Repository, Marker);

/// Finds each volume's newest backup in the directories of a cluster and its ancestors.
///
/// # Errors
/// Fails if the destination cannot be read or a marker is damaged.
pub async fn last_backups(series: &[Location]) -> Result<Vec<LastBackup>, Error> {
    let mut volumes = BTreeSet::new();
    for series in series {
        for directory in series.join(ROOT).directories().await? {
            let Ok(space) = directory.parse::<Space>() else {
                continue;
            };
            for (name, _) in list_repositories(series, &space).await? {
                volumes.insert((space.clone(), name));
            }
        }
    }
    let mut found = Vec::new();
    for (space, name) in &volumes {
        let newest = find_markers(series, space, name, 1).await?.pop();
        found.extend(newest.map(|(repository, marker)| LastBackup(repository, marker)));
    }
    Ok(found)
}

impl LastBackup {
    /// Reads and verifies the entire backup.
    ///
    /// # Errors
    /// Fails if the password is wrong, or data is missing or damaged.
    pub async fn verify(&self, password: &Secret) -> Result<(), Error> {
        let mut archive = self.0.read(&self.1, password).await?;
        while archive.try_next().await?.is_some() {}
        Ok(())
    }
}

impl fmt::Display for LastBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Marker { backup, volume, .. } = &self.1;
        write!(
            f,
            "backup {} of volume {}/{} ({}, {})",
            backup.number,
            volume.space,
            volume.name,
            format_time(backup.taken_at),
            ByteSize(backup.bytes)
        )
    }
}
