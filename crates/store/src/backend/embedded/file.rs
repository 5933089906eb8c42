//! The store's file: how it is created, opened and written, and how it recovers from a disk failure.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use protocol::Effect;
use redb::{
    Builder, Database, DatabaseError, ReadableDatabase, ReadableTable, StorageError,
    TableDefinition,
};
use support::files::NewFile;

use super::disk::{Disk, Failures};
use crate::backend::records::{Commit, Records, Writer};
use crate::{Change, Entry, Error, Listing, Revision};

/// Maps each key to its last revision and its value.
const RECORDS: TableDefinition<&str, (u64, &[u8])> = TableDefinition::new("records");
/// Metadata, under the keys `format` and `revision`.
const ABOUT: TableDefinition<&str, u64> = TableDefinition::new("about");
/// The version of the format of these tables.
const FORMAT: u64 = 1;
/// The size of the page cache; the records are held in memory separately.
const CACHE_BYTES: usize = 4 << 20;

/// The file with the records.
#[derive(Debug)]
pub(super) struct File {
    path: PathBuf,
    failures: Arc<Failures>,
    /// `None` after a failed write, until the file is opened again.
    database: Option<Database>,
    /// The commits of the failed write: they may be in the file, but are not in memory.
    in_doubt: Vec<Commit>,
    /// A sync failed, so data that is read from the file may not be on the disk: the file is replaced by the records in memory.
    must_replace: bool,
    /// Whether a write failure was logged, and no write has succeeded since.
    is_refusing: bool,
}

/// Why commits were not written.
#[derive(Debug, Clone)]
pub(super) struct WriteError {
    why: String,
    effect: Effect,
}

impl File {
    /// Opens and reads the file. Creates it if it is missing. Blocks on the disk.
    ///
    /// # Errors
    /// As [`super::EmbeddedStore::open`].
    pub(super) fn open(path: &Path) -> Result<(Self, Records), Error> {
        if !path.exists() {
            create(path).map_err(|why| unavailable(path, why))?;
        }
        let failures = Arc::<Failures>::default();
        let (database, records) = open(path, &failures)?;
        let file = Self {
            path: path.to_owned(),
            failures,
            database: Some(database),
            in_doubt: Vec::new(),
            must_replace: false,
            is_refusing: false,
        };
        Ok((file, records))
    }

    /// Writes commits in order with one sync, then applies them in memory. Call [`File::reopen`] first.
    ///
    /// # Errors
    /// Fails if the disk does. Either all commits were written or none; the effect is `Interrupted` if the outcome is
    /// unknown.
    pub(super) fn write(
        &mut self,
        commits: Vec<Commit>,
        memory: &Writer,
    ) -> Result<(), WriteError> {
        let Some(last) = commits.last().map(|commit| commit.revision) else {
            return Ok(());
        };
        let Some(database) = &self.database else {
            return Err(self.refusal("it could not be reopened", Effect::Refused));
        };
        let Err(error) = write(database, &commits) else {
            for commit in commits {
                memory.apply(commit);
            }
            // The database may have recovered from a non-critical write failure.
            self.failures.take();
            if std::mem::take(&mut self.is_refusing) {
                tracing::info!(file = %self.path.display(), "the config store is writable again");
            }
            return Ok(());
        };
        let why = self.failure().unwrap_or_else(|| error.to_string());
        if !std::mem::replace(&mut self.is_refusing, true) {
            tracing::error!(
                file = %self.path.display(), error = why,
                "the config store cannot be written: changes are refused"
            );
        }
        // The database now rejects all writes. Reopening it shows whether this one succeeded.
        (self.database, self.in_doubt) = (None, commits);
        match self.reopen(memory) {
            Ok(()) if memory.revision() >= last => Ok(()),
            Ok(()) => Err(self.refusal(&why, Effect::Refused)),
            Err(_) => Err(self.refusal(&why, Effect::Interrupted)),
        }
    }

    /// Opens the file again after a failed write, and applies the commits of that write if they are in the file. No transaction
    /// may be prepared before, since the records in memory may be outdated.
    ///
    /// # Errors
    /// When the disk still fails.
    pub(super) fn reopen(&mut self, memory: &Writer) -> Result<(), WriteError> {
        if self.database.is_some() {
            return Ok(());
        }
        if self.must_replace {
            if let Err(error) = replace(&self.path, &memory.all()) {
                let why = describe(&error);
                return Err(self.refusal(&why, Effect::Refused));
            }
            (self.must_replace, self.in_doubt) = (false, Vec::new());
        }
        match open(&self.path, &self.failures) {
            Ok((database, stored)) => {
                self.database = Some(database);
                let in_doubt = std::mem::take(&mut self.in_doubt);
                // The commits were written atomically, so checking the last one is enough.
                let is_stored = |last: &Commit| stored.revision() >= last.revision;
                if in_doubt.last().is_some_and(is_stored) {
                    for commit in in_doubt {
                        memory.apply(commit);
                    }
                }
                Ok(())
            }
            Err(error) => Err(match (self.failure(), error) {
                (Some(why), _) => self.refusal(&why, Effect::Refused),
                (None, Error::Unavailable { why, effect }) => WriteError { why, effect },
                (None, error) => self.refusal(&error.to_string(), Effect::Refused),
            }),
        }
    }

    /// Returns the underlying disk error, which the database may have masked. Also records whether the file must be
    /// replaced.
    fn failure(&mut self) -> Option<String> {
        let failure = self.failures.take()?;
        self.must_replace |= failure.is_sync;
        Some(describe(&failure.error))
    }

