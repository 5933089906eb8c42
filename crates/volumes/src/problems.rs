//! The rules of `hearth doctor` about volumes, without I/O.

use std::time::{Duration, UNIX_EPOCH};

use protocol::api::Severity::{self, Error, Warning};
use protocol::api::{Finding, VolumeState, VolumeView};

use crate::records::BackupState;

const BACKUPS: &str = "volume_backups";
const NODES: &str = "volume_nodes";
const USE: &str = "volume_use";
/// The names of the checks.
pub const CHECKS: &[&str] = &[BACKUPS, NODES, USE];

const NEARLY_FULL_PERCENT: u64 = 80;
/// How long a new volume may wait for its first scheduled backup.
const FIRST_BACKUP_MS: u64 = 6 * 60_000;
/// The end of the year 9999, the latest time that can be formatted.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

/// `every_ms` is the interval of the schedule, if there is one.
pub(crate) fn find(
    view: &VolumeView,
    status: &BackupState,
    every_ms: Option<u64>,
    created_at_ms: u64,
    now_ms: u64,
) -> Vec<Finding> {
    let VolumeView {
        space, name, node, ..
    } = view;
    let mut found = Vec::new();
    let mut add = |check, severity, problem: &str, remedy: &str| {
        found.push(finding(view, check, severity, problem, remedy));
    };
    let restore = format!("hearth volume restore {name} --space {space}");
    match view.state {
        VolumeState::New => return Vec::new(),
        VolumeState::Away => add(
            NODES,
            Error,
            &format!("is on node {node}, which is not responding"),
            &format!(
                "start that node; if its machine is lost, switch it off and run `{restore} --node-is-off {node}`"
            ),
        ),
        VolumeState::Missing => add(
            NODES,
            Error,
            &format!("has no data on node {node}"),
            &format!("check the node's data directory, or run `{restore}`"),
        ),
        VolumeState::Mounted | VolumeState::Idle => {}
    }
    let percent =
        view.used_bytes.unwrap_or(0).saturating_mul(100) / (u64::from(view.size_mb.max(1)) << 20);
    if percent >= NEARLY_FULL_PERCENT {
        add(
            USE,
            Warning,
            &format!(
                "is nearly full: it uses {percent} % of {} MiB",
                view.size_mb
            ),
            "raise its sizeMb and deploy, or delete files",
        );
    }
    let back_up = match every_ms {
        Some(_) => format!("run `hearth volume backup {name} --space {space}`"),
        None => "run `hearth cluster backup schedule DESTINATION`".to_owned(),
    };
    match (&status.error, &status.last, every_ms) {
        (Some(error), _, Some(_)) => add(
            BACKUPS,
            Error,
            &format!("was not backed up: {error}"),
            &format!("fix the error on node {node}, then {back_up}"),
        ),
        (_, None, Some(_)) if created_at_ms.abs_diff(now_ms) < FIRST_BACKUP_MS => {}
        (_, None, _) => add(BACKUPS, Warning, "has no backup", &back_up),
        (_, Some(last), _)
            if every_ms
                .is_none_or(|every_ms| now_ms.saturating_sub(last.taken_at) > 2 * every_ms) =>
        {
            add(
                BACKUPS,
                Warning,
                &format!("has had no backup since {}", format_time(last.taken_at)),
                &back_up,
            );
        }
        _ => {}
    }
    if status.is_unshared {
        add(
            BACKUPS,
            Warning,
            "has a backup that no other node can read, so it may be lost with its machine",
            "schedule backups to S3, or to a directory that all nodes mount",
        );
    }
    if let Some(error) = &status.prune_error {
        add(
            BACKUPS,
            Warning,
            &format!("has old backups that could not be removed: {error}"),
            "fix the error; the next backup will try to remove them again",
        );
    }
    found
}

/// The checks for a recovery drill, which has neither disks nor a schedule.
pub(crate) fn find_in_drill(view: &VolumeView) -> Vec<Finding> {
    let problem = "had no backup when the config store was backed up";
    Vec::from_iter(view.last_backup.is_none().then(|| {
        finding(
            view,
            BACKUPS,
            Warning,
            problem,
            "check that `hearth cluster recover --drill` listed the volume as verified",
        )
    }))
}

pub(crate) fn unsaved_password() -> Finding {
    Finding {
        severity: Warning,
        check: BACKUPS.to_owned(),
        node: None,
        space: None,
        subject: None,
        problem: "nobody has saved the password for volume backups; it is not part of any backup, and volumes cannot be restored without it".to_owned(),
        remedy: "run `hearth volume password`, and store the output outside the cluster and its backups".to_owned(),
    }
}

pub(crate) fn format_time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MS_MAX)))
        .to_string()
}

fn finding(
    view: &VolumeView,
    check: &str,
    severity: Severity,
    problem: &str,
    remedy: &str,
) -> Finding {
    Finding {
        severity,
        check: check.to_owned(),
        node: Some(view.node.clone()),
        space: Some(view.space.to_string()),
        subject: Some(format!("volume/{}", view.name)),
        problem: format!("volume {}/{} {problem}", view.space, view.name),
        remedy: remedy.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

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
                Some(10),
                if used_mb == 1 { 0 } else { 2 * FIRST_BACKUP_MS },
                100,
            );
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            assert!(
                expected.is_none_or(|text| found[0].problem.contains(text)),
                "{found:?}"
            );
        }
    }
}
