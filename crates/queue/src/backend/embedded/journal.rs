//! The journal, which consists of numbered segment files. Records are appended to the last segment, and the oldest is
//! released when it is no longer needed.
//!
//! Segments are released strictly in order. A synced record announces each release before the file is removed, which
//! distinguishes a released file from a missing one. The writer owns the [`Journal`], and readers share its
//! [`Segments`].

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::RwLock;

use super::disk::{Disk, DiskFile};
use super::record::Record;
use super::segment::{self, Damage, HEAD_BYTES, HeadError, Place, RECORD_HEAD_BYTES, Rest};

/// Why the queue cannot be opened. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process is using the queue.
    #[error("the queue in {} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The disk failed.
    #[error("the queue in {} cannot be opened", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The queue is in a format that this version cannot read.
    #[error(
        "the queue cannot be read: {} has format {format}, and this version reads {}; start the version that wrote it, and let it deliver the queued events",
        file.display(), segment::VERSION
    )]
    Format { file: PathBuf, format: u32 },
    /// Acknowledged data cannot be read.
    #[error(
        "the queue is damaged: {} at byte {offset}: {found}; accepted events may be lost, so nothing is deleted: restore {} from a copy, or move it \
         away to start with an empty queue",
        file.display(), file.parent().unwrap_or(file).display()
    )]
    Damaged {
        file: PathBuf,
        /// Where the damage begins.
        offset: u32,
        /// What is wrong there.
        found: &'static str,
    },
}

/// The open files, by segment number.
#[derive(Debug, Default)]
pub(super) struct Segments(RwLock<BTreeMap<u32, Arc<dyn DiskFile>>>);

/// Why a record cannot be read while the queue runs.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error("segment {} at byte {}: {source}", place.segment, place.offset)]
    Io { place: Place, source: io::Error },
    #[error("segment {} at byte {}: the record does not match its checksum", .0.segment, .0.offset)]
    Damaged(Place),
}

/// The write handle of the journal.
#[derive(Debug)]
pub(super) struct Journal {
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    /// The length of each segment.
    bytes: BTreeMap<u32, u32>,
    last: u32,
    file: Arc<dyn DiskFile>,
    /// The length of the last segment that is synced.
    synced: u32,
    segment_bytes: u32,
    /// The last segment must not be written any more.
    is_broken: bool,
}

impl Journal {
    /// Opens the journal in this directory, and passes every record to `replay`, whose errors are reported as damage. Also returns how
    /// many bytes were dropped at the end; they were never acknowledged.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        segment_bytes: u32,
        replay: impl FnMut(Place, Record<'_>) -> Result<(), &'static str>,
    ) -> Result<(Self, u64), OpenError> {
        let mut read = JournalReader::new(disk.as_ref()).read(replay)?;
        let failed = |source| OpenError::Io {
            path: disk.path().to_owned(),
            source,
        };
        if let Some((_, file, end)) = read.files.last() {
            // A killed process leaves a torn record, or records that are not synced.
            file.set_len(u64::from(*end)).map_err(failed)?;
            file.sync().map_err(failed)?;
        } else {
            let file = create(disk.as_ref(), 1, 0).map_err(failed)?;
            read.files.push((1, file, HEAD_BYTES));
        }
        let (last, file, synced) = read.files.last().expect("there is a segment").clone();
        let bytes = read.files.iter().map(|(number, _, end)| (*number, *end));
        let bytes = bytes.collect();
        let files = read.files.into_iter();
        let files = files.map(|(number, file, _)| (number, file)).collect();
        let journal = Self {
            segments: Arc::new(Segments(RwLock::new(files))),
            bytes,
            last,
            file,
            synced,
            segment_bytes,
            is_broken: false,
            disk: Arc::clone(&disk),
        };
        Ok((journal, read.dropped))
    }

    pub(super) fn segments(&self) -> Arc<Segments> {
        Arc::clone(&self.segments)
    }

    /// The size at which a new segment is started.
    pub(super) fn segment_bytes(&self) -> u32 {
        self.segment_bytes
    }

