//! Volume records. A volume is created and placed when a function first mounts it, and is only deleted on request. See
//! docs/adr/0085.

mod claim;
mod room;
mod sharing;

use std::collections::BTreeSet;

use protocol::application::{Application, Release};
use protocol::{ErrorCode, Function, FunctionId, Record, Space, Volume};
use store::Transaction;

pub(crate) use self::claim::Claimant;
pub use self::room::restore_reserve_mb;
pub(crate) use self::sharing::shares;
use crate::error::refused;
use crate::registry::{Indexed, Registry};
use crate::{Catalog, Change, Error, Guarded, Index, Previous, Rules, Versioned, guards};

/// Each volume costs its node a device and a backup, however small it is.
const PER_SPACE_MAX: usize = 100;

impl Indexed for Volume {
    const GAUGE: &'static str = "hearth_volumes";
    type Entry = Versioned<Self>;

    fn index(stored: Versioned<Self>) -> Option<Versioned<Self>> {
        Some(stored)
    }

    fn stored(entry: &Versioned<Self>) -> Versioned<Self> {
        entry.clone()
    }

    fn references(&self) -> Vec<&str> {
        self.users().map(FunctionId::as_str).collect()
    }
}

impl Guarded for Volume {}

impl Rules for Volume {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        registry.table::<Self>()
    }

    async fn check(
        &self,
        _: Option<&Previous<Self>>,
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        catalog
            .volumes()
            .require_quota(&self.space, std::slice::from_ref(self), change)
            .await
    }

    async fn check_delete(
        (space, name): (&str, &str),
        _: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        if let Some(volume) = catalog.read::<Self>(space, name).await?
            && let Some(id) = catalog.volumes().users_of(&volume).await?.first()
        {
            return Err(Error::in_use::<Self>(format!(
                "Volume {name} cannot be deleted because function {id} uses it: remove it from the function first."
            )));
        }
        Ok(())
    }
}

/// Assigns volumes to functions, and enforces their quotas and access rules.
#[derive(Debug, Clone, Copy)]
pub struct VolumeRecords<'a> {
    pub(crate) catalog: &'a Catalog,
}

impl VolumeRecords<'_> {
    /// Finds the functions that mount a volume, in their current records or in a release in progress. The volume's
    /// record changes whenever a function starts using it.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn users_of(self, volume: &Volume) -> Result<BTreeSet<FunctionId>, Error> {
        let records = self.records_with_volume(volume).await?.into_iter();
        Ok(records.map(|record| record.function_id).collect())
    }

    /// The function records that mount the volume. See [`Self::users_of`].
    pub(crate) async fn records_with_volume(self, volume: &Volume) -> Result<Vec<Function>, Error> {
        if volume.function_id.is_none() {
            return Ok(Vec::new());
        }
        let space = volume.space.as_str();
        let mut records = Vec::new();
        // Read releases first, because a concurrent switch moves the mount from the release to the current record.
        for application in self.catalog.list_stored::<Application>(space).await? {
            if let Some(number) = application.record.checking() {
                let release = Release::id_of(application.record.name.as_str(), number);
                if let Some(mut release) = self.catalog.read::<Release>(space, &release).await? {
                    let wanted = volume.users().filter_map(|id| release.functions.remove(id));
                    records.extend(wanted.map(|wanted| wanted.record));
                }
            }
        }
        for id in volume.users() {
            records.extend(self.catalog.read::<Function>(space, id.as_str()).await?);
        }
        records.retain(|record| record.volumes.contains_key(&volume.name));
        Ok(records)
    }

    /// Returns the preconditions and guard writes that keep these new or changed volumes within the space's quota.
    ///
    /// # Errors
    /// Fails if they increase the space's usage beyond a limit.
    pub async fn quota_guards(
        self,
        space: &Space,
        changed: &[Volume],
    ) -> Result<Transaction, Error> {
        let mut change = Change::default();
        self.require_quota(space, changed, &mut change).await?;
        Ok(change.transaction)
    }

    /// Requires that these new or changed volumes fit the space's quota when the change commits.
    async fn require_quota(
        self,
        space: &Space,
        changed: &[Volume],
        change: &mut Change,
    ) -> Result<(), Error> {
        let guard = guards::count::<Volume>(space.as_str());
        let entry = self.catalog.store.get(&guard).await?;
        let stored = self.catalog.list_stored::<Volume>(space.as_str()).await?;
        let before: Vec<&Volume> = stored.iter().map(|stored| &*stored.record).collect();
        let mut after = before.clone();
        after.retain(|volume| changed.iter().all(|other| other.name != volume.name));
        after.extend(changed);
        if after.len() > before.len().max(PER_SPACE_MAX) {
            return Err(conflict(format!(
                "space {space} has {PER_SPACE_MAX} volumes, the maximum"
            )));
        }
        let total_mb = sum_mb(after);
        if total_mb > sum_mb(before)
            && let Some(quotas) = &self.catalog.quotas
            && let Some((max_mb, setting)) = quotas.volumes_mb_max(space).await?
            && total_mb > u64::from(max_mb)
        {
            return Err(conflict(format!(
                "the volumes of space {space} would have {total_mb} MiB, expected at most {max_mb} ({setting}): \
                 delete unused volumes, or ask an admin for more"
            )));
        }
        change.require_unchanged(guard.clone(), entry.as_ref());
        change.touch([guard]);
        Ok(())
    }

    /// Checks the volumes of a record that is stored outside a release, and adds their records to the change. Within a release,
    /// it only marks the volumes that the record drops.
    pub(crate) async fn check_function(
        self,
        function: &Function,
        before: Option<&Function>,
        change: &mut Change,
    ) -> Result<(), Error> {
        if let Some(before) = before {
            self.mark_dropped(before, Some(function), change).await?;
        }
        if self.catalog.is_staged
            || !(function.has_volumes() || before.is_some_and(Function::has_volumes))
        {
            return Ok(());
        }
        let registry = self.catalog.registry.get();
        let id = &function.function_id;
        let Some(application) = registry.application_of(&function.space, id) else {
            if function.has_volumes()
                && registry
                    .versions_of(&function.space, id)
                    .is_some_and(|published| {
                        published
                            .versions
                            .values()
                            .any(|version| version.release.is_none())
                    })
            {
                return Err(conflict(format!(
                    "function {id} has published versions, which would run without its volumes: delete them first"
                )));
            }
            return self.claim(function, before, change).await;
        };
        // The only instance runs the release's version, so this update would have no effect.
        let key = |record: &Function| record.instance_key(|_| None);
        if before.map(key) != Some(key(function)) {
            let name = &application.name;
            return Err(conflict(format!(
                "function {id} has volumes and belongs to application {name}, so only a release changes it: use `hearth up`"
            )));
        }
        Ok(())
    }
}

/// Rejects manually publishing a function with volumes, because the version would need a second instance.
pub(crate) fn require_publishable(function: &Function) -> Result<(), Error> {
    if function.has_volumes() {
        let noun = Function::NOUN;
        let id = &function.function_id;
        return Err(conflict(format!(
            "{noun} {id} has volumes and is limited to one instance, so only releases publish versions of it."
        )));
    }
    Ok(())
}

fn sum_mb<'a>(volumes: impl IntoIterator<Item = &'a Volume>) -> u64 {
    volumes
        .into_iter()
        .map(|volume| u64::from(volume.size_mb))
        .sum()
}

fn conflict(why: String) -> Error {
    refused(ErrorCode::Conflict, why)
}
