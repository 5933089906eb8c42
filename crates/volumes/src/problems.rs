//! The rules of `hearth doctor` about volumes, without I/O.

use std::time::{Duration, UNIX_EPOCH};

use protocol::api::Severity::{self, Error, Warning};
use protocol::api::{Finding, VolumeState, VolumeView};
use protocol::time::format_age;
use providers::{DiskDamage, InodeUsage};

use crate::records::BackupState;
use crate::scan::WEEK_MS;

const BACKUPS: &str = "volume_backups";
const NODES: &str = "volume_nodes";
const USE: &str = "volume_use";
/// The kind of problem of a volume whose node is down.
const AWAY: &str = "away";
/// The names of the checks.
pub const CHECKS: &[&str] = &[BACKUPS, NODES, USE];

const NEARLY_FULL_PERCENT: u64 = 80;
/// Writes fail slightly below the size, because the file system needs blocks of its own.
const FULL_PERCENT: u64 = 99;
/// How long a new volume may wait for its first scheduled backup.
const FIRST_BACKUP_MS: u64 = 6 * 60_000;
/// The end of the year 9999, the latest time that can be formatted.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

/// How many numbers of lost backups a finding lists.
const LOST_NAMED_MAX: usize = 10;

/// What the rules need to know about a volume, besides its view and its backup state.
#[derive(Default)]
pub(crate) struct Facts {
    /// The interval of the schedule, if there is one.
    pub(crate) every_ms: Option<u64>,
    pub(crate) created_at_ms: u64,
    pub(crate) inodes: Option<InodeUsage>,
    pub(crate) damage: Option<DiskDamage>,
    /// The disk space that a restore needs, and how much the node has.
    pub(crate) restore_mb: u64,
    pub(crate) available_bytes: Option<u64>,
    /// Whether an admin has drained the volume's node, which is then expected to be down.
    pub(crate) is_node_drained: bool,
    pub(crate) now_ms: u64,
}

/// The findings about one volume.
struct Problems<'a> {
    view: &'a VolumeView,
    found: Vec<Finding>,
}

pub(crate) fn find(view: &VolumeView, status: &BackupState, facts: &Facts) -> Vec<Finding> {
    let mut problems = Problems::of(view);
    if view.state != VolumeState::New {
        problems.check_node(facts);
        problems.check_disk(facts);
        problems.check_usage(facts);
        problems.check_last_backup(status, facts);
        problems.check_repository(status, facts.now_ms);
    }
    problems.found
}

/// The checks for a recovery drill, which has neither disks nor a schedule.
pub(crate) fn find_in_drill(view: &VolumeView) -> Vec<Finding> {
    let mut problems = Problems::of(view);
    if view.last_backup.is_none() {
        problems.add(
            (BACKUPS, "no-backup"),
            Warning,
            "had no backup when the config store was backed up",
            "check that `hearth cluster recover --drill` listed the volume as verified",
        );
    }
    problems.found
}

pub(crate) fn unsaved_password() -> Finding {
    Finding {
        severity: Warning,
        check: BACKUPS.to_owned(),
        node: None,
        space: None,
        subject: Some("password".to_owned()),
        problem: "nobody has saved the recovery key; it is not part of any backup, and volumes cannot be restored without it".to_owned(),
        remedy: "run `hearth cluster backup key`, and store the output outside the cluster and its backups".to_owned(),
        caused_by: None,
        silenced_until_ms: None,
    }
}

pub(crate) fn format_time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MS_MAX)))
        .to_string()
}

impl<'a> Problems<'a> {
    fn of(view: &'a VolumeView) -> Self {
        Self {
            view,
            found: Vec::new(),
        }
    }

    fn check_node(&mut self, facts: &Facts) {
        let VolumeView {
            space, name, node, ..
        } = self.view;
        let restore = format!("hearth volume restore {name} --space {space}");
        match self.view.state {
            VolumeState::Away => self.report_unavailable_node(facts, &restore),
            VolumeState::Missing => self.add(
                (NODES, "missing"),
                Error,
                &format!("has no data on node {node}"),
                &format!("check the node's data directory, or run `{restore}`"),
            ),
            VolumeState::New | VolumeState::Mounted | VolumeState::Idle => {}
        }
    }

