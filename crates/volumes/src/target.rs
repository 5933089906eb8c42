//! The repository that receives a volume's next backup, and the record of its health. See docs/adr/0085.

use backups::Location;
use config::settings::Secret;
use protocol::Volume;
use protocol::api::{BackupIntegrity, VolumeBackup};
use store::Store;
use support::clock::now_ms;

use crate::Error;
use crate::inventory::{BackupId, Loss};
use crate::records::BackupState;
use crate::repository::{Damage, Repository};
use crate::restic::Restic;
use crate::scan::WEEK_MS;

/// How many repositories of a volume may be retired in a week. Each successor is a full copy, so a destination that
/// corrupts everything would otherwise fill up.
const RETIRED_MAX: usize = 3;

/// Only an operation on the volume's node may use this, because it assumes that nothing else writes to the repository.
pub(crate) struct Target<'a> {
    store: &'a dyn Store,
    series: &'a Location,
    pub(crate) volume: &'a Volume,
    pub(crate) repository: Repository,
    /// The earlier repositories, which are only read.
    pub(crate) retired: Vec<Repository>,
}

impl<'a> Target<'a> {
    /// Finds the targets of a function's volumes in the cluster's directory `series`.
    pub(crate) async fn find_all(
        store: &'a dyn Store,
        series: &'a Location,
        group: &'a [Volume],
    ) -> Result<Vec<Self>, Error> {
        let mut targets = Vec::new();
        for volume in group {
            let Volume { space, name, .. } = volume;
            let mut retired = Repository::find_all(series, space, name).await?;
            let repository = match retired.first() {
                Some(newest) if newest.damage.is_none() => retired.remove(0),
                newest => {
                    let last = newest.map_or(0, |newest| newest.generation);
                    Repository::new(series, space, name, last.saturating_add(1))
                }
            };
            targets.push(Self {
                store,
                series,
                volume,
                repository,
                retired,
            });
        }
        Ok(targets)
    }

    pub(crate) async fn update(&self, change: impl FnOnce(&mut BackupState)) -> Result<(), Error> {
        BackupState::update(self.store, self.volume, change).await
    }

    /// Records the backups that have disappeared or come back, and forgets damage whose repository was removed. Returns
    /// the highest number of a lost backup, so that it is not reused.
    pub(crate) async fn audit(&self) -> Result<u64, Error> {
        let known = BackupState::read(self.store, self.volume).await?;
        let missing = known
            .inventory
            .find_missing(self.series, self.volume)
            .await?;
        let mut loss = known
            .loss
            .filter(|loss| loss.at_ms.abs_diff(now_ms()) < WEEK_MS);
        let listing = self.repository.list().await?;
        if let Some(loss) = &mut loss {
            loss.backups.retain(|id| !listing.contains(id));
        }
        if !missing.is_empty() {
            tracing::error!(space = %self.volume.space, volume = %self.volume.name, count = missing.len(), "volume backups disappeared");
            let earlier = loss.map(|loss| loss.backups).unwrap_or_default();
            loss = Some(Loss {
                at_ms: now_ms(),
                backups: [earlier, missing].concat(),
            });
        }
        let newest_lost = loss
            .iter()
            .flat_map(|loss| &loss.backups)
            .map(|id| id.0)
            .max();
        self.update(|state| {
            state.loss = loss.filter(|loss| !loss.backups.is_empty());
            state.damage = self
                .retired
                .iter()
                .find_map(|retired| retired.damage.clone());
            state
                .inventory
                .switch_to(self.series, self.repository.generation);
            state.inventory.backups.retain(|id| listing.contains(id));
        })
        .await?;
        Ok(newest_lost.unwrap_or(0))
    }

    /// Returns the volume's last backup, if it passed its check and is still in this repository.
    pub(crate) async fn last_if_verified(&self) -> Result<Option<VolumeBackup>, Error> {
        let last = BackupState::read(self.store, self.volume).await?.last;
        let listing = self.repository.list().await?;
        Ok(last.filter(|last| {
            last.integrity == BackupIntegrity::Verified && listing.contains(&BackupId::from(last))
        }))
    }

    pub(crate) async fn open(&self, password: &Secret) -> Result<Restic, Error> {
        let damages = self
            .retired
            .iter()
            .filter_map(|retired| retired.damage.as_ref());
        let recent = damages.filter(|damage| damage.at_ms.abs_diff(now_ms()) < WEEK_MS);
        if recent.count() >= RETIRED_MAX {
            return Err(Error::Conflict(format!(
                "{RETIRED_MAX} repositories of volume {} in {} were damaged within a week: schedule backups to another \
                 destination, or repair this one and move the damaged repositories away",
                self.volume.name, self.series
            )));
        }
        self.retire_if_damaged(self.repository.open(password).await)
            .await
    }

    /// Checks the repository after a backup of `bytes`, and reads the share of its data that is due.
    pub(crate) async fn check(
        &self,
        restic: &Restic,
        bytes: u64,
        every_ms: u64,
    ) -> Result<(), Error> {
        let known = BackupState::read(self.store, self.volume).await?;
        let mut scan = known.inventory.scan.resume(bytes, every_ms, now_ms());
        for part in scan.done + 1..=scan.last_due(every_ms, now_ms()) {
            self.retire_if_damaged(restic.check(part, scan.parts).await)
                .await?;
            scan.done = part;
            self.update(|state| state.inventory.scan = scan).await?;
        }
        Ok(())
    }

    /// Passes on the outcome of an access to the repository. The result is [`Error::Damaged`] only once the repository is
    /// retired.
    pub(crate) async fn retire_if_damaged<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        let Err(Error::Damaged(error)) = outcome else {
            return outcome;
        };
        let repository = self.repository.location.to_string();
        tracing::error!(space = %self.volume.space, volume = %self.volume.name, repository, error, "backup repository damaged");
        let message = format!("the repository {repository} is damaged: {error}");
        let damage = Damage {
            repository,
            at_ms: now_ms(),
            error,
        };
        if let Err(error) = self.repository.retire(&damage).await {
            return Err(Error::Storage(format!("{message}; {error}")));
        }
        self.update(|state| {
            state.damage = Some(damage);
            // The operator may now delete these backups.
            state.inventory.backups.clear();
        })
        .await?;
        Err(Error::Damaged(message))
    }
}
