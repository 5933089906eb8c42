//! Garbage collection: evicts unused images when the store exceeds its limit or the disk is nearly full, and removes unreferenced files.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use super::index::Record;
use super::{State, Store, Writer};
use crate::Error;
use crate::blob::blocking;
use crate::digest::Digest;

/// How long the finished layers of a failed pull wait for another attempt.
const FINISHED_TTL: Duration = Duration::from_hours(1);

impl Store {
    /// Evicts images, least recently used first, until the store is within its limit. Leased and tagged images are
    /// retained. Also cleans up after failed pulls and imports, except for recent layers that a retry can reuse.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn collect(&self) -> Result<(), Error> {
        let store = self.clone();
        blocking(move || {
            let discarded = store.discard_unused();
            let garbage = std::mem::take(&mut store.0.writer.lock().garbage);
            let removals = garbage.iter().map(|path| {
                if path.is_dir() {
                    fs::remove_dir_all(path)
                } else {
                    fs::remove_file(path)
                }
            });
            let removed = removals.fold(Ok(()), io::Result::and);
            // Save the index last, because a full disk has no space for it earlier. After a crash, `open` drops images
            // whose layers are missing.
            let saved = store.save_stale_index(&mut store.0.writer.lock());
            Ok(discarded.and(removed).and(saved)?)
        })
        .await
    }

    /// Evicts at least `bytes` of images that nobody has leased for `unused_for`, as far as there are any, and then
    /// collects. Leased and tagged images are retained.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn shrink(&self, bytes: u64, unused_for: Duration) -> Result<(), Error> {
        let store = self.clone();
        let evict = move || {
            let mut writer = store.0.writer.lock();
            let mut state = store.0.state.lock();
            state
                .finished
                .retain(|(needed_at, _)| needed_at.elapsed() < unused_for);
            let bytes_max = state.index.bytes(|_| true).saturating_sub(bytes);
            let is_idle =
                |record: &Record| record.used_at.is_none_or(|at| at.elapsed() >= unused_for);
            let images = state.evict_images(bytes_max, is_idle);
            drop(state);
            for image in images {
                writer.is_index_stale = true;
                tracing::info!(image, "removed an unused image: the disk is nearly full");
            }
            Ok(())
        };
        blocking(evict).await?;
        self.collect().await
    }

    /// The size of the images that are leased, tagged, or were leased within `period`. A shared layer counts once.
    pub fn bytes_used_within(&self, period: Duration) -> u64 {
        let state = self.0.state.lock();
        state.index.bytes(|id| {
            let used_at = state.index.images.get(id).and_then(|record| record.used_at);
            let lease = state.leases.get(id);
            used_at.is_some_and(|at| at.elapsed() < period)
                || lease.is_some_and(|lease| lease.strong_count() > 0)
                || state.index.is_tagged(id)
        })
    }

    fn discard_unused(&self) -> io::Result<()> {
        let mut writer = self.0.writer.lock();
        let (images, layers) = {
            let mut state = self.0.state.lock();
            state.release_finished_layers(self.0.bytes_max);
            (
                state.evict_images(self.0.bytes_max, |_| true),
                state.take_unused_layers(),
            )
        };
        for image in images {
            writer.is_index_stale = true;
            tracing::info!(
                image,
                "removed an unused image: images exceeded their disk limit"
            );
        }
        layers
            .iter()
            .try_for_each(|diff_id| self.discard_layer(diff_id, &mut writer))
    }

    /// Moves a layer, if it exists, to the garbage in one step, so that no half-removed layer is ever used.
    pub(super) fn discard_layer(&self, diff_id: &Digest, writer: &mut Writer) -> io::Result<()> {
        self.0.state.lock().shifted.remove(diff_id);
        self.discard(&self.shifted_dir(diff_id), writer)?;
        self.discard(&self.layer_dir(diff_id), writer)
    }

    pub(super) fn discard(&self, dir: &Path, writer: &mut Writer) -> io::Result<()> {
        if dir.try_exists()? {
            let garbage = self
                .scratch_dir()
                .join(format!("{:x}", rand::random::<u128>()));
            support::files::rename(dir, &garbage)?;
            writer.garbage.push(garbage);
        }
        Ok(())
    }

    pub(super) fn save_stale_index(&self, writer: &mut Writer) -> io::Result<()> {
        if writer.is_index_stale {
            let index = self.0.state.lock().index.clone();
            index.save(&self.0.dir)?;
            writer.is_index_stale = false;
        }
        Ok(())
    }
}

impl State {
    /// Releases layers of unfinished pulls, retaining the newest up to `bytes_max`.
    fn release_finished_layers(&mut self, bytes_max: u64) {
        let mut bytes: u64 = self.finished.iter().map(|(_, layer)| layer.bytes).sum();
        self.finished.retain(|(needed_at, layer)| {
            let is_kept = bytes <= bytes_max && needed_at.elapsed() < FINISHED_TTL;
            bytes -= layer.bytes;
            is_kept
        });
    }

    pub(super) fn evict_images(
        &mut self,
        bytes_max: u64,
        is_idle: impl Fn(&Record) -> bool,
    ) -> Vec<String> {
        self.leases.retain(|_, lease| lease.strong_count() > 0);
        let mut evicted = Vec::new();
        while self.index.bytes(|_| true) > bytes_max {
            let is_kept = |id: &str| self.leases.contains_key(id) || self.index.is_tagged(id);
            let unused = self
                .index
                .images
                .iter()
                .filter(|(id, record)| !is_kept(id) && is_idle(record));
            let oldest = unused.min_by_key(|(_, record)| record.last_use);
            let Some(id) = oldest.map(|(id, _)| id.clone()) else {
                break;
            };
            self.index.remove(&id);
            self.present = None;
            evicted.push(id);
        }
        evicted
    }

    pub(super) fn take_unused_layers(&mut self) -> Vec<Digest> {
        let layers = self.index.images.values().flat_map(|record| &record.layers);
        let used: BTreeSet<_> = layers.map(|(diff_id, _)| diff_id).collect();
        let unused = self.layers.extract_if(.., |diff_id, slot| {
            !used.contains(diff_id) && Arc::strong_count(slot) == 1
        });
        let unused: Vec<Digest> = unused.map(|(diff_id, _)| diff_id).collect();
        let present = &self.layers;
        self.pulled_layers
            .retain(|(diff_id, _)| present.contains_key(diff_id));
        unused
    }
}
