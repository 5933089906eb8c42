//! Joins the records of volumes with what their nodes report, for lists and for `hearth doctor`.

use std::collections::BTreeSet;

use protocol::api::{Findings, VolumeState, VolumeView};
use protocol::{Space, Volume};
use support::clock::now_ms;

use crate::problems::{self, CHECKS, Facts};
use crate::records::{BackupState, Records};
use crate::requests::{NodeReport, ReportVolumes};
use crate::service::disk_of;
use crate::{Error, Volumes};

impl Volumes {
    /// Lists the volumes of one space, or of all spaces.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn list(&self, space: Option<&Space>) -> Result<Vec<VolumeView>, Error> {
        let mut volumes = Records::read(&*self.args.store).await?.volumes;
        volumes.retain(|volume| space.is_none_or(|space| volume.space == *space));
        self.views(volumes).await
    }

    /// Adds the volume checks to a report if the cluster has volumes. Store failures are left to other checks.
    pub async fn add_findings(&self, report: &mut Findings) {
        let views = self.views(self.registered()).await.unwrap_or_default();
        if views.is_empty() {
            return;
        }
        report
            .checks
            .extend(CHECKS.iter().map(|&check| check.to_owned()));
        report
            .findings
            .extend(views.into_iter().flat_map(|view| view.problems));
        if let Ok(Some(record)) = self.password_record().await
            && !record.is_shown
            && self.args.backups.is_some()
        {
            report.findings.push(problems::unsaved_password());
        }
        report.findings.sort();
    }

    pub(crate) async fn views(&self, mut volumes: Vec<Volume>) -> Result<Vec<VolumeView>, Error> {
        if volumes.is_empty() {
            return Ok(Vec::new());
        }
        let mut statuses = BackupState::read_all(&*self.args.store).await?;
        let schedule = match &self.args.backups {
            Some(backups) => backups.status().await?,
            None => None,
        };
        let mut nodes = self.live_nodes();
        nodes.retain(|node| volumes.iter().any(|volume| volume.node_id == *node));
        // The volumes of a node without a report are shown as away.
        let answers = self.ask_each(&nodes, &ReportVolumes).await;
        let reports: Vec<NodeReport> = answers.into_iter().flatten().collect();
        let is_away = |volume: &Volume| reports.iter().all(|report| report.id != volume.node_id);
        let drained = if volumes.iter().any(is_away) {
            self.args.control.catalog.drains().marks().await?.names
        } else {
            BTreeSet::new()
        };
        for volume in &mut volumes {
            let functions = self.functions_of(std::slice::from_ref(volume));
            let ids = functions
                .iter()
                .map(|function| function.function_id.clone());
            volume.set_users(ids.collect());
        }
        let describe = |volume: &Volume| {
            let status = statuses
                .remove(&BackupState::key(volume))
                .unwrap_or_default();
            let group = volume.group(&volumes);
            let mut view = view(&group, &status, &reports);
            view.problems = if self.args.backups.is_some() {
                let report = reports.iter().find(|report| report.id == volume.node_id);
                let disk = report.and_then(|report| disk_of(&report.disks, volume));
                let facts = Facts {
                    every_ms: schedule.as_ref().map(|schedule| schedule.every_ms),
                    created_at_ms: volume.created_at_ms,
                    inodes: disk.and_then(|disk| disk.inodes),
                    damage: disk.and_then(|disk| disk.damage),
                    restore_mb: group.iter().map(|member| u64::from(member.size_mb)).sum(),
                    available_bytes: report.and_then(|report| report.idle_available_bytes),
                    is_node_drained: drained.contains(&volume.node_name),
                    now_ms: now_ms(),
                };
                problems::find(&view, &status, &facts)
            } else {
                problems::find_in_drill(&view)
            };
            view
        };
        Ok(volumes.iter().map(describe).collect())
    }
}

/// Describes the first volume of a group.
fn view(group: &[&Volume], status: &BackupState, reports: &[NodeReport]) -> VolumeView {
    let volume = group[0].clone();
    let report = reports.iter().find(|report| report.id == volume.node_id);
    let disk = report.and_then(|report| disk_of(&report.disks, &volume));
    let mut operations = reports.iter().flat_map(|report| &report.operations);
    let operation =
        operations.find(|(space, name, _)| *space == volume.space && *name == volume.name);
    VolumeView {
        state: match (report, disk) {
            (None, _) => VolumeState::Away,
            (_, Some(disk)) if disk.is_in_use => VolumeState::Mounted,
            (_, Some(_)) => VolumeState::Idle,
            _ if volume.is_initialized => VolumeState::Missing,
            _ => VolumeState::New,
        },
        space: volume.space,
        name: volume.name,
        function_id: volume.function_id,
        shared_with: volume.shared_with.into_iter().collect(),
        grouped_with: group[1..].iter().map(|other| other.name.clone()).collect(),
        node: report.map_or(volume.node_name, |report| report.name.clone()),
        size_mb: disk.map_or(volume.size_mb, |disk| disk.volume.size_mb),
        used_bytes: disk.map(|disk| disk.used_bytes),
        last_backup: status.last.clone(),
        backup_error: status.error.clone(),
        backups_served: status.served,
        operation: operation.map(|(.., operation)| operation.clone()),
        problems: Vec::new(),
    }
}
