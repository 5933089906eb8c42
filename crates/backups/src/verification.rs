//! Verifies the code files that backups share. Each file is due once a week, at a time that its digest determines, so
//! every backup reads a similar share.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io::ErrorKind;
use std::time::Duration;

use futures_util::TryStreamExt;
use protocol::image::Blob;
use protocol::package::Digest;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::copy::verified;
use crate::encryption::encrypted_size_min;
use crate::location::Location;
use crate::manifest::Manifest;

const WEEK_MS: u64 = 7 * 24 * 3_600_000;
/// After a long gap every file is due, which must not make the backup time out.
const DURATION_MAX: Duration = Duration::from_hours(1);

/// Checks the code files of one backup.
#[derive(Debug)]
pub(crate) struct CodeVerifier {
    previous: CodeChecks,
    next: CodeChecks,
    previous_at_ms: u64,
    taken_at_ms: u64,
    deadline: Instant,
}

/// What a backup's manifest tells the next backup about the code files, by their path.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CodeChecks {
    /// The digests of encrypted files as they are stored, because a node may be unable to decrypt them.
    digests: BTreeMap<String, Digest>,
    /// The damaged files that could not be copied again.
    damaged: BTreeSet<String>,
}

/// The state of a code file in the destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    /// The file passed its check, or is not due.
    Intact,
    /// The file is due, but reading it failed, or an interrupted backup wrote it and did not record its digest.
    Unverifiable,
    Damaged,
    Missing,
}

impl CodeVerifier {
    pub(crate) fn new(previous: Option<Manifest>, taken_at_ms: u64) -> Self {
        let previous = previous.map(|manifest| (manifest.code_checks, manifest.taken_at_ms));
        let (previous, previous_at_ms) =
            previous.unwrap_or_else(|| (CodeChecks::default(), taken_at_ms));
        Self {
            previous,
            next: CodeChecks::default(),
            previous_at_ms,
            taken_at_ms,
            deadline: Instant::now() + DURATION_MAX,
        }
    }

    /// Checks the size of the file that stores `content`, and its digest if it is due.
    pub(crate) async fn check(
        &mut self,
        file: &Location,
        path: &str,
        size: u64,
        content: Blob,
        is_encrypted: bool,
    ) -> Condition {
        let (has_size, digest) = if is_encrypted {
            let digest = self.previous.digests.get(path).copied();
            self.next
                .digests
                .extend(digest.map(|digest| (path.to_owned(), digest)));
            (size >= encrypted_size_min(content.size), digest)
        } else {
            (size == content.size, Some(content.sha256))
        };
        let condition = if !has_size || self.previous.damaged.contains(path) {
            Condition::Damaged
        } else if !self.is_due(content.sha256) {
            Condition::Intact
        } else if let Some(sha256) = digest {
            read(file, Blob { sha256, size }).await
        } else {
            Condition::Unverifiable
        };
        if condition == Condition::Damaged {
            self.next.damaged.insert(path.to_owned());
        }
        condition
    }

    /// Records that a file was written. `digest` is set if it is encrypted.
    pub(crate) fn record_copy(&mut self, path: String, digest: Option<Digest>) {
        self.next.damaged.remove(&path);
        self.next
            .digests
            .extend(digest.map(|digest| (path, digest)));
    }

    pub(crate) fn finish(self) -> CodeChecks {
        self.next
    }

    fn is_due(&self, digest: Digest) -> bool {
        let offset_ms = WEEK_MS / 256 * u64::from(digest.0[0]);
        let week = |at_ms: u64| at_ms.saturating_add(offset_ms) / WEEK_MS;
        week(self.previous_at_ms) != week(self.taken_at_ms) && Instant::now() < self.deadline
    }
}

async fn read(file: &Location, expected: Blob) -> Condition {
    let pieces = verified(file.read(expected.size), expected);
    match pieces.try_for_each(|_| ready(Ok(()))).await {
        Ok(()) => Condition::Intact,
        Err(error) if error.kind() == ErrorKind::InvalidData => Condition::Damaged,
        Err(_) => Condition::Unverifiable,
    }
}
