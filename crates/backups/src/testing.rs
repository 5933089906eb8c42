//! A fake backup source for tests.

use std::io;
use std::sync::Arc;

use blob_store::Code;
use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use protocol::Space;

use crate::copy::describe;
use crate::directory::FileSystem;
use crate::location::stream_of;
use crate::{ChunkStream, Error, Source, Storage};

pub(crate) const RECOVERY_KEY: &str = "the recovery key";

#[derive(Debug, Default)]
pub(crate) struct FakeSource(pub(crate) Mutex<Content>);

#[derive(Debug, Default)]
pub(crate) struct Content {
    pub(crate) etcd_id: u64,
    pub(crate) snapshot: &'static str,
    /// The contents of blobs. `lost` is on no node, `rotten` is read with other bytes, and `endless` never arrives.
    pub(crate) code: Vec<&'static str>,
    /// Whether every blob is like `lost`.
    pub(crate) is_code_lost: bool,
    pub(crate) is_manual_cluster: bool,
    /// The blobs that were read.
    pub(crate) reads: Vec<&'static str>,
}

impl FakeSource {
    pub(crate) fn set(&self, snapshot: &'static str, code: &[&'static str]) {
        let mut content = self.0.lock();
        (content.snapshot, content.code) = (snapshot, code.to_vec());
    }
}

#[boxed_async]
impl Source for FakeSource {
    async fn store_id(&self) -> Result<u64, Error> {
        Ok(self.0.lock().etcd_id)
    }

    async fn snapshot(&self) -> Result<ChunkStream, Error> {
        let snapshot = self.0.lock().snapshot;
        if snapshot.is_empty() {
            return Err(Error::Unavailable("etcd is down".to_owned()));
        }
        Ok(stream_of(snapshot.into()))
    }

    async fn state(&self) -> Result<Option<Vec<u8>>, Error> {
        Ok((!self.0.lock().is_manual_cluster).then(|| b"keys".to_vec()))
    }

    async fn cluster_secret(&self) -> Result<Vec<u8>, Error> {
        Ok(b"secret".to_vec())
    }

    async fn list_code(&self) -> Result<Vec<Code>, Error> {
        let texts = self.0.lock().code.clone();
        Ok(texts.into_iter().map(blob).collect())
    }

    async fn read_code(&self, code: &Code) -> io::Result<ChunkStream> {
        let mut content = self.0.lock();
        let found = content.code.iter().find(|text| blob(text) == *code);
        let text = *found.unwrap();
        content.reads.push(text);
        let text = if content.is_code_lost { "lost" } else { text };
        match text {
            "lost" => Err(io::Error::other("no live peer has it")),
            "rotten" => Ok(stream_of(b"ROTTEN".to_vec())),
            "endless" => Ok(stream::pending::<io::Result<Bytes>>().boxed()),
            _ => Ok(stream_of(text.into())),
        }
    }
}

pub(crate) fn blob(text: &str) -> Code {
    Code::Blob {
        space: Some(Space::default_space()),
        blob: describe(text.as_bytes()),
    }
}

/// Stands in for S3 in tests that do not use it.
pub(crate) fn no_s3() -> Arc<dyn Storage> {
    Arc::new(FileSystem)
}
