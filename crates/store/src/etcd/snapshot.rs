//! Saves a member's data in the format of `etcdctl snapshot save`: the database followed by its SHA-256.

use std::io;
use std::path::Path;
use std::time::Duration;

use sha2::{Digest, Sha256};
use support::files::NewFile;
use tokio::io::AsyncWriteExt;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{Fault, FaultKind, Member, refused};
use crate::Error;

/// Enough for etcd's largest recommended quota, 8 GiB, at 5 MiB a second.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(30);
/// Idle timeout of the snapshot stream.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const CHECKSUM_BYTES: usize = 32;

/// Saves a snapshot to a file that only its owner can read. The file is created or replaced only after verification.
///
/// # Errors
/// Fails if the member rejects the request, is silent for 30 seconds or needs more than 30 minutes, or if the file
/// cannot be written.
pub async fn save_snapshot(member: &Member, file: &Path) -> Result<(), Error> {
    let why = match timeout(SNAPSHOT_TIMEOUT, Box::pin(save(member, file))).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(why)) => why,
        Err(_) => format!("not complete within {SNAPSHOT_TIMEOUT:?}"),
    };
    Err(refused(format!("snapshot of {}: {why}", member.url)))
}

async fn save(member: &Member, path: &Path) -> Result<(), String> {
    let unwritable = |error: io::Error| format!("writing {}: {error}", path.display());
    let owned = path.to_owned();
    let new = blocking(move || NewFile::begin(&owned)).await;
    let new = new.map_err(unwritable)?;
    let mut file = tokio::fs::File::from_std(new.file().try_clone().map_err(unwritable)?);
    let mut client = receive(Box::pin(member.maintenance())).await?;
    let mut stream = receive(Box::pin(client.snapshot())).await?;
    let mut hasher = Sha256::new();
    let mut tail = Vec::<u8>::new();
    while let Some(message) = receive(stream.message()).await? {
        file.write_all(message.blob()).await.map_err(unwritable)?;
        tail.extend_from_slice(message.blob());
        let len = tail.len().saturating_sub(CHECKSUM_BYTES);
        hasher.update(&tail[..len]);
        tail.drain(..len);
    }
    let checksum: [u8; CHECKSUM_BYTES] = hasher.finalize().into();
    if tail != checksum {
        return Err("the data does not match its checksum".to_owned());
    }
    file.flush().await.map_err(unwritable)?;
    blocking(move || new.replace()).await.map_err(unwritable)
}

async fn receive<T>(
    call: impl Future<Output = Result<T, etcd_client::Error>>,
) -> Result<T, String> {
    let Ok(answer) = timeout(SILENCE_MAX, call).await else {
        return Err(format!("no answer within {SILENCE_MAX:?}"));
    };
    answer.map_err(|error| {
        let fault = Fault::of(&error);
        if fault.kind == FaultKind::Denied {
            return "permission denied: store.etcd.user needs etcd's role root".to_owned();
        }
        fault.why
    })
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}
