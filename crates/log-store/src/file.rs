//! The database tables, and retention by age and size.

use std::collections::{BTreeMap, HashMap};
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use redb::{
    Builder, Database, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction,
};

use crate::buffer::Batch;
use crate::record::Kind;

/// Identifies a time-ordered series by space, function and kind. The names are empty for node-wide records.
pub(crate) type Series = (String, String, u8);

type SeriesKey = (&'static str, &'static str, u8);
/// The series, the time of the newest record, and the number of the batch.
type BatchKey = (&'static str, &'static str, u8, u64, u64);
/// The release or 0, the number of dropped records, and the records.
type BatchValue = (u64, u64, &'static [u8]);

pub(crate) const BATCHES: TableDefinition<BatchKey, BatchValue> = TableDefinition::new("batches");
/// The disk space used by each series.
pub(crate) const SIZES: TableDefinition<SeriesKey, u64> = TableDefinition::new("sizes");

/// Sized so that a batch and its key fill a 16 KiB page.
pub(crate) const BATCH_BYTES_MAX: usize = 15 * 1024;
/// The longest time between two records of a batch, so that a search knows which keys can have older records.
pub(crate) const BATCH_SPAN_MS_MAX: u64 = 60_000;

const CACHE_BYTES: usize = 4 << 20;
const PAGE_BYTES: usize = 4096;
/// The overhead per row, excluding names and records.
const ROW_BYTES: usize = 64;
/// The maximum bytes to remove from one series before picking the largest series again.
const STEP_BYTES: u64 = 1 << 20;

/// A copy of the table of sizes.
pub(crate) type Sizes = BTreeMap<Series, u64>;

/// What one commit does, in this order.
#[derive(Debug, Default)]
pub(crate) struct Change<'a> {
    pub(crate) removed: Vec<Series>,
    /// New batches, each with its release and batch number. A batch replaces one with the same time and number.
    pub(crate) added: Vec<(Series, Option<u64>, u64, &'a Batch)>,
    /// Batches up to this time are removed.
    pub(crate) expired_ms: Option<u64>,
    /// The time from which the age of short-lived counts is measured.
    pub(crate) retention_ms: u64,
    pub(crate) bytes_max: u64,
}

struct Tables<'a> {
    batches: Table<'a, BatchKey, BatchValue>,
    sizes: Table<'a, SeriesKey, u64>,
    is_changed: bool,
}

/// Opens and checks the file, or creates it.
pub(crate) fn open(path: &Path) -> Result<(Database, Sizes), redb::Error> {
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).open(path)?;
    let database = Builder::new()
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(true)
        .create(path)?;
    let transaction = begin_write(&database)?;
    transaction.open_table(BATCHES)?;
    transaction.open_table(SIZES)?;
    transaction.commit()?;
    let sizes = read_sizes(&database)?;
    Ok((database, sizes))
}

pub(crate) fn read_sizes(database: &Database) -> Result<Sizes, redb::Error> {
    let transaction = database.begin_read()?;
    let table = transaction.open_table(SIZES)?;
    let mut sizes = Sizes::new();
    for row in table.iter()? {
        let (key, bytes) = row?;
        let (space, function, kind) = key.value();
        sizes.insert((space.to_owned(), function.to_owned(), kind), bytes.value());
    }
    Ok(sizes)
}

/// Applies a change. After an error, `sizes` may no longer match the file.
pub(crate) fn commit(
    database: &Database,
    sizes: &mut Sizes,
    change: &Change<'_>,
) -> Result<(), redb::Error> {
    let transaction = begin_write(database)?;
    let is_changed = {
        let mut tables = Tables {
            batches: transaction.open_table(BATCHES)?,
            sizes: transaction.open_table(SIZES)?,
            is_changed: false,
        };
        tables.apply(sizes, change)?;
        tables.is_changed
    };
    if is_changed {
        transaction.commit()?;
    } else {
        transaction.abort()?;
    }
    Ok(())
}

fn begin_write(database: &Database) -> Result<WriteTransaction, redb::Error> {
    let mut transaction = database.begin_write()?;
    // Otherwise a file that was not closed opens only if all its pages are intact.
    transaction.set_quick_repair(true);
    Ok(transaction)
}

