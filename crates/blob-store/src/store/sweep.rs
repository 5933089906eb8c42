//! Copies the archives that this node lacks, and removes unused archives and trees. Every node sweeps by itself.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use futures_util::future::join3;
use protocol::package::LayerVersion;
use protocol::workflow::ARCHIVES_PREFIX;
use protocol::{Function, PublishedVersion, Record, Space};
use store::{Error as StoreError, Precondition, Revision, Transaction, Write};
use support::clock::retention_ms;
use support::failure_log::{FailureLog, FailureSummary};
use support::maintenance::{Task, TaskStatus};
use tokio::time::Instant;

use super::images::ImageSweep;
use super::trees::trees_of;
use super::{Packages, file_name};
use crate::record::decode;
use crate::unused::UnusedSince;
use crate::{ArchiveRecord, Error};

/// How often the log says that archives are kept after a restore.
const KEPT_LOG_INTERVAL: Duration = Duration::from_hours(1);

/// How many times per `packages.keep_unused` the records are reread.
pub(super) const READS_PER_KEEP: u32 = 6;

/// Caches the files that each space uses, with the time of the read.
#[derive(Default)]
pub(super) struct KnownUses(HashMap<Space, (InUse, Instant)>);

/// The names of the files and trees that records use.
#[derive(Default)]
struct InUse {
    archives: HashSet<String>,
    trees: HashSet<String>,
}

impl Packages {
    /// Sweeps until it is dropped. The kinds of content do not wait for each other, because copies can take long.
    pub async fn run_maintenance(self) {
        let archives = Box::pin(self.maintain_archives());
        let images = Box::pin(self.maintain_images());
        let job_blobs = self.job_blobs();
        join3(archives, images, Box::pin(job_blobs.run_maintenance())).await;
    }

    async fn maintain_archives(&self) {
        let mut unused = UnusedSince::default();
        let mut failing = FailureLog::default();
        let mut uses = KnownUses::default();
        let mut keeping = FailureLog::every(KEPT_LOG_INTERVAL);
        let status = TaskStatus::new(Task::ArchiveSweep);
        loop {
            tokio::time::sleep(self.settings().sweep_interval).await;
            self.log_keeping(&mut keeping);
            let result = self.sweep(&mut unused, &mut uses).await;
            status.observe(&result);
            if let Some((error, FailureSummary { times, seconds })) = failing.observe(result) {
                tracing::warn!(%error, times, seconds, "sweep of archives failed, retrying");
            }
        }
    }

    async fn maintain_images(&self) {
        let mut state = ImageSweep::default();
        let status = TaskStatus::new(Task::ImageSweep);
        let mut failing = FailureLog::default();
        loop {
            tokio::time::sleep(self.settings().sweep_interval).await;
            let result = self.sweep_images(&mut state).await;
            status.observe(&result);
            if let Some((error, FailureSummary { times, seconds })) = failing.observe(result) {
                tracing::warn!(%error, times, seconds, "sweep of images failed, retrying");
            }
        }
    }

    /// Removes nothing unless it has read all records. After that, one archive's failure does not hold up the others.
    pub(super) async fn sweep(
        &self,
        unused_since: &mut UnusedSince,
        uses: &mut KnownUses,
    ) -> Result<(), Error> {
        // Read archives before their uses. Any use that this pass misses has then bumped the revision.
        let mut records: Vec<(ArchiveRecord, Revision)> = Vec::new();
        for entry in self.0.args.store.list(ArchiveRecord::PREFIX).await?.entries {
            records.push((decode(&entry)?, entry.revision));
        }
        let in_use = self.update_uses(&records, uses).await?;
        let present = self.blocking(|shared| Ok(shared.archives.names()?)).await?;
        let mut kept = HashSet::new();
        let mut missing = Vec::new();
        let mut unused = HashMap::new();
        for (record, revision) in records {
            let name = file_name(&record.space, &record.archive);
            if !record.in_bucket {
                kept.insert(name.clone());
            }
            if !in_use.archives.contains(&name) {
                unused.insert(format!("{name}@{}", revision.0), (record, revision));
            } else if !record.in_bucket && !present.contains(&name) {
                missing.push(record);
            }
        }
        // Verify after reading, in case the reads came from a restored store that this node has not noticed yet.
        let store = &*self.0.args.store;
        store.history().verify(store).await?;
        if self.keeps_all_for().is_some() {
            kept = present;
            unused.clear();
        }
        let keep = self.settings().keep_unused;
        let removal = self.blocking(move |shared| {
            let trees = shared.trees.remove_unused(&in_use.trees, keep);
            let archives = shared.archives.remove_unused(&kept, keep);
            Ok(trees.and(archives)?)
        });
        let mut outcome = removal.await;
        let expired = unused_since.update(unused.keys().cloned(), keep);
        for name in expired {
            let (record, revision) = unused[&name].clone();
            match self.remove(record, revision).await {
                // The archive is in use again, or another node removed it.
                Err(Error::Store(StoreError::Precondition { .. })) => {}
                removed => outcome = outcome.and(removed),
            }
        }
        for record in missing {
            outcome = outcome.and(self.open(&record.space, record.archive).await.map(drop));
        }
        outcome
    }

