//! The steps that moves and restores share: choosing a node, stopping the writer, and giving the records their new disks.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::volumes::VolumeHold;
use bytesize::ByteSize;
use config::retry_on_conflict;
use protocol::{DiskId, ErrorCode, Volume};
use tokio::time::{Instant, sleep, timeout};

use crate::operations::Operation;
use crate::peers::{Report, Request};
use crate::records::{Records, next_generation, set_aside};
use crate::{Error, Volumes};

/// Longer than an instance may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(3700);
/// How long a switch waits for a store that does not answer, as after the removal of a machine.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A change of records that happens whole or not at all.
pub(crate) struct Switch {
    /// The volumes of one function as they were read; none if the names are new.
    pub(crate) before: Vec<Volume>,
    /// The records with their new disks.
    pub(crate) after: Vec<Volume>,
    /// The records whose disks are replaced.
    pub(crate) replaced: Vec<(Volume, Disposal)>,
    /// Whether the space must have room for what is added.
    pub(crate) checks_quota: bool,
}

/// What becomes of a replaced disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposal {
    Delete,
    /// It becomes a volume of another name.
    Keep,
    /// The same, if it turns up again.
    KeepIfFound,
}

impl Switch {
    /// The records that must fit the quota of its space.
    pub(crate) fn charged(&self) -> Vec<Volume> {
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
        self.after.iter().any(|it| {
            records
                .with_disk(&it.disk)
                .is_some_and(|stored| stored.name == it.name)
        })
    }

    fn is_current(&self, records: &Records) -> bool {
        let is_unchanged = match self.before.first() {
            Some(first) => records.volumes.contains(first) && records.group(first) == self.before,
            None => self
                .after
                .iter()
                .all(|it| records.find(&it.space, &it.name).is_none()),
        };
        // A node that restarts makes a volume of a copy that it finds.
        is_unchanged
            && self.after.iter().all(|it| {
                records.with_disk(&it.disk).is_none() && !records.notes.contains_key(&it.disk)
            })
    }
}

impl Volumes {
    /// Checks the named node, or chooses the one with the most room, for new disks of these volumes.
    pub(crate) async fn choose_node(
        &self,
        name: Option<&str>,
        volumes: &[Volume],
    ) -> Result<Report, Error> {
        let mut reports: Vec<Report> = self.ask_each(&self.live_nodes(), &Request::Report).await;
        // No deploy can change a placement while the volume's node is away, so it must not block the operator's choice.
        let checks_labels = name.is_none() || reports.iter().any(|it| it.id == volumes[0].node_id);
        if let Some(name) = name {
            let names = reports
                .iter()
                .map(|it| it.name.as_str())
                .collect::<Vec<_>>()
                .join(", ");
            reports.retain(|it| it.name == name);
            if reports.is_empty() {
                return Err(Error::NotFound(format!(
                    "node is {name:?}, expected one of the running nodes: {names}"
                )));
            }
        }
        reports.sort_by_key(|it| std::cmp::Reverse(it.available_bytes.as_ref().ok().copied()));
        let drained = self.args.control.catalog.drains().marks().await?.names;
        let function = self.function_of(&volumes[0]);
        let needed = total_mb(volumes) << 20;
        let mut refusals = Vec::new();
        for report in reports {
            let is_other = report.id != volumes[0].node_id;
            let why = match (&report.available_bytes, &function) {
                (Err(error), _) => format!("keeps no volumes: {error}"),
                (Ok(bytes), _) if *bytes < needed => format!(
                    "has room for {}, expected {}",
                    ByteSize(*bytes),
                    ByteSize(needed)
                ),
                (_, Some(function))
                    if is_other && checks_labels && !function.may_run_on(&report.labels) =>
                {
                    format!(
                        "lacks the labels {:?} of function {}",
                        function.placement, function.function_id
                    )
                }
                _ if is_other && drained.contains(&report.name) => "is drained".to_owned(),
                _ => return Ok(report),
            };
            refusals.push(format!("node {} {why}", report.name));
        }
        Err(Error::Conflict(format!(
            "cannot place volume {}: {}",
            volumes[0].name,
            refusals.join("; ")
        )))
    }

    /// Stops what writes to these volumes of this node. Once the hold is dropped, only the store can allow another start.
    pub(crate) async fn stop_writer(
        &self,
        operation: &Operation,
        group: &[Volume],
        reason: &'static str,
    ) -> Result<Option<VolumeHold>, Error> {
        let local = &self.args.control.volumes;
        let mut hold = None;
        if let Some(function) = &group[0].function_id {
            operation.step(format!("stopping function {function}"), 0);
            hold = Some(local.hold(&group[0].space, function, reason)?);
        }
        let stopped =
            async {
                if let Some(hold) = &hold {
                    hold.stopped().await;
                }
                while self.local_disks().await?.iter().any(|disk| {
                    disk.is_in_use && group.iter().any(|it| it.disk == disk.volume.disk)
                }) {
                    sleep(RETRY_PAUSE).await;
                }
                Ok::<_, Error>(())
            };
        timeout(STOP_TIMEOUT, stopped).await.map_err(|_| {
            Error::Conflict(format!("a container still has volume {}", group[0].name))
        })??;
        for volume in group {
            local.revoke(&volume.disk).await?;
        }
        Ok(hold)
    }

    /// Commits a switch whose disks were `prepared`, or else deletes these. The caller keeps its hold until this returns.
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
        // A commit without an answer may still arrive, so the old writer stays stopped until the store has decided.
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
        // A node that misses this does it by itself.
        let nodes = BTreeSet::from([switch.after[0].node_id.clone(), self.args.node_id.clone()]);
        self.ask_each::<()>(&Vec::from_iter(nodes), &Request::Reconcile)
            .await;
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
                .quota_guards(&first.space, &switch.charged())
                .await;
            let mut records = Records::read(store).await?;
            if switch.is_committed(&records) {
                return Ok(());
            }
            if !switch.is_current(&records) {
                return Err(Error::Conflict(format!(
                    "volume {} was changed meanwhile: try again",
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
                    records.put_note(volume, *disposal == Disposal::Delete);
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
                    records.put_note(volume, true);
                }
            }
            if records.commit(store).await? {
                return Ok(true);
            }
        })
    }
}

/// The record of a volume with a new disk on a node.
pub(crate) fn with_new_disk(volume: &Volume, node: &Report) -> Volume {
    Volume {
        node_id: node.id.clone(),
        node_name: node.name.clone(),
        disk: DiskId::random(),
        generation: next_generation(volume),
        ..volume.clone()
    }
}

fn total_mb(volumes: &[Volume]) -> u64 {
    volumes.iter().map(|it| u64::from(it.size_mb)).sum()
}
