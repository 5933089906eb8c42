//! Restores a group of volumes, or one volume under a new name. Runs on the volumes' node unless it is down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use backups::Location;
use protocol::api::VolumeRestore;
use protocol::{Failure, FunctionId, Volume};
use support::clock::now_ms;
use tokio::time::{Instant, sleep};

use crate::operations::Operation;
use crate::problems::format_time;
use crate::reachability::while_reachable;
use crate::records::set_aside;
use crate::repository::{Marker, Repository, find_markers};
use crate::service::disk_of;
use crate::switch::{Disposal, Purpose, Switch, with_new_disk};
use crate::{Error, Volumes};

/// How long the cluster may take to replace its credentials, before and after the removal of a machine.
const ROTATION_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

type Source = (Repository, Marker);

impl Volumes {
    pub(crate) async fn run_restore(
        &self,
        operation: &Arc<Operation>,
        options: &VolumeRestore,
        is_admin: bool,
    ) -> Result<(), Error> {
        let records = self.detach_unused(operation).await?;
        let space = &operation.space;
        let group = match (&options.new_name, records.find(space, &operation.name)) {
            (Some(name), _) if records.find(space, name).is_some() => {
                return Err(Error::Conflict(format!(
                    "space {space} has a volume {name} already, expected a new name"
                )));
            }
            (None, Some(volume)) => records.group(volume),
            _ => Vec::new(),
        };
        if !is_admin {
            // A function may have become privileged while this operation was queued. If that happens from now on, a record of
            // the group changes and the switch fails. The check covers all volumes that the group's functions mount.
            let catalog = &self.args.control.catalog;
            Box::pin(catalog.volumes().authorize(space, &operation.name)).await?;
        }
        let is_node_down = self
            .check_owner(group.first(), options.node_is_off.as_deref())
            .await?;
        let series = self.backup_directories(options.from.as_deref()).await?;
        let choose = self.choose_backups(operation, &series, options.backup, &group);
        let found = while_reachable(&series[0], Box::pin(choose)).await?;
        let purpose = Purpose::Restore { is_admin };
        let plan = self.plan_restore(operation, options, group, found, is_node_down, purpose);
        let (mut switch, sources) = Box::pin(plan).await?;
        if !options.replace_others {
            require_no_other_functions(&switch)?;
        }
        switch.checks_quota = !is_admin;
        // A member's copy belongs to members, even if the backup is from a time when the volume was privileged.
        for volume in &mut switch.after {
            volume.is_privileged &= is_admin;
        }
        self.args
            .control
            .catalog
            .volumes()
            .quota_guards(space, &switch.counted_for_quota())
            .await?;
        let password = self.password().await?;
        let mut holds = Vec::new();
        let prepare = async {
            self.fetch_image_on_target(operation, &switch).await?;
            for (volume, source) in switch.after.iter().zip(&sources) {
                let Some((repository, marker)) = source else {
                    continue;
                };
                operation.step(
                    format!("restoring {} on node {}", volume.name, volume.node_name),
                    marker.backup.bytes,
                );
                let archive = repository.read(marker, &password).await?;
                let transfer = Box::pin(self.transfer(operation, archive, volume));
                while_reachable(&series[0], transfer).await?;
            }
            if is_node_down {
                // The node may have come back during the copy.
                self.check_owner(switch.before.first(), options.node_is_off.as_deref())
                    .await?;
                Box::pin(self.remove_machine(operation, &switch.before[0])).await?;
            } else if !switch.before.is_empty() {
                holds = self
                    .stop_writers(operation, &switch.before, "its volume is being restored")
                    .await?;
            }
            Ok(())
        };
        let prepared = Box::pin(prepare).await;
        self.finish_switch(operation, &switch, prepared).await?;
        drop(holds);
        describe(operation, &switch, &sources);
        Ok(())
    }

    /// Returns whether the replaced volume's node is down. If so, the operator must have confirmed that it is off.
    async fn check_owner(
        &self,
        volume: Option<&Volume>,
        node_is_off: Option<&str>,
    ) -> Result<bool, Error> {
        let Some(
            volume @ Volume {
                name,
                node_name: node,
                ..
            },
        ) = volume
        else {
            return match node_is_off {
                Some(node) => Err(Error::Invalid(format!(
                    "nodeIsOff is {node:?}, expected none: this restore replaces no volume"
                ))),
                None => Ok(false),
            };
        };
        Err(Error::Conflict(
            match (self.report_of(volume).await?, node_is_off) {
                (Some(report), None) if report.id == self.args.node_id => return Ok(false),
                (None, Some(confirmed)) if confirmed == node => return Ok(true),
                (Some(_), None) => format!("volume {name} is on node {node} now: try again"),
                (Some(_), Some(_)) => format!(
                    "volume {name} is on node {node}, which is running: leave out --node-is-off (nodeIsOff)"
                ),
                (None, _) => format!(
                    "volume {name} is on node {node}, which is not responding but may still write to it: power \
                     its machine off, then have an admin confirm with --node-is-off {node} (nodeIsOff), which \
                     removes the node from the cluster"
                ),
            },
        ))
    }

