//! Checks that etcd's history contains what this node saw. A restored etcd can have the same ID and a higher revision,
//! but it lacks the random markers of the commits that it lost.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use etcd_client::{GetOptions, KeyValue, SortOrder, SortTarget, Txn, TxnOp};

use super::commit::first_record;
use super::{Cluster, MARKERS};
use crate::etcd::{Member, is_revision_gone};
use crate::history::{Checkpoint, CommitMarker, Comparison};
use crate::{Change, Error, Revision};

/// Number of commits in a checkpoint. After a compaction, one commit whose marker was not reused is enough to detect
/// their loss.
const COMMITS_LEN: i64 = 8;

impl Cluster {
    pub(super) async fn compare_history(
        &self,
        known: Option<Checkpoint>,
    ) -> Result<Comparison, Error> {
        let current = self.read_checkpoint().await?;
        let mut comparison = Comparison::new(known.as_ref(), current);
        if let Some(known) = &known
            && comparison.difference.is_none()
            && !self.contains(known, &comparison.current).await?
        {
            let revision = known.revision.0;
            comparison.difference = Some(format!("its commits up to revision {revision} differ"));
        }
        Ok(comparison)
    }

    /// Whether etcd made this change at this revision; true if it compacted the revision.
    pub(super) async fn has_change(
        &self,
        revision: Revision,
        change: &Change,
    ) -> Result<bool, Error> {
        let key = self.full_key(change.key());
        let read = async |revision| self.read_at(&key, GetOptions::new(), revision).await;
        let Some(mut records) = read(revision).await? else {
            return Ok(true);
        };
        let found = records.pop().and_then(|record| self.entry(record));
        Ok(match change {
            Change::Put(entry) => found.as_ref() == Some(entry),
            Change::Deleted(_) if found.is_some() => false,
            Change::Deleted(_) => {
                let before = read(Revision(revision.0.saturating_sub(1))).await?;
                before.is_none_or(|records| !records.is_empty())
            }
        })
    }

    async fn read_checkpoint(&self) -> Result<Checkpoint, Error> {
        let read = async |member: Arc<Member>| {
            let mut client = member.kv().await?;
            let prefix = self.full_key(MARKERS);
            client.get(prefix, Some(newest_markers())).await
        };
        let response = self.members.read(read).await?;
        let (store_id, revision) = (response.header())
            .map(|header| (header.cluster_id(), header.revision()))
            .unwrap_or_default();
        // Overwrite instead of taking the maximum, because another history may have lower revisions.
        self.newest.store(revision, Ordering::Relaxed);
        Ok(Checkpoint {
            store_id,
            revision: Revision(u64::try_from(revision).unwrap_or_default()),
            commits: self.commit_markers(response.kvs()),
        })
    }

    /// Reads the current records of these markers.
    async fn read_markers(&self, commits: &[CommitMarker]) -> Result<Vec<CommitMarker>, Error> {
        let get = |commit: &CommitMarker| TxnOp::get(self.full_key(&commit.key), None);
        let request = Txn::new().and_then(Vec::from_iter(commits.iter().map(get)));
        let read = async |member: Arc<Member>| member.kv().await?.txn(request.clone()).await;
        let answers = self.members.read(read).await?.op_responses();
        let markers: Vec<_> = answers.iter().filter_map(first_record).collect();
        Ok(self.commit_markers(&markers))
    }

    async fn contains(&self, known: &Checkpoint, current: &Checkpoint) -> Result<bool, Error> {
        // A commit's random number proves all history before it. In a quiet cluster, the known one is still among the newest.
        let mut commits = current.commits.iter();
        let last_known = commits.find(|commit| commit.written <= known_revision(known));
        if current.commits == known.commits
            || (last_known.is_some() && last_known == known.commits.first())
        {
            return Ok(true);
        }
        let markers = self.read_markers(&known.commits).await?;
        // Markers are reused, but never removed.
        let is_kept = |commit: &CommitMarker| {
            let mut same_key = markers.iter().filter(|marker| marker.key == commit.key);
            same_key.any(|marker| {
                marker == commit
                    || (marker.created == commit.created && marker.written > known_revision(known))
            })
        };
        if !known.commits.iter().all(is_kept) {
            return Ok(false);
        }
        let prefix = self.full_key(MARKERS);
        let then = self.read_at(&prefix, newest_markers(), known.revision);
        let then = then.await?;
        Ok(then.is_none_or(|records| self.commit_markers(&records) == known.commits))
    }

    /// Reads records as they were at a revision; `None` if etcd does not have it.
    async fn read_at(
        &self,
        key: &str,
        options: GetOptions,
        revision: Revision,
    ) -> Result<Option<Vec<KeyValue>>, Error> {
        let options = options.with_revision(i64::try_from(revision.0).unwrap_or(i64::MAX));
        let read = async |member: Arc<Member>| {
            let mut client = member.kv().await?;
            match client.get(key, Some(options.clone())).await {
                Ok(mut response) => Ok(Some(response.take_kvs())),
                Err(error) if is_revision_gone(&error) => Ok(None),
                Err(error) => Err(error),
            }
        };
        self.members.read(read).await
    }

    fn commit_markers(&self, records: &[KeyValue]) -> Vec<CommitMarker> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let marker = |record: &KeyValue| CommitMarker {
            key: text(record.key().get(self.root.len()..).unwrap_or_default()),
            number: text(record.value()),
            created: record.create_revision(),
            written: record.mod_revision(),
        };
        records.iter().map(marker).collect()
    }
}

fn newest_markers() -> GetOptions {
    GetOptions::new()
        .with_prefix()
        .with_sort(SortTarget::Mod, SortOrder::Descend)
        .with_limit(COMMITS_LEN)
}

fn known_revision(known: &Checkpoint) -> i64 {
    i64::try_from(known.revision.0).unwrap_or(i64::MAX)
}
