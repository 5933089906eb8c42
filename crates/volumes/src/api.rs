//! Forwards client requests to the node that executes them, which is the volume's node if it is reachable.

use protocol::api::{VolumeBackup, VolumeOperation, VolumeRestore};
use protocol::{NodeId, Record, Space, Volume, VolumeName};

use crate::operations::node_of;
use crate::records::Records;
use crate::requests::{FindOperation, ListBackups, StartOperation, Task};
use crate::switch::Purpose;
use crate::{Error, Volumes};

impl Volumes {
    /// Starts a backup of a volume and the rest of its [group](Volume::group).
    ///
    /// # Errors
    /// Fails if no backups are scheduled, the volume is unknown, or its node is down.
    pub async fn begin_backup(
        &self,
        space: Space,
        name: VolumeName,
    ) -> Result<VolumeOperation, Error> {
        let node = self.require_owner(&space, &name).await?;
        self.backups()?
            .status()
            .await?
            .ok_or(backups::Error::NotScheduled)?;
        let task = Task::Backup;
        self.ask(&node, &StartOperation { space, name, task }).await
    }

    /// Starts to move a volume and the rest of its [group](Volume::group).
    ///
    /// # Errors
    /// Fails if the volume is unknown, its node is down, or no `node` is named and none is suitable.
    pub async fn begin_move(
        &self,
        space: Space,
        name: VolumeName,
        node: Option<String>,
    ) -> Result<VolumeOperation, Error> {
        let owner = self.require_owner(&space, &name).await?;
        let node = match node {
            Some(node) => node,
            None => {
                let records = Records::read(&*self.args.store).await?;
                let group = records.group(records.require(&space, &name)?);
                self.choose_node(None, &group, Purpose::Move).await?.name
            }
        };
        let task = Task::Move { node };
        self.ask(&owner, &StartOperation { space, name, task })
            .await
    }

    /// Starts a restore. An admin's restore may exceed the space's quota.
    ///
    /// # Errors
    /// Fails if no backups are scheduled, and the request names no copy of them.
    pub async fn begin_restore(
        &self,
        space: Space,
        name: VolumeName,
        wanted: VolumeRestore,
        is_admin: bool,
    ) -> Result<VolumeOperation, Error> {
        if self.backups()?.status().await?.is_none() && wanted.from.is_none() {
            return Err(backups::Error::NotScheduled.into());
        }
        let node = self
            .reader_of(&space, &name, wanted.from.as_deref())
            .await?;
        let task = Task::Restore { wanted, is_admin };
        self.ask(&node, &StartOperation { space, name, task }).await
    }

    /// Returns the progress of an operation.
    ///
    /// # Errors
    /// Fails if the operation's node is down or has restarted.
    pub async fn operation(&self, space: Space, id: String) -> Result<VolumeOperation, Error> {
        let unknown = Error::NotFound(format!(
            "space {space} has no operation {id:?}; operations are lost when their node restarts"
        ));
        let Some(node) = node_of(&id) else {
            return Err(unknown);
        };
        let found = self.ask(&node, &FindOperation { space, id }).await?;
        found.ok_or(unknown)
    }

    /// Lists the backups of an existing or deleted volume, newest first. `from` names a copy of the destination.
    ///
    /// # Errors
    /// Fails if no backups are scheduled or the destination cannot be read.
    pub async fn list_backups(
        &self,
        space: Space,
        name: VolumeName,
        from: Option<String>,
    ) -> Result<Vec<VolumeBackup>, Error> {
        let node = self.reader_of(&space, &name, from.as_deref()).await?;
        self.ask(&node, &ListBackups { space, name, from }).await
    }

    /// Lists the volumes on a node as `SPACE/NAME`.
    ///
    /// # Errors
    /// Fails if the store is unavailable, or if a volume's record is damaged, because that volume may be on the node.
    pub async fn names_on(&self, node_name: &str) -> Result<Vec<String>, Error> {
        let records = Records::read(&*self.args.store).await?;
        records.require_intact(|key| key.starts_with(Volume::PREFIX))?;
        let id = self.live_id(node_name);
        let is_there = |volume: &&Volume| {
            id.as_ref()
                .map_or_else(|| volume.node_name == node_name, |id| volume.node_id == *id)
        };
        Ok(records
            .volumes
            .iter()
            .filter(is_there)
            .map(|volume| format!("{}/{}", volume.space, volume.name))
            .collect())
    }

    /// The ID of the live node with this name. A dead one may have had the same name.
    pub(crate) fn live_id(&self, name: &str) -> Option<NodeId> {
        if name == self.node_name() {
            return Some(self.args.node_id.clone());
        }
        let members = self.args.members.borrow();
        members
            .values()
            .find(|member| member.is_alive && member.state.name == name)
            .map(|member| member.id.clone())
    }

    async fn require_owner(&self, space: &Space, name: &VolumeName) -> Result<NodeId, Error> {
        let records = Records::read(&*self.args.store).await?;
        let volume = records.require(space, name)?;
        let away = || {
            Error::Conflict(format!(
                "volume {name} is on node {}, which is not responding",
                volume.node_name
            ))
        };
        Ok(self.report_of(volume).await?.ok_or_else(away)?.id)
    }

    /// Chooses the node that reads a volume's backups. The volume's own node is preferred, because the destination
    /// directory may not be shared.
    async fn reader_of(
        &self,
        space: &Space,
        name: &VolumeName,
        from: Option<&str>,
    ) -> Result<NodeId, Error> {
        match self.require_owner(space, name).await {
            Err(unknown @ Error::NotFound(_))
                if self.markers(space, name, from, 1).await?.is_empty() =>
            {
                Err(unknown)
            }
            Err(Error::NotFound(_) | Error::Conflict(_)) => Ok(self.args.node_id.clone()),
            owner => owner,
        }
    }
}
