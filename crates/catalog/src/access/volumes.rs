//! Keeps members from changing the files in a privileged function's volumes, which may be its code or configuration.

use std::collections::BTreeSet;

use protocol::{Function, Record, Space, Volume, VolumeName};

use super::Privilege;
use super::member_fields::changed_admin_field;
use crate::volumes::{Claimant, shares};
use crate::{Change, Error, Rules, Versioned, VolumeRecords};

impl VolumeRecords<'_> {
    /// Checks that the caller may restore or delete a volume, or mount it in an unprivileged function.
    ///
    /// # Errors
    /// Fails if the caller lacks the admin rights that the volume requires, or if the store is unavailable.
    pub async fn authorize(self, space: &Space, name: &VolumeName) -> Result<(), Error> {
        if self.catalog.has_admin_rights() {
            return Ok(());
        }
        match self
            .catalog
            .read::<Volume>(space.as_str(), name.as_str())
            .await?
        {
            Some(volume) => self.require_unprivileged(&volume).await,
            None => Ok(()),
        }
    }

    /// Checks that the caller may mount these existing volumes in a function.
    pub(crate) async fn authorize_mounts(
        self,
        claimant: &Claimant<'_>,
        volumes: &[Volume],
    ) -> Result<(), Error> {
        if self.catalog.has_admin_rights() {
            return Ok(());
        }
        let function = claimant.function;
        let before = claimant.before.as_deref();
        // A release claims its volumes before it checks its functions.
        self.catalog
            .require_admin_for(function.grants(before, &self.catalog.access))?;
        // Members can deploy the rest of an application in which a function shares a volume with a privileged one.
        let is_same_code = function.has_shared_volumes()
            && !claimant.has_new_command
            && before.is_some_and(|before| changed_admin_field(function, before).is_none());
        for volume in volumes {
            let is_user = volume.has_user(&function.function_id);
            if self.catalog.access.is_privileged(function) {
                if !is_user {
                    // An admin chose this volume name, but another function wrote the data.
                    return Err(Privilege::Volume(volume.name.clone()).into());
                }
            } else if !(is_user && is_same_code) {
                self.require_unprivileged(volume).await?;
            }
        }
        Ok(())
    }

    /// The privilege that a function has because its shared volumes reach the files of a privileged function, directly
    /// or through the code of other functions.
    pub(super) fn shared_privilege(self, function: &Function) -> Option<Privilege> {
        let registry = self.catalog.registry.load();
        let table = registry.table::<Volume>();
        let space = &function.space;
        let is_protected = |volume: &Volume| {
            let records = volume.users().flat_map(|id| {
                [
                    registry.in_service(space, id),
                    registry.active_record(space, id),
                ]
            });
            records.flatten().any(|user| {
                let user = &user.function;
                shares(user, &volume.name)
                    && (volume.is_privileged || self.catalog.access.is_privileged(user))
            })
        };
        let mut names = function
            .volumes
            .keys()
            .filter(|name| shares(function, name));
        let protected = names.find(|name| {
            table
                .get(space.as_str(), name.as_str())
                .is_some_and(|stored| {
                    let of_space = table.of_space(space.as_str()).map(|other| &*other.record);
                    stored.record.is_privileged
                        || stored.record.group(of_space).into_iter().any(is_protected)
                })
        });
        protected.cloned().map(Privilege::Volume)
    }

    /// Marks as privileged the volumes that a privileged function releases when it is deleted or replaced by `after`.
    /// The mark is missing if an older Hearth version created them, or if a release that would have removed the
    /// privileges failed.
    pub(crate) async fn mark_dropped(
        self,
        before: &Function,
        after: Option<&Function>,
        change: &mut Change,
    ) -> Result<(), Error> {
        if !self.catalog.access.is_privileged(before) {
            return Ok(());
        }
        for name in before.volumes.keys() {
            if after.is_some_and(|after| after.volumes.contains_key(name)) {
                continue;
            }
            let key = Volume::key_of(before.space.as_str(), name.as_str());
            let entry = self.catalog.store.get(&key).await?;
            if let Some(stored) = entry.as_ref().and_then(Versioned::<Volume>::read)
                && !stored.record.is_privileged
            {
                let marked = Volume {
                    is_privileged: true,
                    ..Volume::clone(&stored.record)
                };
                change.replace(entry.as_ref(), &marked);
            }
        }
        Ok(())
    }

    /// A volume in use is privileged if one of its functions is, or has a shared volume that is privileged. An unused or
    /// shared volume also relies on its mark, because an admin may deploy the privileged function again.
    async fn require_unprivileged(self, volume: &Volume) -> Result<(), Error> {
        let mut seen = BTreeSet::from([volume.name.clone()]);
        let mut pending = vec![volume.clone()];
        while let Some(reached) = pending.pop() {
            let users = self.records_with_volume(&reached).await?;
            let is_marked =
                reached.is_privileged && users.iter().all(|user| shares(user, &reached.name));
            if is_marked
                || users
                    .iter()
                    .any(|user| self.catalog.access.is_privileged(user))
            {
                let privilege = Privilege::Volume(volume.name.clone());
                return self.catalog.require_admin_for(Some(privilege));
            }
            for user in &users {
                for (name, spec) in &user.volumes {
                    if spec.shared && seen.insert(name.clone()) {
                        let space = volume.space.as_str();
                        pending.extend(self.catalog.read::<Volume>(space, name.as_str()).await?);
                    }
                }
            }
        }
        Ok(())
    }
}