    fn refusal(&self, why: &str, effect: Effect) -> WriteError {
        let why = format!("file {}: {why}", self.path.display());
        WriteError { why, effect }
    }

    #[cfg(test)]
    pub(super) fn faults(&self) -> &super::tests::Faults {
        &self.failures.faults
    }
}

impl From<WriteError> for Error {
    fn from(WriteError { why, effect }: WriteError) -> Self {
        Self::Unavailable { why, effect }
    }
}

/// Names the causes that an operator can fix.
fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::StorageFull => format!("its disk is full: {error}"),
        io::ErrorKind::QuotaExceeded => format!("its disk quota is used up: {error}"),
        _ => error.to_string(),
    }
}

/// Creates an empty store under a temporary name first, so that a killed process leaves no incomplete store behind.
fn create(path: &Path) -> Result<(), String> {
    let empty = Listing {
        entries: Vec::new(),
        revision: Revision(0),
    };
    std::fs::create_dir_all(support::files::parent(path)).map_err(|error| describe(&error))?;
    match write_new(path, &empty).and_then(NewFile::create) {
        // Another process has made the store meanwhile.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.map_err(|error| describe(&error)),
    }
}

/// Replaces the file with one that has these records.
pub(super) fn replace(path: &Path, records: &Listing) -> io::Result<()> {
    write_new(path, records)?.replace()
}

/// Writes records to a temporary file that can then be renamed to `path`.
fn write_new(path: &Path, records: &Listing) -> io::Result<NewFile> {
    let new = NewFile::begin(path)?;
    fill(new.temporary_path(), records).map_err(|error| match error {
        redb::Error::Io(error) => error,
        error => io::Error::other(error),
    })?;
    Ok(new)
}

fn fill(path: &Path, records: &Listing) -> Result<(), redb::Error> {
    let database = Builder::new().set_cache_size(CACHE_BYTES).create(path)?;
    let transaction = database.begin_write()?;
    {
        let mut table = transaction.open_table(RECORDS)?;
        for entry in &records.entries {
            table.insert(entry.key.as_str(), (entry.revision.0, &entry.value[..]))?;
        }
        let mut about = transaction.open_table(ABOUT)?;
        about.insert("format", FORMAT)?;
        about.insert("revision", records.revision.0)?;
    }
    transaction.commit()?;
    Ok(())
}

fn open(path: &Path, failures: &Arc<Failures>) -> Result<(Database, Records), Error> {
    // The database may panic on a damaged file. Report an error instead of crashing the process.
    let opened = catch_unwind(AssertUnwindSafe(|| open_and_read(path, failures)));
    opened.unwrap_or_else(|_| Err(damaged(path, "it is corrupt")))
}

fn open_and_read(path: &Path, failures: &Arc<Failures>) -> Result<(Database, Records), Error> {
    let database = Disk::open(path, failures)
        .and_then(|disk| {
            Builder::new()
                .set_cache_size(CACHE_BYTES)
                .set_check_integrity_on_open(true)
                .create_with_backend(disk)
        })
        .map_err(|error| match error {
            DatabaseError::DatabaseAlreadyOpen => unavailable(
                path,
                "another process has it open; each node needs a data directory of its own",
            ),
            DatabaseError::Storage(StorageError::Io(error))
                if error.kind() != io::ErrorKind::InvalidData =>
            {
                unavailable(path, describe(&error))
            }
            error => damaged(path, error),
        })?;
    let (format, records) = read(&database).map_err(|error| damaged(path, error))?;
    if format != FORMAT {
        return Err(damaged(
            path,
            format!("it has format {format}, this version reads {FORMAT}"),
        ));
    }
    Ok((database, records))
}

fn read(database: &Database) -> Result<(u64, Records), redb::Error> {
    let transaction = database.begin_read()?;
    let about = transaction.open_table(ABOUT)?;
    let number = |name| -> Result<u64, redb::Error> {
        Ok(about.get(name)?.map_or(0, |number| number.value()))
    };
    let mut entries = Vec::new();
    for row in transaction.open_table(RECORDS)?.iter()? {
        let (key, value) = row?;
        let (revision, bytes) = value.value();
        entries.push(Entry {
            key: key.value().to_owned(),
            value: Bytes::copy_from_slice(bytes),
            revision: Revision(revision),
        });
    }
    Ok((
        number("format")?,
        Records::new(entries, Revision(number("revision")?)),
    ))
}

fn write(database: &Database, commits: &[Commit]) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut records = transaction.open_table(RECORDS)?;
        for change in commits.iter().flat_map(|commit| &commit.changes) {
            match change {
                Change::Put(entry) => {
                    records.insert(entry.key.as_str(), (entry.revision.0, &entry.value[..]))?;
                }
                Change::Deleted(key) => {
                    records.remove(key.as_str())?;
                }
            }
        }
        if let Some(last) = commits.last() {
            transaction
                .open_table(ABOUT)?
                .insert("revision", last.revision.0)?;
        }
    }
    transaction.commit()?;
    Ok(())
}

fn unavailable(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Unavailable {
        why: format!("file {}: {why}", path.display()),
        effect: Effect::Refused,
    }
}

fn damaged(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Damaged {
        why: format!(
            "file {}: {why}; restore it from a backup, or remove it to start with an empty store",
            path.display()
        ),
    }
}