    /// Returns the switch, and the backup for each of its new records. A volume that never had data has none.
    async fn plan_restore(
        &self,
        operation: &Operation,
        options: &VolumeRestore,
        group: Vec<Volume>,
        found: Vec<Option<Source>>,
        is_node_down: bool,
        purpose: Purpose,
    ) -> Result<(Switch, Vec<Option<Source>>), Error> {
        let own_node = (!is_node_down && !group.is_empty()).then(|| self.node_name());
        let node = options.node.as_deref().or(own_node);
        let stays = own_node.is_some() && node == own_node;
        let disks = self.local_disks().await?;
        let mut volumes = Vec::new();
        let mut sources = Vec::new();
        let mut replaced = Vec::new();
        for (index, source) in found.into_iter().enumerate() {
            let volume = match (group.get(index), &source) {
                (Some(old), Some((_, marker))) => {
                    let mut hostnames = old.hostnames.clone();
                    hostnames.extend(marker.volume.hostnames.clone());
                    Volume {
                        size_mb: old.size_mb.max(marker.volume.size_mb),
                        is_initialized: true,
                        hostnames,
                        ..old.clone()
                    }
                }
                (None, Some((_, marker))) => Volume {
                    space: operation.space.clone(),
                    name: options.new_name.as_ref().unwrap_or(&operation.name).clone(),
                    function_id: None,
                    shared_with: BTreeSet::new(),
                    first_starts: BTreeSet::new(),
                    is_initialized: true,
                    created_at_ms: now_ms(),
                    ..marker.volume.clone()
                },
                (Some(old), None) if !stays && !old.is_initialized => old.clone(),
                (Some(old), None) if !stays => {
                    return Err(Error::Conflict(format!(
                        "this backup does not include volume {}, which must be on the same node as volume {}: \
                         choose another backup, or delete the missing volume",
                        old.name, operation.name
                    )));
                }
                _ => continue,
            };
            if let Some(old) = group.get(index) {
                replaced.push((
                    old.clone(),
                    if disk_of(&disks, old).is_some() {
                        Disposal::Keep
                    } else {
                        Disposal::KeepIfFound
                    },
                ));
            }
            volumes.push(volume);
            sources.push(source);
        }
        // Prefer the original volume's node for a copy, so that one function can mount both.
        let original = self
            .registered()
            .into_iter()
            .find(|volume| volume.space == operation.space && volume.name == operation.name);
        let beside = original.as_ref().unwrap_or(&volumes[0]).node_name.as_str();
        let prefers_beside = node.is_none() && group.is_empty();
        let target = match self
            .choose_node(
                if prefers_beside { Some(beside) } else { node },
                &volumes,
                purpose,
            )
            .await
        {
            Err(_) if prefers_beside => self.choose_node(None, &volumes, purpose).await?,
            chosen => chosen?,
        };
        let mut misplaced = self.functions_of(&volumes);
        misplaced.retain(|function| !function.may_run_on(&target.labels));
        for function in misplaced {
            operation.note(format!(
                "node {} lacks the labels of function {}: change its placement, and deploy",
                target.name, function.function_id
            ));
        }
        let after = volumes
            .iter()
            .map(|volume| with_new_disk(volume, &target))
            .collect();
        Ok((
            Switch {
                before: group,
                after,
                replaced,
                checks_quota: true,
            },
            sources,
        ))
    }

