//! Copies what can still be read of a damaged file into a new one.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use redb::{Builder, Database, ReadableDatabase, ReadableTable};

use crate::buffer::Batch;
use crate::file::{self, BATCHES, Change, SIZES, Series, Sizes};

const CACHE_BYTES: usize = 4 << 20;
/// The batches of one commit.
const CHUNK_LEN: usize = 256;

/// The time of a batch's newest record, and its number.
type Position = (u64, u64);

/// A batch with its release and its number.
type Row = (Option<u64>, u64, Batch);

/// Copies each series' batches from before its first damaged page and after its last. Returns the number copied.
pub(crate) fn copy(damaged: &Path, database: &Database, sizes: &mut Sizes) -> usize {
    // Damaged pages can form a cycle, so copy no more than the file's size.
    let mut bytes_left = std::fs::metadata(damaged).map_or(0, |file| file.len());
    let mut copied = 0;
    attempt(|| {
        // Skip the integrity check, which has already failed.
        let source = Builder::new().set_cache_size(CACHE_BYTES).open(damaged)?;
        for series in list_series(&source) {
            let mut unread = (0, 0)..=(u64::MAX, u64::MAX);
            for is_reverse in [false, true] {
                loop {
                    let mut rows = Vec::new();
                    attempt(|| read(&source, &series, (&mut unread, is_reverse), &mut rows));
                    let bytes = rows
                        .iter()
                        .map(|(.., batch)| batch.records.len() as u64 + 1);
                    let Some(left) = bytes_left.checked_sub(bytes.sum()) else {
                        return Ok(());
                    };
                    write(database, sizes, &series, &rows)?;
                    (bytes_left, copied) = (left, copied + rows.len());
                    if rows.len() < CHUNK_LEN {
                        break;
                    }
                }
            }
        }
        Ok(())
    });
    copied
}

fn list_series(source: &Database) -> Vec<Series> {
    let mut all = Vec::new();
    attempt(|| {
        for row in source.begin_read()?.open_table(SIZES)?.iter()? {
            let (key, _) = row?;
            let (space, function, kind) = key.value();
            let series = (space.to_owned(), function.to_owned(), kind);
            if all.last().is_some_and(|last| *last >= series) {
                break;
            }
            all.push(series);
        }
        Ok(())
    });
    all
}

/// Reads a chunk from one end of the unread range, and shrinks the range.
fn read(
    source: &Database,
    (space, function, kind): &Series,
    (unread, is_reverse): (&mut RangeInclusive<Position>, bool),
    rows: &mut Vec<Row>,
) -> Result<(), redb::Error> {
    if unread.is_empty() {
        return Ok(());
    }
    let key =
        |&(last_ms, number): &Position| (space.as_str(), function.as_str(), *kind, last_ms, number);
    let table = source.begin_read()?.open_table(BATCHES)?;
    let mut range = table.range(key(unread.start())..=key(unread.end()))?;
    while rows.len() < CHUNK_LEN {
        let next = if is_reverse {
            range.next_back()
        } else {
            range.next()
        };
        let Some((found, value)) = next.transpose()? else {
            break;
        };
        let (.., last_ms, number) = found.value();
        // A damaged key must not leak another space's records.
        if found.value() != key(&(last_ms, number)) || !unread.contains(&(last_ms, number)) {
            break;
        }
        let (release, dropped, records) = value.value();
        let batch = Batch {
            last_ms,
            records: records.to_vec(),
            len: 0,
            dropped,
        };
        rows.push((Some(release), number, batch));
        *unread = if is_reverse {
            *unread.start()..=(last_ms, number.saturating_sub(1))
        } else {
            (last_ms, number.saturating_add(1))..=*unread.end()
        };
    }
    Ok(())
}

fn write(
    database: &Database,
    sizes: &mut Sizes,
    series: &Series,
    rows: &[Row],
) -> Result<(), redb::Error> {
    let added = rows
        .iter()
        .map(|(release, number, batch)| (series.clone(), *release, *number, batch));
    let change = Change {
        added: added.collect(),
        bytes_max: u64::MAX,
        ..Change::default()
    };
    file::commit(database, sizes, &change)
}

/// Runs an operation up to its first error. The database also panics on damaged pages.
fn attempt(operation: impl FnOnce() -> Result<(), redb::Error>) {
    if let Ok(Err(error)) = catch_unwind(AssertUnwindSafe(operation)) {
        tracing::debug!(%error, "part of the damaged file of logs not copied");
    }
}