    /// The bytes of all segments.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.values().map(|bytes| u64::from(*bytes)).sum()
    }

    /// The oldest segment, unless it is the one that is written.
    pub(super) fn oldest(&self) -> Option<u32> {
        let oldest = self.bytes.first_key_value().map(|(number, _)| *number);
        oldest.filter(|oldest| *oldest != self.last)
    }

    /// Whether [`Journal::roll`] must come before the next record.
    pub(super) fn wants_roll(&self) -> bool {
        self.is_broken || self.written() >= self.segment_bytes
    }

    /// Whether the last segment cannot be synced any more.
    pub(super) fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Starts a new segment. The last one must already be synced, or truncated to its synced length.
    pub(super) fn roll(&mut self) -> io::Result<()> {
        let number = self.last + 1;
        let file = create(self.disk.as_ref(), number, self.synced)?;
        self.segments.0.write().insert(number, Arc::clone(&file));
        self.bytes.insert(number, HEAD_BYTES);
        (self.last, self.file, self.synced) = (number, file, HEAD_BYTES);
        self.is_broken = false;
        Ok(())
    }

    /// Appends these records with one write. They are durable after [`Journal::sync`].
    pub(super) fn append<'a>(
        &mut self,
        bodies: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> io::Result<Vec<Place>> {
        let start = self.written();
        let bytes = bodies
            .clone()
            .map(|body| body.len() + RECORD_HEAD_BYTES as usize);
        let mut buffer = Vec::with_capacity(bytes.sum());
        let mut places = Vec::new();
        let mut offset = start;
        for body in bodies {
            let before = buffer.len();
            segment::append(&mut buffer, body, self.last, offset, self.synced);
            let bytes = u32::try_from(buffer.len() - before).map_err(io::Error::other)?;
            places.push(Place {
                segment: self.last,
                offset,
                bytes,
            });
            offset += bytes;
        }
        self.file.write_at(&buffer, u64::from(start))?;
        self.bytes.insert(self.last, offset);
        Ok(places)
    }

    /// Makes all records durable. After an error it is unknown which ones are: see [`Journal::truncate_unsynced`].
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.written() > self.synced {
            // After a failed sync, another one may succeed without writing the data that was lost.
            self.is_broken = true;
            self.file.sync()?;
            self.is_broken = false;
            self.synced = self.written();
        }
        Ok(())
    }

    /// Removes all records that are not synced, so that refused deliveries do not reappear after a restart.
    ///
    /// # Errors
    /// They may reappear, unless the journal continues in a new segment before the restart.
    pub(super) fn truncate_unsynced(&mut self) -> io::Result<()> {
        self.bytes.insert(self.last, self.synced);
        let cut = self
            .file
            .set_len(u64::from(self.synced))
            .and_then(|()| self.file.sync());
        if cut.is_err() {
            self.is_broken = true;
        }
        cut
    }

    /// Removes the oldest segment. A synced record must have announced its release.
    pub(super) fn remove(&mut self, number: u32) -> io::Result<()> {
        match self.disk.remove(&segment::file_name(number)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // If the file is missing, an earlier call removed it and could not sync the directory.
            _ => self.disk.sync_directory()?,
        }
        self.segments.0.write().remove(&number);
        self.bytes.remove(&number);
        Ok(())
    }

    fn written(&self) -> u32 {
        self.bytes.get(&self.last).copied().unwrap_or(0)
    }
}

/// Reads all segments when the journal is opened.
struct JournalReader<'a> {
    disk: &'a dyn Disk,
    /// Number, file and end of each segment.
    files: Vec<(u32, Arc<dyn DiskFile>, u32)>,
    released: u32,
    dropped: u64,
}

impl<'a> JournalReader<'a> {
    fn new(disk: &'a dyn Disk) -> Self {
        Self {
            disk,
            files: Vec::new(),
            released: 0,
            dropped: 0,
        }
    }

    fn read(
        mut self,
        mut replay: impl FnMut(Place, Record<'_>) -> Result<(), &'static str>,
    ) -> Result<Self, OpenError> {
        let numbers = numbers(self.disk).map_err(|source| self.failed(source))?;
        if let Some(gap) = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
            return Err(self.missing(gap[0] + 1));
        }
        // Each header records the valid length of the previous segment.
        let heads = self.heads(&numbers)?;
        let count = heads.len();
        let mut sealed = heads.into_iter().skip(1);
        for number in numbers.iter().copied().take(count) {
            self.segment(number, sealed.next(), &mut replay)?;
        }
        match numbers.first() {
            Some(first) if *first > self.released + 1 => Err(self.missing(first - 1)),
            _ => Ok(self),
        }
    }

    /// Reads the heads of all segments. The last one may be incomplete, if a crash interrupted the creation of the segment: its bytes
    /// count as dropped.
    fn heads(&mut self, numbers: &[u32]) -> Result<Vec<u32>, OpenError> {
        let mut heads = Vec::with_capacity(numbers.len());
        for number in numbers.iter().copied() {
            let (head, bytes) = self.head(number).map_err(|source| self.failed(source))?;
            match segment::read_head(&head, number) {
                Ok(previous_bytes) => heads.push(previous_bytes),
                Err(HeadError::Unknown(format)) => {
                    let file = self.disk.path().join(segment::file_name(number));
                    return Err(OpenError::Format { file, format });
                }
                Err(HeadError::Damaged(damage)) => {
                    let is_last = numbers.last() == Some(&number);
                    let is_empty = bytes <= u64::from(HEAD_BYTES);
                    if !(is_last && is_empty && segment::is_torn(&head)) {
                        return Err(self.damaged(number, damage));
                    }
                    self.dropped += bytes;
                }
            }
        }
        Ok(heads)
    }