    /// Returns the backup of the operation's volume, followed by the matching backups of the rest of its group.
    async fn choose_backups(
        &self,
        operation: &Operation,
        series: &[Location],
        number: Option<u64>,
        group: &[Volume],
    ) -> Result<Vec<Option<Source>>, Error> {
        let space = &operation.space;
        let name = &operation.name;
        let mut others = Vec::new();
        for other in group.iter().skip(1) {
            others.push((
                &other.name,
                find_markers(series, space, &other.name, usize::MAX).await?,
            ));
        }
        for source in find_markers(series, space, name, usize::MAX).await? {
            let Marker { backup, group, .. } = &source.1;
            let mut sources = vec![Some(source.clone())];
            let mut is_complete = true;
            for (name, markers) in &others {
                let same = markers.iter().find(|(_, marker)| {
                    (marker.backup.number, marker.backup.taken_at)
                        == (backup.number, backup.taken_at)
                });
                // A node may have crashed after writing only some of the markers.
                is_complete &= same.is_some() || !group.contains(name);
                sources.push(same.cloned());
            }
            if is_complete && number.is_none_or(|number| number == backup.number) {
                return Ok(sources);
            }
        }
        let number = number
            .map(|number| format!(" {number}"))
            .unwrap_or_default();
        Err(Error::NotFound(format!(
            "node {} found no complete backup{number} of volume {name} in {}; an admin can restore from a copy of the backups with --from",
            self.node_name(),
            series[0]
        )))
    }

    /// Removes a volume's machine from the cluster, if it is still a member.
    async fn remove_machine(&self, operation: &Operation, volume: &Volume) -> Result<(), Error> {
        let name = &volume.node_name;
        if self.live_id(name).is_some_and(|id| id != volume.node_id) {
            // Another node has taken its name.
            return Ok(());
        }
        let Some(agent) = &self.args.agent else {
            operation.note(format!("node {name} is not locked out, because this cluster was set up manually; after a reboot it will not use the old data"));
            return Ok(());
        };
        match agent
            .machines()
            .await
            .machines
            .iter()
            .find(|machine| machine.name == *name)
        {
            Some(machine) if machine.is_up => {
                return Err(Error::Conflict(format!(
                    "the machine {name} is running: switch it off first"
                )));
            }
            Some(_) => operation.step(format!("removing machine {name}"), 0),
            None => return Ok(()),
        }
        wait_for_rotation(agent).await;
        agent.remove(name).await.map_err(Failure::from)?;
        operation.note(format!("removed machine {name}; the cluster has a new secret and a new CA, as after `hearth cluster remove`"));
        wait_for_rotation(agent).await;
        if let Err(error) = self.args.control.catalog.drains().unmark(name).await {
            tracing::warn!(%error, node = name, "drain mark of a removed machine not deleted; `hearth cluster undrain` deletes it");
        }
        Ok(())
    }
}

/// Rejects a switch that replaces an unshared volume of a function, unless the restore is of another such volume of that
/// function. A shared volume can tie a database to uploads, and whoever restores the uploads may not expect to lose rows.
fn require_no_other_functions(switch: &Switch) -> Result<(), Error> {
    let Some(named) = switch.before.first() else {
        return Ok(());
    };
    let replaced = || switch.replaced.iter().map(|(volume, _)| volume);
    let is_foreign =
        |volume: &Volume| volume.shared_with.is_empty() && !volume.users().eq(named.users());
    if !replaced().any(is_foreign) {
        return Ok(());
    }
    let describe = |volume: &Volume| {
        let users: Vec<_> = volume.users().map(FunctionId::as_str).collect();
        format!("{} (of {})", volume.name, users.join(" and "))
    };
    Err(Error::Conflict(format!(
        "this restore would replace the volumes {}, some of which are unshared volumes of other functions: confirm \
         with --yes (replaceOthers), or restore a copy of {} with --as (newName)",
        replaced().map(describe).collect::<Vec<_>>().join(", "),
        named.name
    )))
}

async fn wait_for_rotation(agent: &machines::Agent) {
    let deadline = Instant::now() + ROTATION_TIMEOUT;
    while agent.machines().await.is_rotating && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(operation: &Operation, switch: &Switch, sources: &[Option<Source>]) {
    for (volume, source) in switch.after.iter().zip(sources) {
        let Some((_, Marker { backup, .. })) = source else {
            continue;
        };
        operation.record_backup(backup);
        operation.note(format!(
            "restored volume {} on node {} from backup {} of {}",
            volume.name,
            volume.node_name,
            backup.number,
            format_time(backup.taken_at)
        ));
    }
    for Volume { name, .. } in &switch.before {
        if switch.after.iter().all(|volume| volume.name != *name) {
            operation.note(format!(
                "volume {name} is not in this backup, and stays as it is"
            ));
        }
    }
    for (volume, disposal) in &switch.replaced {
        if *disposal == Disposal::Keep {
            operation.note(format!(
                "the replaced data stays as volume {} until you delete it",
                set_aside(volume, "replaced").name
            ));
        }
    }
}