    fn report_unavailable_node(&mut self, facts: &Facts, restore: &str) {
        let node = &self.view.node;
        let backup = match &self.view.last_backup {
            Some(backup) => format!(
                "its last backup is {} old",
                format_age(facts.now_ms.saturating_sub(backup.taken_at))
            ),
            None => "it has no backup".to_owned(),
        };
        self.add(
            (NODES, AWAY),
            if facts.is_node_drained { Warning } else { Error },
            &format!("is on node {node}, which is not responding; {backup}"),
            &format!(
                "start that node; if its machine is lost, switch it off and run `{restore} --node-is-off {node}`, which discards \
                 the writes since the last backup and removes the machine from the cluster"
            ),
        );
    }

    fn check_disk(&mut self, facts: &Facts) {
        let VolumeView {
            space, name, node, ..
        } = self.view;
        match facts.damage {
            Some(DiskDamage::ImageDeleted) => self.add(
                (NODES, "deleted"),
                Error,
                &format!("will lose its data when its instance stops: its image file on node {node} was deleted or replaced"),
                &format!(
                    "do not deploy or restart yet; run `hearth volume backup {name} --space {space}`, then `hearth volume restore {name} --space {space}`"
                ),
            ),
            Some(DiskDamage::ReadOnly) => self.add(
                (NODES, "read-only"),
                Error,
                "has become read-only, probably after a disk error",
                &format!(
                    "check `dmesg` and the disk on node {node}, then stop the instance, for example with `hearth run FUNCTION --volumes -- true`; \
                     its next start checks the file system"
                ),
            ),
            None => {}
        }
    }

    fn check_usage(&mut self, facts: &Facts) {
        let VolumeView {
            size_mb,
            used_bytes,
            node,
            last_backup,
            ..
        } = self.view;
        let percent = |used: u64, total: u64| used.saturating_mul(100) / total.max(1);
        let full = percent(used_bytes.unwrap_or(0), u64::from(*size_mb) << 20);
        if full >= NEARLY_FULL_PERCENT {
            let (severity, state) = if full >= FULL_PERCENT {
                (Error, "full")
            } else {
                (Warning, "nearly full")
            };
            self.add(
                (USE, "bytes"),
                severity,
                &format!("is {state}: it uses {full} % of {size_mb} MiB"),
                "raise its sizeMb and deploy, or delete files",
            );
        }
        if let Some(InodeUsage { used, total }) = facts.inodes
            && percent(used, total) >= NEARLY_FULL_PERCENT
        {
            self.add(
                (USE, "inodes"),
                if used < total { Warning } else { Error },
                &format!("is running out of inodes: it has {used} of at most {total} files and directories"),
                "raise its sizeMb and deploy, which adds inodes, or delete files",
            );
        }
        if let Some(available_mb) = facts.available_bytes.map(|bytes| bytes >> 20)
            && available_mb < facts.restore_mb
            && last_backup.is_some()
        {
            self.add(
                (USE, "restore"),
                Warning,
                &format!(
                    "could not be restored on node {node}: that needs {} MiB of disk space, and {available_mb} MiB is available",
                    facts.restore_mb
                ),
                "free disk space on the node, for example by deleting the `-replaced-` volumes of earlier restores, or move the volume",
            );
        }
    }