    fn head(&self, number: u32) -> io::Result<(Vec<u8>, u64)> {
        let file = self.disk.open(&segment::file_name(number))?;
        let bytes = file.len()?;
        let wanted = bytes.min(u64::from(HEAD_BYTES));
        let mut head = vec![0; usize::try_from(wanted).unwrap_or(0)];
        file.read_at(&mut head, 0)?;
        Ok((head, bytes))
    }

    fn segment(
        &mut self,
        number: u32,
        sealed: Option<u32>,
        replay: &mut impl FnMut(Place, Record<'_>) -> Result<(), &'static str>,
    ) -> Result<(), OpenError> {
        let (file, mut bytes) = self.load(number).map_err(|source| self.failed(source))?;
        if let Some(sealed) = sealed {
            if bytes.len() < sealed as usize {
                let offset = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                let found = "the segment is cut off";
                return Err(self.damaged(number, Damage { offset, found }));
            }
            // The remainder could not be synced, and was rejected.
            bytes.truncate(sealed as usize);
        }
        let scan = segment::scan(&bytes, number, sealed.is_some());
        for (place, range) in &scan.records {
            let offset = place.offset;
            let damaged = |found| self.damaged(number, Damage { offset, found });
            let record = Record::read(&bytes[range.clone()])
                .map_err(|_| damaged("a record cannot be decoded"))?;
            if let Record::Released(through) = record {
                self.released = self.released.max(through);
                continue;
            }
            replay(*place, record)
                .map_err(|found| self.damaged(number, Damage { offset, found }))?;
        }
        match scan.rest {
            Some(Rest::Damaged(damage)) => return Err(self.damaged(number, damage)),
            Some(Rest::Torn) => self.dropped += bytes.len() as u64 - u64::from(scan.end),
            None => {}
        }
        self.files.push((number, file, scan.end));
        Ok(())
    }

    fn load(&self, number: u32) -> io::Result<(Arc<dyn DiskFile>, Vec<u8>)> {
        let file = self.disk.open(&segment::file_name(number))?;
        let bytes = u32::try_from(file.len()?)
            .map_err(|_| io::Error::other("a segment is larger than 4 GiB"))?;
        let mut content = vec![0; bytes as usize];
        file.read_at(&mut content, 0)?;
        Ok((file, content))
    }

    fn failed(&self, source: io::Error) -> OpenError {
        OpenError::Io {
            path: self.disk.path().to_owned(),
            source,
        }
    }

    fn missing(&self, number: u32) -> OpenError {
        let found = "the file is missing";
        self.damaged(number, Damage { offset: 0, found })
    }

    fn damaged(&self, number: u32, Damage { offset, found }: Damage) -> OpenError {
        OpenError::Damaged {
            file: self.disk.path().join(segment::file_name(number)),
            offset,
            found,
        }
    }
}

impl Segments {
    /// Reads the body of the record at this place.
    pub(super) fn read(&self, place: Place) -> Result<Vec<u8>, Unreadable> {
        let file = self.0.read().get(&place.segment).cloned();
        let file = file.ok_or_else(|| Unreadable::Io {
            place,
            source: io::ErrorKind::NotFound.into(),
        })?;
        read(file.as_ref(), place)
    }

    /// The file of a segment, which stays readable when the segment is released.
    pub(super) fn file(&self, number: u32) -> Option<Arc<dyn DiskFile>> {
        let files = self.0.read();
        files.get(&number).cloned()
    }
}

/// Creates a segment and syncs it.
fn create(disk: &dyn Disk, number: u32, previous_bytes: u32) -> io::Result<Arc<dyn DiskFile>> {
    let file = disk.create(&segment::file_name(number))?;
    file.write_at(&segment::head(number, previous_bytes), 0)?;
    file.sync()?;
    disk.sync_directory()?;
    Ok(file)
}

/// Reads the body of a record.
pub(super) fn read(file: &dyn DiskFile, place: Place) -> Result<Vec<u8>, Unreadable> {
    let mut bytes = vec![0; place.bytes as usize];
    file.read_at(&mut bytes, u64::from(place.offset))
        .map_err(|source| Unreadable::Io { place, source })?;
    match segment::body(&bytes, place) {
        Some(body) => {
            let start = bytes.len() - body.len();
            bytes.drain(..start);
            Ok(bytes)
        }
        None => Err(Unreadable::Damaged(place)),
    }
}

fn numbers(disk: &dyn Disk) -> io::Result<Vec<u32>> {
    let names = disk.list()?;
    let mut numbers: Vec<u32> = names
        .iter()
        .filter_map(|name| segment::number(name))
        .collect();
    numbers.sort_unstable();
    Ok(numbers)
}
