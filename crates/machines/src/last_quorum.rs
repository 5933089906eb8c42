//! Records when this machine's etcd member last had all of the cluster's data, so that a recovery can say what is lost.
//!
//! The times of etcd's files do not show this, because a member also writes while it has no quorum.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use protocol::time::{format_duration, unix_ms};
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::layout::{self, Layout};

/// How often a running voter updates the record.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);

/// What a member knew when it was last part of a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LastQuorum {
    /// The cluster time, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// The location of the cluster's scheduled backups.
    pub(crate) backups: Option<String>,
}

/// The newest complete backup of a cluster.
#[derive(Debug, Clone)]
pub struct NewestBackup {
    /// The value of `--from` that selects this backup.
    pub location: String,
    /// When the backup began, in milliseconds since 1970.
    pub taken_at_ms: u64,
}

impl LastQuorum {
    /// Reads the record; `None` if it is damaged, or an earlier version of Hearth ran the member.
    pub(crate) fn load(layout: &Layout) -> Option<Self> {
        serde_json::from_str(&layout::read(&layout.last_quorum).ok()??).ok()
    }

    pub(crate) fn save(&self, layout: &Layout) -> Result<(), Error> {
        let json = serde_json::to_string(self).expect("the record has string keys only");
        layout::write(&layout.last_quorum, &json)
    }

    /// Says how old the data is, and whether a backup is newer. `newest` is the result of looking in `self.backups`.
    pub(crate) fn describe(
        &self,
        newest: Option<&Result<NewestBackup, String>>,
        now_ms: u64,
    ) -> String {
        let age = format!(
            "This machine's data was last known to be current at {}. Later changes and events may be lost.",
            format_time(self.at_ms, now_ms)
        );
        let backup = match newest {
            Some(Ok(backup)) if backup.taken_at_ms > self.at_ms => format!(
                "A backup is newer: it was taken at {}. To use it instead, stop the node and run \
                 `hearth cluster recover --from {}` with the same options, before later backups replace it.",
                format_time(backup.taken_at_ms, now_ms),
                backup.location
            ),
            Some(Ok(backup)) => format!(
                "No backup is newer: the last one was taken at {}.",
                format_time(backup.taken_at_ms, now_ms)
            ),
            Some(Err(why)) => format!(
                "A backup may be newer, but the backups could not be read: {why}. {USE_BACKUP}"
            ),
            None => format!("No backups were scheduled at that time. {USE_BACKUP}"),
        };
        format!("{age} {backup}")
    }
}

const USE_BACKUP: &str =
    "If you have a newer backup, stop the node and repeat the command with --from.";

/// Describes the data of a member that has no record. The last write to its log bounds how new the data can be.
pub(crate) fn describe_unrecorded(layout: &Layout, now_ms: u64) -> String {
    let files = fs::read_dir(layout.etcd.join("member/wal"));
    let written = files.into_iter().flatten().flatten();
    let written = written.filter_map(|file| file.metadata().ok()?.modified().ok());
    let age = written.max().map_or_else(
        || "of unknown age".to_owned(),
        |time| format!("from {} or earlier", format_time(unix_ms(time), now_ms)),
    );
    format!("This machine's data is {age}. Later changes and events may be lost. {USE_BACKUP}")
}

fn format_time(at_ms: u64, now_ms: u64) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms));
    let age = Duration::from_secs(now_ms.saturating_sub(at_ms) / 1000);
    format!("{time} ({} ago)", format_duration(age))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_gives_the_age_and_compares_it_with_the_backup() {
        let last = LastQuorum {
            at_ms: 60_000,
            backups: None,
        };
        let taken_at = |taken_at_ms| {
            Some(Ok(NewestBackup {
                location: "/backups/7".to_owned(),
                taken_at_ms,
            }))
        };
        for (newest, expected) in [
            (taken_at(61_000), "recover --from /backups/7`"),
            (taken_at(59_000), "No backup is newer"),
            (
                Some(Err("timeout".to_owned())),
                "may be newer, but the backups could not be read: timeout",
            ),
            (None, "No backups were scheduled"),
        ] {
            let note = last.describe(newest.as_ref(), 3_660_000);
            assert!(note.contains("1970-01-01T00:01:00Z (1h ago)"), "{note}");
            assert!(note.contains(expected), "{note}");
        }
    }

    #[test]
    fn damaged_record_falls_back_to_the_time_of_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let wal = layout.etcd.join("member/wal");
        layout::create_directory(&wal).unwrap();
        fs::write(&layout.last_quorum, "").unwrap();
        assert_eq!(LastQuorum::load(&layout), None);
        assert!(describe_unrecorded(&layout, 0).contains("of unknown age"));
        let file = fs::File::create(wal.join("0-0.wal")).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
        let note = describe_unrecorded(&layout, 60_000);
        assert!(note.contains("(1m ago) or earlier"), "{note}");
    }
}
