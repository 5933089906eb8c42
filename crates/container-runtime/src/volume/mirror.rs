//! A copy of a tree that is made while a container writes, and completed in a short pause.
//!
//! A file whose `ctime` is the same as in the previous pass is not read again. A write through a mapping changes that time only if
//! its page was clean, so each pass flushes the file system between listing and reading.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use parking_lot::Mutex;

use super::archive::{Content, pieces, write_listed};
use super::changes;
use super::listing::{Check, Listing, data_ranges};
use super::tree::Tree;

/// The attributes of all files in memory, and their content in a directory, named by inode.
#[derive(Debug)]
pub struct Mirror {
    dir: PathBuf,
    listing: Listing,
    files: HashMap<u64, CopiedFile>,
    /// What has changed in each copied file since the last [`Self::write_changes`]; `None` unless another node follows the copy.
    unsent: Option<Mutex<HashMap<u64, Vec<Range<u64>>>>>,
}

#[derive(Debug, Default)]
struct CopiedFile {
    /// The `ctime` of the original; `None` if that says nothing about the copy.
    ctime: Option<(i64, i64)>,
    /// The original's data ranges. Everything between them is a hole, even if the copy has stale data there.
    ranges: Vec<Range<u64>>,
}

/// A part of a listed file, for one thread.
struct Job {
    index: usize,
    range: Range<u64>,
    is_new: bool,
}

const JOB_BYTES: usize = 16 << 20;
/// Sized so that two buffers fit in the CPU cache.
const READ_BYTES: usize = 128 << 10;
/// The unit in which differences are written: a page of PostgreSQL.
const WRITE_BYTES: usize = 8 << 10;
const THREADS_MAX: usize = 8;

