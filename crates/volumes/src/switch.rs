//! The steps that moves and restores share: choosing a node, stopping the writers, and giving the records their new disks.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::volumes::VolumeHold;
use bytesize::ByteSize;
use catalog::restore_reserve_mb;
use protocol::{DiskId, ErrorCode, Record, Volume};
use store::retry_on_conflict;
use tokio::time::{Instant, sleep, timeout};

use crate::operations::Operation;
use crate::records::{Records, next_generation, set_aside};
use crate::requests::{NodeReport, ReconcileDisks, ReportVolumes};
use crate::{Error, Volumes};

/// Longer than an instance may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(3700);
/// How long a switch waits for an unavailable store, for example after a machine was removed.
const COMMIT_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// An atomic change that points volume records at new disks.
pub(crate) struct Switch {
    /// The volumes of one group as they were read; none if the names are new.
    pub(crate) before: Vec<Volume>,
    /// The records with their new disks.
    pub(crate) after: Vec<Volume>,
    /// The records whose disks are replaced.
    pub(crate) replaced: Vec<(Volume, Disposal)>,
    /// Whether the added volumes must fit the space's quota.
    pub(crate) checks_quota: bool,
}

/// What becomes of a replaced disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposal {
    Delete,
    /// Keep the disk as a volume with another name.
    Keep,
    /// Like `Keep`, for a disk that is missing now but may reappear.
    KeepIfFound,
}

/// Why a node gets new disks, which decides whether they may use the disk space that it reserves for restores.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Move,
    Restore { is_admin: bool },
}

impl Purpose {
    /// Returns the disk space that a node with the `stored` volumes must have available to create the `new` ones.
    fn required_mb<'a>(self, new: &[Volume], stored: impl Iterator<Item = &'a Volume>) -> u64 {
        let new_mb = total_mb(new);
        let reserve_mb = restore_reserve_mb(stored).max(new_mb);
        match self {
            Self::Move => new_mb + reserve_mb,
            Self::Restore { is_admin: true } => new_mb,
            // Repeated restores by a member must not use up what the backups of other spaces need.
            Self::Restore { is_admin: false } => reserve_mb,
        }
    }
}

impl Switch {
    /// The records that must fit the space's quota.
    pub(crate) fn counted_for_quota(&self) -> Vec<Volume> {
        if !self.checks_quota {
            return Vec::new();
        }
        let kept = self
            .replaced
            .iter()
            .filter(|(_, disposal)| *disposal == Disposal::Keep);
        kept.map(|(volume, _)| set_aside(volume, "replaced"))
            .chain(self.after.iter().cloned())
            .collect()
    }

    fn is_committed(&self, records: &Records) -> bool {
        self.after.iter().any(|volume| {
            records
                .with_disk(&volume.disk)
                .is_some_and(|stored| stored.name == volume.name)
        })
    }

    fn is_current(&self, records: &Records) -> bool {
        let is_unchanged = match self.before.first() {
            Some(first) => records.volumes.contains(first) && records.group(first) == self.before,
            None => self
                .after
                .iter()
                .all(|volume| records.find(&volume.space, &volume.name).is_none()),
        };
        // If the target node restarted, it may have registered the imported copy as a separate volume.
        is_unchanged
            && self.after.iter().all(|volume| {
                records.with_disk(&volume.disk).is_none()
                    && !records.tombstones.contains_key(&volume.disk)
            })
    }
}

impl Volumes {
    /// Chooses the node for the volumes' new disks: the named node if it is suitable, or by default the one with the
    /// most free space.
    pub(crate) async fn choose_node(
        &self,
        name: Option<&str>,
        volumes: &[Volume],
        purpose: Purpose,
    ) -> Result<NodeReport, Error> {
        let nodes = self.live_nodes();
        let answers = self.ask_each(&nodes, &ReportVolumes).await;
        let named = name.and_then(|name| self.live_id(name));
        let mut reports = Vec::new();
        let mut rejections = Vec::new();
        for (node, answer) in nodes.iter().zip(answers) {
            match answer {
                Ok(report) => reports.push(report),
                Err(error) if named.as_ref() == Some(node) => return Err(error),
                Err(error) => rejections.extend(name.is_none().then(|| error.to_string())),
            }
        }
        // A deploy cannot change the placement while the volume's node is down, so labels must not block the
        // operator's choice.
        let checks_labels =
            name.is_none() || reports.iter().any(|report| report.id == volumes[0].node_id);
        if let Some(name) = name {
            let names = reports
                .iter()
                .map(|report| report.name.as_str())
                .collect::<Vec<_>>()
                .join(", ");
            reports.retain(|report| report.name == name);
            if reports.is_empty() {
                return Err(Error::NotFound(format!(
                    "node is {name:?}, expected one of the running nodes: {names}"
                )));
            }
        }
        reports
            .sort_by_key(|report| std::cmp::Reverse(report.available_bytes.as_ref().ok().copied()));
        let drained = self.args.control.catalog.drains().marks().await?.names;
        let functions = self.functions_of(volumes);
        let registered = self.registered();
        for report in reports {
            let is_other = report.id != volumes[0].node_id;
            let stored = registered
                .iter()
                .filter(|volume| volume.node_id == report.id);
            let needed = purpose.required_mb(volumes, stored) << 20;
            let misplaced = functions
                .iter()
                .find(|function| !function.may_run_on(&report.labels));
            let why = match (&report.available_bytes, misplaced) {
                (Err(error), _) => format!("cannot store volumes: {error}"),
                (Ok(bytes), _) if *bytes < needed => format!(
                    "has {} of disk space available, expected at least {}",
                    ByteSize(*bytes),
                    ByteSize(needed)
                ),
                (_, Some(function)) if is_other && checks_labels => {
                    format!(
                        "lacks the labels {:?} of function {}",
                        function.placement, function.function_id
                    )
                }
                _ if !is_other && name.is_none() && matches!(purpose, Purpose::Move) => {
                    "has it now".to_owned()
                }
                _ if is_other && drained.contains(&report.name) => "is drained".to_owned(),
                _ => return Ok(report),
            };
            rejections.push(format!("node {} {why}", report.name));
        }
        Err(Error::Conflict(format!(
            "cannot place volume {}: {}",
            volumes[0].name,
            rejections.join("; ")
        )))
    }

