//! Keeps members from changing the files in a privileged function's volumes, which may be its code or configuration.

use protocol::{Function, Record, Space, Volume, VolumeName};

use super::Privilege;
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

    /// Checks that the caller may mount these existing volumes in a function. `before` is the function's current
    /// record.
    pub(crate) async fn authorize_mounts(
        self,
        function: &Function,
        before: Option<&Function>,
        volumes: &[Volume],
    ) -> Result<(), Error> {
        if self.catalog.has_admin_rights() {
            return Ok(());
        }
        // A release claims its volumes before it checks its functions.
        self.catalog
            .require_admin_for(function.grants(before, &self.catalog.access))?;
        for volume in volumes {
            if !self.catalog.access.is_privileged(function) {
                self.require_unprivileged(volume).await?;
            } else if volume.function_id.as_ref() != Some(&function.function_id) {
                // An admin chose this volume name, but another function wrote the data.
                return Err(Privilege::Volume(volume.name.clone()).into());
            }
        }
        Ok(())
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

    /// A volume in use is privileged if its function is. An unused volume relies on its mark, because an admin may
    /// deploy the function again.
    async fn require_unprivileged(self, volume: &Volume) -> Result<(), Error> {
        let users = self.records_with_volume(volume).await?;
        let is_privileged = if users.is_empty() {
            volume.is_privileged
        } else {
            users
                .iter()
                .any(|user| self.catalog.access.is_privileged(user))
        };
        self.catalog
            .require_admin_for(is_privileged.then(|| Privilege::Volume(volume.name.clone())))
    }
}