impl Mirror {
    /// Keeps content in an empty directory, which the caller removes.
    pub fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            listing: Listing::default(),
            files: HashMap::new(),
            unsent: None,
        }
    }

    /// Like [`Self::new`], for a copy that is sent to another node with [`Self::write_changes`] after each update.
    pub fn followed(dir: PathBuf) -> Self {
        Self {
            unsent: Some(Mutex::default()),
            ..Self::new(dir)
        }
    }

    /// Copies the changes since the last pass. The copy is exact only after a pass during which the tree did not
    /// change. Aborts if `check` fails.
    pub fn update(&mut self, tree: &Tree, is_changing: bool, check: Check<'_>) -> io::Result<()> {
        let trusted_before = tree.ctime_trusted_before()?;
        self.listing = Listing::read(tree, is_changing, check)?;
        if is_changing {
            tree.sync()?;
        }
        let mut earlier = std::mem::take(&mut self.files);
        let mut jobs = Vec::new();
        for (index, entry) in self.listing.0.iter().enumerate() {
            if !entry.kind().is_file() || self.files.contains_key(&entry.inode) {
                continue;
            }
            let copied = match earlier.remove(&entry.inode) {
                Some(copied) if copied.ctime == Some(entry.ctime) => copied,
                outdated => {
                    check()?;
                    match self.plan(tree, index, outdated.is_none(), &mut jobs) {
                        Err(_) if is_changing => CopiedFile::default(),
                        ranges => CopiedFile {
                            ctime: Some(entry.ctime).filter(|time| time.0 < trusted_before),
                            ranges: ranges?,
                        },
                    }
                }
            };
            self.files.insert(entry.inode, copied);
        }
        for index in self.run_all(tree, &jobs, is_changing, check)? {
            self.files
                .insert(self.listing.0[index].inode, CopiedFile::default());
        }
        // Removing these files only frees disk space, which is not worth a longer pause.
        for inode in earlier.keys().filter(|_| is_changing) {
            let _ = fs::remove_file(self.path_of(*inode));
            self.note_change(*inode, 0..0);
        }
        Ok(())
    }

    /// Writes the copy as an archive.
    pub fn write_archive(&self, out: &mut dyn Write) -> io::Result<()> {
        write_listed(&self.listing, out, |entry, _| {
            let ranges = self.files[&entry.inode].ranges.clone();
            Ok(Content::Data(
                ranges,
                File::open(self.path_of(entry.inode))?,
            ))
        })
    }

    /// Writes what the last update has changed in the content of files.
    pub fn write_changes(&self, out: &mut dyn Write) -> io::Result<()> {
        let unsent = self
            .unsent
            .as_ref()
            .map(|unsent| std::mem::take(&mut *unsent.lock()));
        let unsent = unsent.unwrap_or_default();
        // Sizes come first, so that deleted and truncated files free their disk space before others need it.
        for inode in unsent.keys() {
            let size = match self.path_of(*inode).metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                metadata => Some(metadata?.len()),
            };
            changes::write_size(out, *inode, size)?;
        }
        for (inode, ranges) in unsent.iter().filter(|(_, ranges)| !ranges.is_empty()) {
            changes::write_data(out, *inode, &File::open(self.path_of(*inode))?, ranges)?;
        }
        changes::write_sync(out)
    }

    /// Writes the names and attributes of all files, which complete the changes of the last update.
    pub fn write_names(&self, out: &mut dyn Write, staging: &str) -> io::Result<()> {
        for entry in self.listing.0.iter().filter(|entry| entry.kind().is_file()) {
            changes::write_holes(
                out,
                entry.inode,
                &self.files[&entry.inode].ranges,
                entry.size,
            )?;
        }
        changes::write_end(out)?;
        write_listed(&self.listing, out, |entry, _| {
            Ok(Content::Existing(
                Path::new(staging).join(entry.inode.to_string()),
            ))
        })
    }

    /// Remembers a changed range for [`Self::write_changes`]. An empty one stands for a change of the size.
    fn note_change(&self, inode: u64, range: Range<u64>) {
        let Some(unsent) = &self.unsent else {
            return;
        };
        let mut unsent = unsent.lock();
        let ranges = unsent.entry(inode).or_default();
        match ranges.last_mut() {
            _ if range.is_empty() => {}
            Some(last) if last.end == range.start => last.end = range.end,
            _ => ranges.push(range),
        }
    }

    /// Clones a file, or adds the jobs that copy it. Returns its ranges.
    fn plan(
        &self,
        tree: &Tree,
        index: usize,
        is_new: bool,
        jobs: &mut Vec<Job>,
    ) -> io::Result<Vec<Range<u64>>> {
        let (original, copy) = self.open(tree, index)?;
        let size = self.listing.0[index].size;
        self.note_change(self.listing.0[index].inode, 0..0);
        let ranges = data_ranges(&original, size)?;
        copy.set_len(size)?;
        // A clone does not tell what has changed.
        if self.unsent.is_some() || rustix::fs::ioctl_ficlone(&copy, &original).is_err() {
            let parts = ranges.iter().flat_map(|range| pieces(range, JOB_BYTES));
            jobs.extend(parts.map(|(start, length)| Job {
                index,
                range: start..start + length as u64,
                is_new,
            }));
        }
        Ok(ranges)
    }

    /// Returns the files that changed too much to be read. Uses all CPUs only while the container is paused.
    fn run_all(
        &self,
        tree: &Tree,
        jobs: &[Job],
        is_changing: bool,
        check: Check<'_>,
    ) -> io::Result<Vec<usize>> {
        let next = AtomicUsize::new(0);
        let work = || -> io::Result<Vec<usize>> {
            let mut buffer = vec![0; 2 * READ_BYTES];
            let mut failed = Vec::new();
            while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                check()?;
                match self.run(tree, job, is_changing, &mut buffer) {
                    Err(_) if is_changing => failed.push(job.index),
                    outcome => outcome?,
                }
            }
            Ok(failed)
        };
        if is_changing {
            return work();
        }
        let count = thread::available_parallelism()
            .map_or(1, usize::from)
            .min(THREADS_MAX);
        thread::scope(|scope| {
            let threads: Vec<_> = (0..count)
                .map(|_| thread::Builder::new().spawn_scoped(scope, work))
                .collect();
            for thread in threads {
                thread?
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            }
            Ok(Vec::new())
        })
    }

    fn run(&self, tree: &Tree, job: &Job, is_changing: bool, buffer: &mut [u8]) -> io::Result<()> {
        let (original, copy) = self.open(tree, job.index)?;
        let write = |bytes: &[u8], offset: u64| {
            self.note_change(
                self.listing.0[job.index].inode,
                offset..offset + bytes.len() as u64,
            );
            copy.write_all_at(bytes, offset)
        };
        for (offset, length) in pieces(&job.range, READ_BYTES) {
            let (new, old) = buffer[..2 * length].split_at_mut(length);
            original.read_exact_at(new, offset)?;
            if job.is_new {
                write(new, offset)?;
                continue;
            }
            copy.read_exact_at(old, offset)?;
            if new == old {
                continue;
            }
            for start in (0..length).step_by(WRITE_BYTES) {
                let end = length.min(start + WRITE_BYTES);
                if new[start..end] != old[start..end] {
                    write(&new[start..end], offset + start as u64)?;
                }
            }
        }
        // Otherwise the kernel writes gigabytes at once, and the container's `fsync` and the pause wait behind them.
        if is_changing && job.is_new && job.range.end - job.range.start == JOB_BYTES as u64 {
            copy.sync_data()?;
        }
        Ok(())
    }

    /// Opens a listed file and its copy.
    fn open(&self, tree: &Tree, index: usize) -> io::Result<(File, File)> {
        let path = self.listing.path(index);
        let inode = self.listing.0[index].inode;
        let original = tree.file(&path)?;
        if original.metadata()?.ino() != inode {
            return Err(io::Error::other(format!("{path:?} was replaced")));
        }
        let copy = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.path_of(inode))?;
        Ok((original, copy))
    }

    fn path_of(&self, inode: u64) -> PathBuf {
        self.dir.join(inode.to_string())
    }
}