    /// Stops the instances that write to these local volumes. After the holds are dropped, a new start needs the store's
    /// confirmation.
    pub(crate) async fn stop_writers(
        &self,
        operation: &Operation,
        group: &[Volume],
        reason: &'static str,
    ) -> Result<Vec<VolumeHold>, Error> {
        let local = &self.args.control.volumes;
        let functions: BTreeSet<_> = group.iter().flat_map(Volume::users).collect();
        let mut holds = Vec::new();
        for function in &functions {
            holds.push(local.hold(&group[0].space, function, reason)?);
        }
        let stopped = async {
            for (function, hold) in functions.iter().zip(&holds) {
                operation.step(format!("stopping function {function}"), 0);
                hold.stopped().await;
            }
            while self.local_disks().await?.iter().any(|disk| {
                disk.is_in_use && group.iter().any(|volume| volume.disk == disk.volume.disk)
            }) {
                sleep(RETRY_PAUSE).await;
            }
            Ok::<_, Error>(())
        };
        timeout(STOP_TIMEOUT, stopped).await.map_err(|_| {
            Error::Conflict(format!(
                "a container is still using volume {}",
                group[0].name
            ))
        })??;
        for volume in group {
            local.revoke(&volume.disk).await?;
        }
        Ok(holds)
    }

    /// Commits the switch if `prepared` is `Ok`, and otherwise deletes the new disks. The caller must keep its holds
    /// until this returns.
    pub(crate) async fn finish_switch(
        &self,
        operation: &Operation,
        switch: &Switch,
        prepared: Result<(), Error>,
    ) -> Result<(), Error> {
        let mut outcome = prepared;
        if outcome.is_ok() {
            operation.step("switching to the new data", 0);
            let deadline = Instant::now() + COMMIT_TIMEOUT;
            outcome = self.commit_switch(switch).await;
            while outcome
                .as_ref()
                .is_err_and(|error| error.code() == ErrorCode::StoreUnavailable)
                && Instant::now() < deadline
            {
                sleep(RETRY_PAUSE).await;
                outcome = self.commit_switch(switch).await;
            }
        }
        // A commit whose response was lost may still be applied, so the old writer stays stopped until the outcome is
        // known.
        while outcome.is_err() {
            match self.abort_switch(switch).await {
                Ok(true) => break,
                Ok(false) => outcome = Ok(()),
                Err(_) => {
                    operation.step("waiting for the config store", 0);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        // A node that misses this request reconciles in its next periodic run.
        let nodes = BTreeSet::from([switch.after[0].node_id.clone(), self.args.node_id.clone()]);
        self.ask_each(&Vec::from_iter(nodes), &ReconcileDisks).await;
        outcome
    }

    async fn commit_switch(&self, switch: &Switch) -> Result<(), Error> {
        let store = &*self.args.store;
        let first = &switch.after[0];
        retry_on_conflict!("the volumes", {
            let guards = self
                .args
                .control
                .catalog
                .volumes()
                .quota_guards(&first.space, &switch.counted_for_quota())
                .await;
            let mut records = Records::read(store).await?;
            if switch.is_committed(&records) {
                return Ok(());
            }
            for volume in &switch.after {
                records.require_known(volume)?;
            }
            if !switch.is_current(&records) {
                return Err(Error::Conflict(format!(
                    "volume {} changed during the operation: try again",
                    first.name
                )));
            }
            records.merge(guards?);
            for volume in &switch.after {
                records.put(volume);
            }
            for (volume, disposal) in &switch.replaced {
                let kept = set_aside(volume, "replaced");
                if *disposal == Disposal::Keep && records.find(&kept.space, &kept.name).is_none() {
                    records.put(&kept);
                } else {
                    records.put_tombstone(volume, *disposal == Disposal::Delete);
                }
            }
            if records.commit(store).await? {
                return Ok(());
            }
        })
    }

    /// Returns false if the switch was committed after all.
    async fn abort_switch(&self, switch: &Switch) -> Result<bool, Error> {
        let store = &*self.args.store;
        retry_on_conflict!("the volumes", {
            let mut records = Records::read(store).await?;
            if switch.is_committed(&records) {
                return Ok(false);
            }
            for volume in &switch.after {
                if records.with_disk(&volume.disk).is_none() {
                    // If this record is damaged, it may be the one that the switch has committed.
                    records.require_intact(|key| key == volume.key())?;
                    records.put_tombstone(volume, true);
                }
            }
            if records.commit(store).await? {
                return Ok(true);
            }
        })
    }
}

/// The record of a volume with a new disk on a node.
pub(crate) fn with_new_disk(volume: &Volume, node: &NodeReport) -> Volume {
    Volume {
        node_id: node.id.clone(),
        node_name: node.name.clone(),
        disk: DiskId::random(),
        generation: next_generation(volume),
        ..volume.clone()
    }
}

fn total_mb(volumes: &[Volume]) -> u64 {
    volumes.iter().map(|volume| u64::from(volume.size_mb)).sum()
}
