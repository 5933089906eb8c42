//! The part of a buffer that is on disk. All operations block.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{FallocateFlags, fallocate};

use super::budget::{BufferFull, Reservation};

const READ_BYTES_MAX: u64 = 128 * 1024;
/// Disk space is given back in steps of this size while the file is read. Otherwise, a full buffer would stop reading from
/// its function until the client had taken all of it, and the server would time out.
const FREED_STEP_BYTES: u64 = 1 << 20;

/// An unnamed file that is written at its end and read from its start.
#[derive(Debug)]
pub(super) struct BufferFile {
    file: File,
    /// Covers the bytes from `freed_until` to `written_until`. Declared after the file, so that it is dropped after it.
    reservation: Reservation,
    freed_until: u64,
    read_until: u64,
    written_until: u64,
}

impl BufferFile {
    pub(super) fn create(dir: &Path, mut reservation: Reservation) -> Result<Self, BufferFull> {
        let file = tempfile::tempfile_in(dir).map_err(|error| reservation.disk_failed(&error))?;
        Ok(Self {
            file,
            reservation,
            freed_until: 0,
            read_until: 0,
            written_until: 0,
        })
    }

    /// The number of unread bytes.
    pub(super) fn len(&self) -> u64 {
        self.written_until - self.read_until
    }

    /// Appends all of the bytes or none.
    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), BufferFull> {
        let length = bytes.len() as u64;
        self.reservation.grow(length)?;
        if let Err(error) = self.file.write_all_at(bytes, self.written_until) {
            self.reservation.shrink(length);
            return Err(self.reservation.disk_failed(&error));
        }
        self.written_until += length;
        Ok(())
    }

    /// Reads the oldest bytes.
    pub(super) fn take(&mut self) -> io::Result<Bytes> {
        let length = self.len().min(READ_BYTES_MAX);
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, self.read_until)?;
        self.read_until += length;
        let unused = (self.read_until - self.freed_until) / FREED_STEP_BYTES * FREED_STEP_BYTES;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        // If the file system cannot free a part of a file, the space stays reserved until the file is closed.
        if unused > 0 && fallocate(&self.file, flags, self.freed_until, unused).is_ok() {
            self.freed_until += unused;
            self.reservation.shrink(unused);
        }
        Ok(bytes.into())
    }
}