    fn check_last_backup(&mut self, status: &BackupState, facts: &Facts) {
        let VolumeView {
            space, name, node, ..
        } = self.view;
        let Facts {
            every_ms,
            created_at_ms,
            now_ms,
            ..
        } = *facts;
        let back_up = match every_ms {
            Some(_) => format!("run `hearth volume backup {name} --space {space}`"),
            None => "run `hearth cluster backup schedule DESTINATION`".to_owned(),
        };
        let retry = format!("fix the error on node {node}, then {back_up}");
        match (&status.error, &status.last, every_ms) {
            (Some(error), _, Some(_)) => {
                let problem = format!("was not backed up: {error}");
                self.add((BACKUPS, "failed"), Error, &problem, &retry);
            }
            (_, None, Some(_)) if created_at_ms.abs_diff(now_ms) < FIRST_BACKUP_MS => {}
            (_, None, _) => self.add((BACKUPS, "no-backup"), Warning, "has no backup", &back_up),
            (_, Some(last), _)
                if every_ms
                    .is_none_or(|every_ms| now_ms.saturating_sub(last.taken_at) > 2 * every_ms) =>
            {
                let problem = format!("has had no backup since {}", format_time(last.taken_at));
                self.add((BACKUPS, "overdue"), Warning, &problem, &back_up);
            }
            _ => {}
        }
        if let Some(error) = &status.check_error {
            let problem = format!("has a backup that could not be verified: {error}");
            self.add((BACKUPS, "unverified"), Error, &problem, &retry);
        }
        if status.is_unshared {
            self.add(
                (BACKUPS, "unshared"),
                Warning,
                "has a backup that no other node can read, so it may be lost with its machine",
                "schedule backups to S3, or to a directory that all nodes mount",
            );
        }
    }

    /// Damage and losses are reported for a week, although new backups succeed, because their cause may still be there.
    fn check_repository(&mut self, status: &BackupState, now_ms: u64) {
        let is_recent = |at_ms: u64| at_ms.abs_diff(now_ms) < WEEK_MS;
        if let Some(damage) = status
            .damage
            .as_ref()
            .filter(|damage| is_recent(damage.at_ms))
        {
            self.add(
                (BACKUPS, "damaged"),
                Warning,
                &format!(
                    "has earlier backups in a damaged repository, {}, found at {}: {}",
                    damage.repository,
                    format_time(damage.at_ms),
                    damage.error
                ),
                "check the destination's storage; new backups go to a new repository, so delete the damaged one once you no longer need its backups",
            );
        }
        if let Some(loss) = status.loss.as_ref().filter(|loss| is_recent(loss.at_ms)) {
            let mut numbers: Vec<_> = loss.backups.iter().map(|id| id.0).collect();
            numbers.sort_unstable();
            let mut named: Vec<_> = numbers
                .iter()
                .take(LOST_NAMED_MAX)
                .map(u64::to_string)
                .collect();
            if numbers.len() > LOST_NAMED_MAX {
                named.push(format!("and {} more", numbers.len() - LOST_NAMED_MAX));
            }
            self.add(
                (BACKUPS, "disappeared"),
                Warning,
                &format!(
                    "has backups that disappeared from the destination before {}: {}",
                    format_time(loss.at_ms),
                    named.join(", ")
                ),
                "check that the destination is mounted, and that no lifecycle rule or cleanup job deletes its files",
            );
        }
        if let Some(error) = &status.prune_error {
            self.add(
                (BACKUPS, "unpruned"),
                Warning,
                &format!("has old backups that could not be removed: {error}"),
                "fix the error; the next backup will try to remove them again",
            );
        }
    }

