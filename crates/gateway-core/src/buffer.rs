//! Holds the part of a body that waits for a slow client or for its function: in memory, and then on disk. See docs/adr/0016.
//!
//! The files have no name, so no other user can open them, and the kernel deletes them even if the node is killed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use config::Settings;
use futures_util::{StreamExt, stream};
use limits::Share;
use protocol::invocation::RequestChunks;
use protocol::{Component, Effect, ErrorCode, Failure};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

mod budget;
mod file;
#[cfg(test)]
mod tests;

use budget::Budget;
pub use budget::{BufferFull, BufferOwner};
use file::BufferFile;

/// A buffer writes to disk once it has more than this in memory.
pub const MEMORY_BYTES_MAX: usize = 64 * 1024;
/// The same limit for a buffer that has reserved its memory. Beyond it, a file costs little beside the transfer.
const RESERVED_BYTES_MAX: usize = 1 << 20;
/// Bounds the threads that wait for the disk, which the node's other work needs too.
const DISK_OPERATIONS_MAX: usize = 8;

/// The disk space that the buffers of a node share.
#[derive(Debug, Clone)]
pub struct Buffers(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    budget: Arc<Budget>,
    disk_operations: Semaphore,
}

/// A queue of bytes, whose oldest are on disk. After a cancelled operation, it must be dropped.
#[derive(Debug)]
pub struct Buffer {
    shared: Arc<Shared>,
    owner: BufferOwner,
    /// `None` while no bytes are on disk.
    file: Option<BufferFile>,
    /// The newest bytes.
    memory: Vec<u8>,
    /// Accounts for bytes that stayed in memory instead of going to disk.
    reservation: Option<Share>,
}

impl Buffers {
    /// Keeps the files in the node's data directory.
    pub fn new(settings: &Settings) -> Self {
        let dir = settings.node.data_dir.clone();
        let reserve_bytes = settings.containers.disk_reserve.map(|size| size.as_u64());
        let budget = Budget::new(
            settings.limits.buffer_max.as_u64(),
            dir.clone(),
            reserve_bytes,
        );
        Self(Arc::new(Shared {
            dir,
            budget: Arc::new(budget),
            disk_operations: Semaphore::new(DISK_OPERATIONS_MAX),
        }))
    }

    /// The most that one buffer can hold on disk.
    pub fn request_bytes_max(&self) -> u64 {
        self.0.budget.request_bytes_max()
    }

    /// Creates an empty buffer, which uses no resources yet.
    pub fn open(&self, owner: BufferOwner) -> Buffer {
        Buffer {
            shared: Arc::clone(&self.0),
            owner,
            file: None,
            memory: Vec::new(),
            reservation: None,
        }
    }
}

impl Buffer {
    /// The number of bytes in the queue.
    pub fn len(&self) -> u64 {
        self.file.as_ref().map_or(0, BufferFile::len) + self.memory.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends bytes in memory. To keep that bounded, call [`Self::spill`] next, and append no more until it has succeeded.
    pub fn append(&mut self, bytes: &[u8]) {
        self.memory.extend_from_slice(bytes);
    }

    /// Moves the bytes in memory to disk, if they are too many.
    ///
    /// # Errors
    /// Fails if the disk takes no more. The bytes then stay in memory.
    pub async fn spill(&mut self) -> Result<(), BufferFull> {
        if self.memory.len() <= MEMORY_BYTES_MAX {
            return Ok(());
        }
        let memory = std::mem::take(&mut self.memory);
        let shared = Arc::clone(&self.shared);
        let owner = self.owner.clone();
        let appending = self.on_disk(move |file| {
            let appended = match file {
                Some(file) => file.append(&memory),
                None => BufferFile::create(&shared.dir, shared.budget.reserve(owner))
                    .and_then(|created| file.insert(created).append(&memory)),
            };
            appended.map_err(|full| (full, memory))
        });
        appending.await.map_err(|(full, memory)| {
            self.memory = memory;
            full
        })
    }

    /// Like [`Self::spill`], but keeps up to 1 MiB in memory for as long as `reserve` grants that many bytes.
    ///
    /// # Errors
    /// See [`Self::spill`].
    pub async fn reserve_or_spill(
        &mut self,
        reserve: impl FnOnce(u64) -> Option<Share>,
    ) -> Result<(), BufferFull> {
        let may_reserve = self.file.is_none()
            && (MEMORY_BYTES_MAX + 1..=RESERVED_BYTES_MAX).contains(&self.memory.len());
        let reservation = may_reserve.then_some(self.len()).and_then(reserve);
        if reservation.is_none() {
            self.spill().await?;
        }
        self.reservation = reservation;
        Ok(())
    }

    /// Takes the oldest bytes; `None` if the queue is empty.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub async fn pop(&mut self) -> io::Result<Option<Bytes>> {
        if self.file.is_some() {
            return self
                .on_disk(|file| file.as_mut().map(BufferFile::take).transpose())
                .await;
        }
        let memory = std::mem::take(&mut self.memory);
        Ok((!memory.is_empty()).then(|| memory.into()))
    }

    /// Streams the bytes in the queue.
    pub fn into_stream(self) -> RequestChunks {
        let pieces = stream::try_unfold(self, |mut buffer| async move {
            match buffer.pop().await {
                Ok(piece) => Ok(piece.map(|piece| (piece, buffer))),
                Err(error) => Err(unreadable(&error)),
            }
        });
        pieces.boxed()
    }

    /// Lends the file to a thread that may block, and closes it there if it is empty afterwards.
    async fn on_disk<T: Send + 'static>(
        &mut self,
        operation: impl FnOnce(&mut Option<BufferFile>) -> T + Send + 'static,
    ) -> T {
        let _permit = self.shared.disk_operations.acquire().await;
        let mut file = self.file.take();
        let running = tokio::task::spawn_blocking(move || {
            let outcome = operation(&mut file);
            (file.filter(|file| file.len() > 0), outcome)
        });
        match running.await {
            Ok((file, outcome)) => {
                self.file = file;
                outcome
            }
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and is about to drop this task.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        // Closing a large file waits until the file system has freed it.
        if let Some(file) = self.file.take()
            && let Ok(runtime) = Handle::try_current()
        {
            let shared = Arc::clone(&self.shared);
            runtime.spawn(async move {
                let _permit = shared.disk_operations.acquire().await;
                // This fails only if the runtime is shutting down, which closes the file too.
                let _ = tokio::task::spawn_blocking(move || drop(file)).await;
            });
        }
    }
}

/// The failure of a body whose buffer cannot be read.
pub fn unreadable(error: &io::Error) -> Failure {
    let message = format!("the buffered body cannot be read from disk: {error}");
    Failure::new(
        ErrorCode::Internal,
        Component::Gateway,
        Effect::Interrupted,
        message,
    )
}
