//! Encrypts the files of backups in the age format.
//!
//! Files are encrypted to an age identity, and each backup contains that identity, encrypted with the recovery key as its passphrase.
//! So a node can take a backup without the recovery key, and the `age` program can open one with it.

#![expect(
    deprecated,
    reason = "the age program of Debian cannot open post-quantum recipients"
)]

use std::io::{self, ErrorKind, Write};
use std::iter;
use std::sync::Arc;

use age::secrecy::ExposeSecret;
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor, scrypt};
use bytes::Bytes;
use futures_util::io::AsyncReadExt;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::ChunkStream;
use crate::copy::describe;

/// The base-2 logarithm of scrypt's cost. It is low, because a recovery key is too long to be guessed.
const WORK_FACTOR: u8 = 10;
/// Limits the memory that a damaged key file can demand to 256 MiB.
const WORK_FACTOR_MAX: u8 = 18;
const KEY_ID_LEN: usize = 16;
/// age encrypts chunks of this size, and adds a tag to each.
const CHUNK_BYTES: u64 = 64 << 10;
const TAG_BYTES: u64 = 16;
/// The size of the header and the nonce. age adds random padding to the header.
const HEADER_BYTES_MIN: u64 = 184;
const PIECE_BYTES: u64 = 1 << 20;

/// Encrypts backups, but cannot decrypt them.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EncryptionKey {
    recipient: String,
    /// The identity of `recipient`, as an armored age file whose passphrase is the recovery key.
    pub(crate) key_file: String,
}

/// Decrypts the backups of one [`EncryptionKey`].
#[derive(Clone)]
pub(crate) struct DecryptionKey(Identity);

/// Collects the output of age's writer, which owns its destination until it is finished.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl EncryptionKey {
    pub(crate) fn generate(recovery_key: &str) -> Self {
        let identity = Identity::generate();
        let mut passphrase = scrypt::Recipient::new(recovery_key.into());
        passphrase.set_work_factor(WORK_FACTOR);
        let text = identity.to_string();
        let key_file = age::encrypt_and_armor(&passphrase, text.expose_secret().as_bytes());
        Self {
            recipient: identity.to_public().to_string(),
            key_file: key_file.expect("writing to memory cannot fail"),
        }
    }

    /// Names the key without revealing its recipient, with which anyone could forge a backup.
    pub(crate) fn id(&self) -> String {
        let mut id = describe(self.recipient.as_bytes()).sha256.to_string();
        id.truncate(KEY_ID_LEN);
        id
    }

    pub(crate) fn encrypt(&self, content: ChunkStream) -> io::Result<ChunkStream> {
        let recipient: Recipient = self.recipient.parse().map_err(io::Error::other)?;
        let encryptor = Encryptor::with_recipients(iter::once(&recipient as _));
        let output = SharedBuffer::default();
        let writer = encryptor
            .map_err(io::Error::other)?
            .wrap_output(output.clone())?;
        let pieces = stream::try_unfold(Some((content, writer, output)), |state| async move {
            let Some((mut content, mut writer, output)) = state else {
                return Ok(None);
            };
            let Some(piece) = content.try_next().await? else {
                writer.finish()?;
                return Ok(Some((output.take(), None)));
            };
            writer.write_all(&piece)?;
            Ok(Some((output.take(), Some((content, writer, output)))))
        });
        Ok(pieces.boxed())
    }
}

impl DecryptionKey {
    /// Opens a key file. Returns `None` if it belongs to another recovery key.
    pub(crate) fn open(key_file: &[u8], recovery_key: &str) -> io::Result<Option<Self>> {
        let mut passphrase = scrypt::Identity::new(recovery_key.into());
        passphrase.set_max_work_factor(WORK_FACTOR_MAX);
        let text = match age::decrypt(&passphrase, key_file) {
            Err(DecryptError::DecryptionFailed) => return Ok(None),
            text => text.map_err(invalid_data)?,
        };
        let identity = String::from_utf8_lossy(&text).parse();
        Ok(Some(Self(identity.map_err(invalid_data::<&str>)?)))
    }

    /// Returns the plain text. The stream fails if the file was changed or truncated.
    pub(crate) fn decrypt(&self, content: ChunkStream) -> ChunkStream {
        let identity = self.0.clone();
        let pieces = async move {
            let opened = Decryptor::new_async_buffered(content.into_async_read()).await;
            let reader = opened
                .and_then(|decryptor| decryptor.decrypt_async(iter::once(&identity as _)))
                .map_err(|error| match error {
                    DecryptError::Io(error) => error,
                    error => invalid_data(error),
                })?;
            io::Result::Ok(stream::try_unfold(reader, |mut reader| async move {
                let mut piece = Vec::new();
                let mut limited = (&mut reader).take(PIECE_BYTES);
                let len = limited.read_to_end(&mut piece).await?;
                io::Result::Ok((len > 0).then(|| (Bytes::from(piece), reader)))
            }))
        };
        stream::once(pieces).try_flatten().boxed()
    }
}

impl SharedBuffer {
    fn take(&self) -> Bytes {
        std::mem::take(&mut *self.0.lock()).into()
    }
}

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The smallest size of an encrypted file with this much content.
pub(crate) fn encrypted_size_min(size: u64) -> u64 {
    HEADER_BYTES_MIN + size + size.div_ceil(CHUNK_BYTES).max(1) * TAG_BYTES
}

fn invalid_data<E: ToString>(error: E) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::location::stream_of;

    async fn collect(pieces: ChunkStream) -> io::Result<Vec<u8>> {
        Ok(pieces.try_collect::<Vec<_>>().await?.concat())
    }

    #[tokio::test]
    async fn content_of_any_size_is_decrypted_unless_it_is_truncated() {
        let key = EncryptionKey::generate("right");
        let open = |recovery_key| DecryptionKey::open(key.key_file.as_bytes(), recovery_key);
        assert!(open("wrong").unwrap().is_none());
        let opened = open("right").unwrap().unwrap();
        for size in [0, 1, CHUNK_BYTES, PIECE_BYTES, PIECE_BYTES + 1] {
            let plain = vec![7; usize::try_from(size).unwrap()];
            let pieces = plain.chunks(50_000).map(Bytes::copy_from_slice);
            let pieces = stream::iter(pieces.map(Ok).collect::<Vec<_>>()).boxed();
            let mut file = collect(key.encrypt(pieces).unwrap()).await.unwrap();
            assert!(file.len() as u64 >= encrypted_size_min(size), "{size}");
            let decrypted = collect(opened.decrypt(stream_of(file.clone()))).await;
            assert!(decrypted.unwrap() == plain, "{size}");
            file.truncate(file.len() - 16);
            let truncated = collect(opened.decrypt(stream_of(file))).await;
            assert!(truncated.is_err(), "{size}");
        }
    }
}
