//! Tracks the storage used by each space's workflows, and enforces the quota.
//!
//! Each node adds its changes to a per-space record every few seconds, so checkpoints do not contend on a key. A
//! recount after startup corrects changes that a killed node never wrote.

use std::collections::HashMap;

use parking_lot::Mutex;
use protocol::Space;
use store::{Entry, Error as StoreError, Precondition, Store};

use super::keys;
use crate::Error;

/// The high and low watermarks for reducing executions to summaries, in percent of `workflows.bytes_max`.
pub(super) const REDUCTION_PERCENT: (u64, u64) = (80, 75);

/// Running executions pause when usage exceeds this percentage of `workflows.bytes_max`.
const PROGRESS_PERCENT: u64 = 150;

#[derive(Debug, Default)]
pub(super) struct Usage {
    bytes_max: u64,
    known: Mutex<UsageTotals>,
    /// Held while changes move from `unsent` to the store, when they are in both.
    exchange: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct UsageTotals {
    /// What the store had at the last read, with this node's later changes.
    bytes: HashMap<Space, u64>,
    total: u64,
    /// This node's changes that the store does not have.
    unsent: HashMap<Space, i64>,
}

impl Usage {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            ..Self::default()
        }
    }

    /// Records that an execution had `before` bytes in the store, and now has `after`.
    pub(super) fn resize(&self, space: &Space, before: u64, after: u64) {
        let change = after.cast_signed() - before.cast_signed();
        if change != 0 {
            let mut known = self.known.lock();
            known.add(space, change);
            *known.unsent.entry(space.clone()).or_default() += change;
        }
    }

    pub(super) fn admit_start(&self, space: &Space) -> Result<(), Error> {
        self.admit(space, 100, "no workflow can start")
    }

    pub(super) fn admit_progress(&self, space: &Space) -> Result<(), Error> {
        self.admit(space, PROGRESS_PERCENT, "running workflows pause")
    }

    /// The spaces that have workflows.
    pub(super) fn spaces(&self) -> Vec<Space> {
        self.known.lock().bytes.keys().cloned().collect()
    }

    pub(super) fn bytes_of(&self, space: &Space) -> u64 {
        self.known.lock().bytes.get(space).copied().unwrap_or(0)
    }

    /// The bytes that a space has beyond this part of its share.
    pub(super) fn excess_of(&self, space: &Space, percent: u64) -> u64 {
        let known = self.known.lock();
        let own = known.bytes.get(space).copied().unwrap_or(0);
        self.excess(own, known.total, percent)
    }

    pub(super) fn spaces_above(&self, percent: u64) -> Vec<Space> {
        let known = self.known.lock();
        let above = known
            .bytes
            .iter()
            .filter(|(_, own)| self.excess(**own, known.total, percent) > 0);
        above.map(|(space, _)| space.clone()).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.known.lock().total == 0
    }

    /// The bytes by which a space exceeds its share. It may use two thirds of the capacity that other spaces leave, so
    /// some always remains for them.
    fn excess(&self, own: u64, total: u64, percent: u64) -> u64 {
        let left = (self.bytes_max / 100 * percent).saturating_sub(total.saturating_sub(own));
        own.saturating_sub(left / 3 * 2)
    }

    /// Sends this node's changes, and reads those of the others.
    pub(super) async fn exchange(&self, store: &dyn Store) -> Result<(), StoreError> {
        let _exchange = self.exchange.lock().await;
        let mut stored = read(store).await?;
        let unsent = self.known.lock().unsent.clone();
        for (space, change) in unsent {
            let (bytes, precondition) = stored
                .entry(space.clone())
                .or_insert((0, Precondition::Absent));
            let sum = bytes.saturating_add_signed(change);
            match write(store, &space, sum, Some(*precondition)).await {
                Ok(()) => *bytes = sum,
                // Another node came first; the next exchange repeats it.
                Err(StoreError::Precondition { .. }) => continue,
                Err(error) => return Err(error),
            }
            *self.known.lock().unsent.entry(space).or_default() -= change;
        }
        let mut known = self.known.lock();
        let mut unsent = std::mem::take(&mut known.unsent);
        known.bytes.clear();
        known.total = 0;
        unsent.retain(|_, change| *change != 0);
        stored
            .iter()
            .for_each(|(space, (bytes, _))| known.add(space, bytes.cast_signed()));
        unsent
            .iter()
            .for_each(|(space, change)| known.add(space, *change));
        known.unsent = unsent;
        Ok(())
    }

    /// Sets the gauge of the total.
    pub(super) fn export(&self) {
        metrics::gauge!("hearth_workflow_store_bytes").set(self.known.lock().total as f64);
    }

    fn admit(&self, space: &Space, percent: u64, consequence: &str) -> Result<(), Error> {
        let known = self.known.lock();
        let own = known.bytes.get(space).copied().unwrap_or(0);
        let max = self.bytes_max;
        if self.excess(own, known.total, percent) == 0 {
            return Ok(());
        }
        Err(Error::Full(format!(
            "{consequence} in space {space}: its workflows use {own} bytes, which exceeds its storage quota; a \
             space may use two thirds of the storage not used by other spaces, out of {max} bytes \
             (workflows.bytes_max); succeeded and stopped workflows release most of their storage a minute \
             after finishing, but names and failed workflows stay for their retention (durable.retentionDays)"
        )))
    }
}

impl UsageTotals {
    fn add(&mut self, space: &Space, change: i64) {
        let bytes = self.bytes.entry(space.clone()).or_default();
        let before = std::mem::replace(bytes, bytes.saturating_add_signed(change));
        self.total = self.total + *bytes - before;
    }
}

async fn read(store: &dyn Store) -> Result<HashMap<Space, (u64, Precondition)>, StoreError> {
    let parse = |entry: &Entry| {
        let space = entry.key.strip_prefix(keys::USAGE)?.parse().ok()?;
        let bytes = entry.decode().unwrap_or(0);
        Some((space, (bytes, Precondition::At(entry.revision))))
    };
    Ok(store
        .list(keys::USAGE)
        .await?
        .entries
        .iter()
        .filter_map(parse)
        .collect())
}

async fn write(
    store: &dyn Store,
    space: &Space,
    bytes: u64,
    precondition: Option<Precondition>,
) -> Result<(), StoreError> {
    let key = format!("{}{space}", keys::USAGE);
    match bytes {
        0 => store.delete(&key, precondition).await.map(drop),
        _ => store
            .put(&key, bytes.to_string().into(), precondition)
            .await
            .map(drop),
    }
}
