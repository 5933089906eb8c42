//! Downloads a blob, and continues where it stopped after a temporary failure.

use std::io;

use bytes::{Buf, Bytes};
use futures_util::stream::{self, BoxStream, StreamExt};
use oci_client::client::BlobResponse;
use oci_client::errors::{DigestError, OciDistributionError};
use sha2::{Digest as _, Sha256};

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
    body: Option<BoxStream<'static, io::Result<Bytes>>>,
    /// The bytes that were passed on.
    received: usize,
    /// How many of those `body` still has, since the registry ignored the range.
    repeated: usize,
    hash: Sha256,
}

impl Download<'_> {
    async fn advance(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        loop {
            match self.read().await {
                Ok(Some(chunk)) => return Ok(Some((chunk, self))),
                Ok(None) => break,
                Err(error) => self.retries.recover(self.registry, error).await?,
            }
        }
        // `oci-client` does not verify a blob that arrives in parts.
        if hex::encode(self.hash.finalize()) != self.digest.hex() {
            return Err(Error::Invalid(
                "the download does not match its digest".into(),
            ));
        }
        Ok(None)
    }

    /// The next new bytes, which may be none; `None` at the end.
    async fn read(&mut self) -> Result<Option<Bytes>, OciDistributionError> {
        let mut body = match self.body.take() {
            Some(body) => body,
            None => self.request().await?,
        };
        let Some(chunk) = body.next().await else {
            return Ok(None);
        };
        let mut chunk = chunk.map_err(|error| match error.downcast::<DigestError>() {
            Ok(mismatch) => OciDistributionError::from(mismatch),
            Err(error) => OciDistributionError::from(error),
        })?;
        self.body = Some(body);
        let repeated = self.repeated.min(chunk.len());
        chunk.advance(repeated);
        self.repeated -= repeated;
        self.received += chunk.len();
        self.hash.update(&chunk);
        Ok(Some(chunk))
    }

    async fn request(
        &mut self,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, OciDistributionError> {
        let registry = self.registry;
        let (client, reference) = (&registry.clients.oci, &registry.reference);
        // Given only the digest, the client does not follow the `urls` of a descriptor to other hosts.
        let digest = self.digest.as_str();
        let response = if self.received == 0 {
            let request = client.pull_blob_stream(reference, digest);
            BlobResponse::Full(call(registry.timeout, request).await?)
        } else {
            let request =
                client.pull_blob_stream_partial(reference, digest, self.received as u64, None);
            call(registry.timeout, request).await?
        };
        let (body, repeated) = match response {
            BlobResponse::Full(body) => (body, self.received),
            BlobResponse::Partial(body) => (body, 0),
        };
        self.repeated = repeated;
        Ok(body.stream)
    }
}