impl Tables<'_> {
    fn apply(&mut self, sizes: &mut Sizes, change: &Change<'_>) -> Result<(), redb::Error> {
        for series in &change.removed {
            self.remove_oldest(sizes, series, u64::MAX, u64::MAX)?;
        }
        for (series, release, number, batch) in &change.added {
            let space = series.0.as_str();
            let function = series.1.as_str();
            let kind = series.2;
            let key = (space, function, kind, batch.last_ms, *number);
            let value = (release.unwrap_or(0), batch.dropped, &batch.records[..]);
            let replaced = self.batches.insert(key, value)?;
            let freed = replaced.map_or(0, |old| cost(series, old.value().2.len()));
            let bytes = sizes.get(series).copied().unwrap_or(0);
            let bytes = bytes.saturating_sub(freed);
            self.set_size(sizes, series, bytes + cost(series, batch.records.len()))?;
        }
        if let Some(expired_ms) = change.expired_ms {
            let all: Vec<Series> = sizes.keys().cloned().collect();
            for series in &all {
                let unneeded_ms = change
                    .retention_ms
                    .saturating_sub(Kind::age_ms_max(series.2));
                self.remove_oldest(sizes, series, expired_ms.max(unneeded_ms), u64::MAX)?;
            }
        }
        while let Some((series, excess)) = largest_over(sizes, change.bytes_max) {
            self.remove_oldest(sizes, &series, u64::MAX, excess.min(STEP_BYTES))?;
        }
        Ok(())
    }

    /// Removes a series' oldest batches up to `until_ms`, stopping once `bytes_wanted` are freed.
    fn remove_oldest(
        &mut self,
        sizes: &mut Sizes,
        series: &Series,
        until_ms: u64,
        bytes_wanted: u64,
    ) -> Result<(), redb::Error> {
        let space = series.0.as_str();
        let function = series.1.as_str();
        let kind = series.2;
        let key = |last_ms: u64, number: u64| (space, function, kind, last_ms, number);
        let mut removed = 0;
        while removed < bytes_wanted {
            let range = key(0, 0)..=key(until_ms, u64::MAX);
            let oldest = self.batches.range(range)?.next().transpose()?;
            let oldest = oldest.map(|(key, value)| {
                let (_, _, _, last_ms, number) = key.value();
                (last_ms, number, value.value().2.len())
            });
            let Some((last_ms, number, len)) = oldest else {
                if until_ms == u64::MAX {
                    return self.set_size(sizes, series, 0);
                }
                break;
            };
            self.batches.remove(key(last_ms, number))?;
            removed += cost(series, len);
        }
        if removed > 0 {
            let bytes = sizes.get(series).copied().unwrap_or(0);
            self.set_size(sizes, series, bytes.saturating_sub(removed))?;
        }
        Ok(())
    }

    fn set_size(
        &mut self,
        sizes: &mut Sizes,
        series: &Series,
        bytes: u64,
    ) -> Result<(), redb::Error> {
        let key = (series.0.as_str(), series.1.as_str(), series.2);
        self.is_changed = true;
        if bytes == 0 {
            self.sizes.remove(key)?;
            sizes.remove(series);
        } else {
            self.sizes.insert(key, bytes)?;
            sizes.insert(series.clone(), bytes);
        }
        Ok(())
    }
}

/// The largest series of the largest space, and the total excess in bytes. `None` if within the limit.
fn largest_over(sizes: &Sizes, bytes_max: u64) -> Option<(Series, u64)> {
    let excess = sizes.values().sum::<u64>().saturating_sub(bytes_max);
    if excess == 0 {
        return None;
    }
    let mut spaces = HashMap::<&str, u64>::new();
    for (series, bytes) in sizes {
        *spaces.entry(series.0.as_str()).or_default() += *bytes;
    }
    let (space, _) = spaces.into_iter().max_by_key(|(_, bytes)| *bytes)?;
    let of_space = sizes.iter().filter(|(series, _)| series.0 == space);
    let (series, _) = of_space.max_by_key(|(_, bytes)| **bytes)?;
    Some((series.clone(), excess))
}

/// Estimates a batch's disk usage. Page sizes are powers of two, and shared pages may be half empty.
fn cost(series: &Series, len: usize) -> u64 {
    let row = series.0.len() + series.1.len() + len + ROW_BYTES;
    let bytes = if row < PAGE_BYTES / 2 {
        row * 2
    } else {
        row.next_power_of_two().max(PAGE_BYTES)
    };
    bytes as u64
}
