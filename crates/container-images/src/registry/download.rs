//! Downloads a blob, resuming after transient failures.

use bytes::{Buf, Bytes};
use futures_util::stream::{self, BoxStream, StreamExt};
use reqwest::{Method, Response, StatusCode};
use sha2::{Digest as _, Sha256};

use super::response::RequestError;
use super::retries::Retries;
use super::{Registry, call};
use crate::Error;
use crate::digest::Digest;

/// Streams a blob. The stream ends with an error if the blob has another digest.
pub(super) fn chunks<'a>(
    registry: &'a Registry,
    digest: &'a Digest,
) -> BoxStream<'a, Result<Bytes, Error>> {
    let download = Download {
        registry,
        digest,
        retries: Retries::of_download(),
        body: None,
        received: 0,
        repeated: 0,
        hash: Sha256::new(),
    };
    stream::try_unfold(download, Download::advance).boxed()
}

struct Download<'a> {
    registry: &'a Registry,
    digest: &'a Digest,
    retries: Retries,
    /// `None` before each attempt.
    body: Option<Response>,
    /// The bytes that were passed on.
    received: usize,
    /// The bytes to skip at the start of `body`, because the registry ignored the `Range` header.
    repeated: usize,
    hash: Sha256,
}

impl Download<'_> {
    async fn advance(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        let limit = self.registry.stall_timeout;
        let read = tokio::time::timeout(limit, Box::pin(self.read_with_retries())).await;
        let stalled = |_| {
            let why = format!("the registry sent no data for {limit:?} (docker.pull_timeout)");
            Error::Unavailable(why)
        };
        if let Some(chunk) = read.map_err(stalled)?? {
            // Only consecutive attempts without progress end a download.
            if !chunk.is_empty() {
                self.retries = Retries::of_download();
            }
            return Ok(Some((chunk, self)));
        }
        if hex::encode(self.hash.finalize()) != self.digest.hex() {
            return Err(Error::Invalid(
                "the download does not match its digest".into(),
            ));
        }
        Ok(None)
    }

    async fn read_with_retries(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            match self.read().await {
                Ok(chunk) => return Ok(chunk),
                Err(error) => self.retries.recover(self.registry, error).await?,
            }
        }
    }

    /// Reads the next chunk, which is empty if all of it was skipped. Returns `None` at the end.
    async fn read(&mut self) -> Result<Option<Bytes>, RequestError> {
        let mut body = match self.body.take() {
            Some(body) => body,
            None => self.request().await?,
        };
        let Some(mut chunk) = body.chunk().await? else {
            return Ok(None);
        };
        self.body = Some(body);
        let repeated = self.repeated.min(chunk.len());
        chunk.advance(repeated);
        self.repeated -= repeated;
        self.received += chunk.len();
        self.hash.update(&chunk);
        Ok(Some(chunk))
    }

    async fn request(&mut self) -> Result<Response, RequestError> {
        let registry = self.registry;
        let request = registry.request(Method::GET, "blobs", self.digest.as_str(), self.received);
        let response = call(registry.timeout, request).await?;
        let is_partial = response.status() == StatusCode::PARTIAL_CONTENT;
        self.repeated = if is_partial { 0 } else { self.received };
        Ok(response)
    }
}
