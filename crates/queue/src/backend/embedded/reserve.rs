//! Sets disk space aside so that the queue can drain when the disk is full.
//!
//! Finishing a delivery needs a little space before it frees any. The queue therefore keeps a reserve file, removes it
//! when the disk is full, and rejects new deliveries until it can recreate the file.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::disk::Disk;

const FILE: &str = "reserve";
/// Enough for tens of thousands of outcomes and a new segment.
const BYTES: usize = 1 << 20;

/// The delay before recreating the file, which is expensive because it writes every byte.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Reserve {
    disk: Arc<dyn Disk>,
    is_there: bool,
    /// When the file was last removed or could not be created.
    missed: Option<Instant>,
}

impl Reserve {
    /// Creates the file if there is enough disk space.
    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        let mut reserve = Self {
            disk,
            is_there: false,
            missed: None,
        };
        // Without the file, new deliveries are refused, and the error says why.
        let _ = reserve.restore(false);
        reserve
    }

    /// Creates the file if it is missing, unless the space is `needed` for something else.
    pub(super) fn restore(&mut self, needed: bool) -> io::Result<()> {
        if self.is_there {
            return Ok(());
        }
        let is_recent = |missed: Instant| missed.elapsed() < PAUSE;
        if needed || self.missed.is_some_and(is_recent) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let created = self.create();
        if created.is_err() {
            // Removes a partial file.
            let _ = self.disk.remove(FILE);
            self.missed = Some(Instant::now());
        }
        self.is_there = created.is_ok();
        created
    }

    pub(super) fn is_there(&self) -> bool {
        self.is_there
    }

    /// Removes the file if the disk is full.
    pub(super) fn release_if_full(&mut self, error: &io::Error) {
        let is_full = matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        );
        if is_full && self.is_there {
            self.is_there = self.disk.remove(FILE).is_err();
            self.missed = Some(Instant::now());
        }
    }

    fn create(&self) -> io::Result<()> {
        let file = match self.disk.open(FILE) {
            Ok(file) => file,
            Err(_) => self.disk.create(FILE)?,
        };
        if file.len()? != BYTES as u64 {
            // Zeros are written because a sparse file takes no space.
            file.set_len(0)?;
            file.write_at(&vec![0; BYTES], 0)?;
            file.sync()?;
        }
        Ok(())
    }
}