    /// `kind` tells a volume's problems apart, so that each has its own alert.
    fn add(
        &mut self,
        (check, kind): (&str, &str),
        severity: Severity,
        problem: &str,
        remedy: &str,
    ) {
        let VolumeView {
            space, name, node, ..
        } = self.view;
        self.found.push(Finding {
            severity,
            check: check.to_owned(),
            node: Some(node.clone()),
            space: Some(space.to_string()),
            subject: Some(format!("volume/{name}/{kind}")),
            problem: format!("volume {space}/{name} {problem}"),
            remedy: remedy.to_owned(),
            caused_by: (kind == AWAY).then(|| node.clone()),
            silenced_until_ms: None,
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn subjects(used_mb: u64, status: &BackupState, facts: &Facts) -> Vec<String> {
        let backup = json!({"number": 1, "takenAt": 0, "bytes": 1, "pauseMs": 1, "isManual": false, "repository": "/r", "snapshot": "s"});
        let view = json!({
            "space": "shop", "name": "data", "node": "n1", "state": "idle", "sizeMb": 100, "usedBytes": used_mb << 20,
            "lastBackup": backup, "backupsServed": 0, "problems": [],
        });
        let found = find(&from_value(view).unwrap(), status, facts);
        let subjects = found.into_iter().map(|finding| finding.subject.unwrap());
        subjects
            .map(|subject| subject.replace("volume/data/", ""))
            .collect()
    }

    #[test]
    fn simultaneous_problems_have_different_subjects_and_incidents_expire() {
        let status = json!({
            "error": "e", "checkError": "e", "pruneError": "e", "isUnshared": true,
            "damage": {"atMs": 0}, "loss": {"atMs": 0, "backups": [[1, "s"]]},
        });
        let status = from_value(status).unwrap();
        let mut facts = Facts {
            every_ms: Some(10),
            inodes: Some(InodeUsage {
                used: 80,
                total: 100,
            }),
            damage: Some(DiskDamage::ReadOnly),
            restore_mb: 100,
            available_bytes: Some(99 << 20),
            ..Facts::default()
        };
        assert_eq!(
            subjects(80, &status, &facts).join(" "),
            "read-only bytes inodes restore failed unverified unshared damaged disappeared unpruned"
        );
        facts.inodes = Some(InodeUsage {
            used: 79,
            total: 100,
        });
        facts.available_bytes = Some(100 << 20);
        facts.damage = Some(DiskDamage::ImageDeleted);
        facts.now_ms = WEEK_MS;
        assert_eq!(
            subjects(79, &status, &facts).join(" "),
            "deleted failed unverified unshared unpruned"
        );
    }

    #[test]
    fn volume_of_a_node_that_is_down_names_the_age_of_its_backup() {
        let backup = json!({"number": 1, "takenAt": 0, "bytes": 1, "pauseMs": 1, "isManual": false, "repository": "/r", "snapshot": "s"});
        let view = json!({
            "space": "shop", "name": "data", "node": "n1", "state": "away", "sizeMb": 100,
            "lastBackup": backup, "backupsServed": 0, "problems": [],
        });
        let view = from_value(view).unwrap();
        for (is_node_drained, severity) in [(false, Error), (true, Warning)] {
            let facts = Facts {
                is_node_drained,
                now_ms: 53 * 60_000,
                ..Facts::default()
            };
            let found = find(&view, &BackupState::default(), &facts).remove(0);
            assert_eq!(
                (found.severity, found.caused_by.as_deref()),
                (severity, Some("n1"))
            );
            assert!(
                found.problem.ends_with("last backup is 53 min old"),
                "{found:?}"
            );
        }
    }

    #[test]
    fn each_problem_has_one_finding() {
        let backup = |at: u64| json!({"number": 1, "takenAt": at, "bytes": 1, "pauseMs": 1, "isManual": false, "repository": "/r", "snapshot": "s"});
        for (state, used_mb, status, expected) in [
            ("mounted", 79, json!({"last": backup(80)}), None),
            ("new", 0, json!({}), None),
            // The case with 1 MiB stands for a volume that was just created.
            ("idle", 1, json!({}), None),
            (
                "mounted",
                80,
                json!({"last": backup(80)}),
                Some("nearly full"),
            ),
            ("mounted", 99, json!({"last": backup(80)}), Some("is full")),
            (
                "away",
                0,
                json!({"last": backup(80)}),
                Some("n1, which is not responding"),
            ),
            (
                "missing",
                0,
                json!({"last": backup(80)}),
                Some("has no data"),
            ),
            ("idle", 0, json!({}), Some("has no backup")),
            (
                "idle",
                0,
                json!({"last": backup(79)}),
                Some("no backup since"),
            ),
            (
                "idle",
                0,
                json!({"error": "restic is missing"}),
                Some("restic is missing"),
            ),
            (
                "idle",
                0,
                json!({"last": backup(80), "isUnshared": true}),
                Some("no other node"),
            ),
        ] {
            let view = json!({"space": "shop", "name": "data", "node": "n1", "state": state, "sizeMb": 100, "usedBytes": used_mb << 20, "backupsServed": 0, "problems": []});
            let found = find(
                &from_value(view).unwrap(),
                &from_value(status).unwrap(),
                &Facts {
                    every_ms: Some(10),
                    created_at_ms: if used_mb == 1 { 0 } else { 2 * FIRST_BACKUP_MS },
                    now_ms: 100,
                    ..Facts::default()
                },
            );
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            assert!(
                expected.is_none_or(|text| found[0].problem.contains(text)),
                "{found:?}"
            );
        }
    }
}
