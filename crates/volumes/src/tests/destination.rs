//! A backup destination in a temporary directory, which puts the fake restic on the `PATH`.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use backups::{ChunkStream, Error, Source, Storage};
use blob_store::Code;
use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

/// A repository with this many snapshots is full.
pub(super) const SNAPSHOTS_MAX: u64 = 3;

#[derive(Debug)]
pub(super) struct FakeDestination {
    pub(super) root: PathBuf,
    /// Writes fail for paths that contain this text.
    pub(super) unwritable: Mutex<Option<&'static str>>,
    /// Whether listings hang.
    pub(super) is_down: AtomicBool,
}

#[boxed_async]
impl Storage for FakeDestination {
    async fn list(&self, path: &str) -> io::Result<Vec<(String, Option<u64>)>> {
        if self.is_down.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        let mut files = Vec::new();
        for entry in fs::read_dir(self.root.join(path)).into_iter().flatten() {
            let entry = entry?;
            let metadata = entry.metadata()?;
            files.push((
                entry.file_name().into_string().unwrap(),
                metadata.is_file().then_some(metadata.len()),
            ));
        }
        Ok(files)
    }

    async fn read(&self, path: &str, offset: u64, len: u64) -> io::Result<Bytes> {
        let bytes = fs::read(self.root.join(path))?.into_iter();
        Ok(bytes
            .skip(offset.try_into().unwrap())
            .take(len.try_into().unwrap())
            .collect())
    }

    async fn write(&self, path: &str, content: ChunkStream) -> io::Result<()> {
        if self
            .unwritable
            .lock()
            .is_some_and(|text| path.contains(text))
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let chunks: Vec<Bytes> = content.try_collect().await?;
        let file = self.root.join(path);
        fs::create_dir_all(file.parent().unwrap())?;
        fs::write(file, chunks.concat())
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.root.join(path))
    }

    async fn restic_variables(&self, path: &str) -> io::Result<Vec<(&'static str, String)>> {
        let programs = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/bin:/usr/bin:/bin");
        Ok(vec![
            ("PATH", programs.to_owned()),
            (
                "RESTIC_REPOSITORY",
                self.root.join(path).display().to_string(),
            ),
            ("SNAPSHOTS_MAX", SNAPSHOTS_MAX.to_string()),
        ])
    }
}

/// The content of a cluster that has no code, and was set up manually.
#[derive(Debug)]
pub(super) struct EmptyCluster;

#[boxed_async]
impl Source for EmptyCluster {
    async fn cluster_secret(&self) -> Result<Vec<u8>, Error> {
        Ok(Vec::new())
    }

    async fn store_id(&self) -> Result<u64, Error> {
        Ok(1)
    }

    async fn snapshot(&self) -> Result<ChunkStream, Error> {
        Ok(stream::empty().boxed())
    }

    async fn state(&self) -> Result<Option<Vec<u8>>, Error> {
        Ok(None)
    }

    async fn list_code(&self) -> Result<Vec<Code>, Error> {
        Ok(Vec::new())
    }

    async fn read_code(&self, _: &Code) -> io::Result<ChunkStream> {
        Err(io::ErrorKind::NotFound.into())
    }
}