    /// How much longer archive removal is suspended after the store's history changed. Trees are still removed, since
    /// they can be unpacked again.
    pub(super) fn keeps_all_for(&self) -> Option<Duration> {
        let changed_at_ms = self.0.args.store.history().epoch().began_at_ms?;
        let passed = Duration::from_millis(retention_ms().saturating_sub(changed_at_ms));
        let left = self.settings().keep_after_restore.saturating_sub(passed);
        (!left.is_zero()).then_some(left)
    }

    fn log_keeping(&self, log: &mut FailureLog) {
        match self.keeps_all_for() {
            Some(left) if log.record(Instant::now()).is_some() => tracing::warn!(
                hours_left = left.as_secs().div_ceil(3600),
                "unused archives are kept, because the config store was restored, wiped or replaced; once the recovery is complete, packages.keep_after_restore = \"0s\" ends this"
            ),
            None if log.reset(Instant::now()).is_some() => {
                tracing::info!("unused archives are removed again");
            }
            _ => {}
        }
    }

    /// Finds the archives and trees in use. A space's recent result is reused if it covers all its archives, because it
    /// can then only delay a removal.
    async fn update_uses(
        &self,
        records: &[(ArchiveRecord, Revision)],
        known: &mut KnownUses,
    ) -> Result<InUse, Error> {
        let mut spaces: BTreeMap<Space, Vec<String>> = BTreeMap::new();
        for (record, _) in records {
            let names = spaces.entry(record.space.clone()).or_default();
            names.push(file_name(&record.space, &record.archive));
        }
        let age_max = self.settings().keep_unused / READS_PER_KEEP;
        let mut before = std::mem::take(&mut known.0);
        let mut all = InUse::default();
        for (space, names) in spaces {
            let recent = before.remove(&space).filter(|(in_use, read_at)| {
                read_at.elapsed() < age_max
                    && names.iter().all(|name| in_use.archives.contains(name))
            });
            let (in_use, read_at) = match recent {
                Some(recent) => recent,
                None => (self.read_uses(&space).await?, Instant::now()),
            };
            all.archives.extend(in_use.archives.iter().cloned());
            all.trees.extend(in_use.trees.iter().cloned());
            known.0.insert(space, (in_use, read_at));
        }
        Ok(all)
    }

    async fn read_uses(&self, space: &Space) -> Result<InUse, Error> {
        let mut in_use = InUse::default();
        // Read functions before versions. Publishing hands archives from a function to a version without bumping their
        // records.
        let mut functions = self.list::<Function>(space).await?;
        let versions = self.list::<PublishedVersion>(space).await?;
        functions.extend(versions.into_iter().map(|version| version.function));
        for layer in self.list::<LayerVersion>(space).await? {
            in_use.archives.insert(file_name(space, &layer.content));
        }
        let of_workflows = format!("{ARCHIVES_PREFIX}{space}/");
        for archive in self.read_pages(&of_workflows).await? {
            in_use.archives.insert(file_name(space, &archive));
        }
        for function in &functions {
            let copies = self.compiled_trees(function).into_iter();
            in_use.trees.extend(copies.map(|copy| copy.name));
        }
        for tree in functions
            .iter()
            .filter_map(Function::package)
            .flat_map(trees_of)
        {
            in_use.trees.insert(self.tree_name(space, &tree));
            in_use
                .archives
                .extend(tree.iter().map(|archive| file_name(space, archive)));
        }
        Ok(in_use)
    }

    async fn remove(&self, record: ArchiveRecord, mut revision: Revision) -> Result<(), Error> {
        let store = &self.0.args.store;
        let mut key = record.key();
        if record.in_bucket {
            let (bucket, object) = self.object(&record.space, &record.archive)?;
            // The tombstone blocks uploads of the same archive, whose new object would otherwise be deleted too.
            let tombstone = record.tombstone();
            let mut writes = vec![Write::Put(tombstone.key(), tombstone.encode())];
            writes.extend((!record.deleting).then(|| Write::Delete(key.clone())));
            let preconditions = vec![(key, Precondition::At(revision))];
            revision = store
                .commit(Transaction {
                    preconditions,
                    writes,
                })
                .await?;
            key = tombstone.key();
            self.0.args.objects.delete(bucket, &object).await?;
        }
        store.delete(&key, Some(Precondition::At(revision))).await?;
        tracing::info!(space = %record.space, sha256 = %record.archive.sha256, "unused archive removed");
        Ok(())
    }
}
