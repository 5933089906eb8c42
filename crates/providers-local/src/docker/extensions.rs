//! Starts the extensions of a Lambda function in its running container. The image needs no shell or other program for that.

use std::collections::HashMap;

use bollard::exec::StartExecResults;
use bollard::models::ExecConfig;
use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use contracts::lambda::{EXTENSIONS_MAX, ExtensionProcess, Server};
use futures_util::StreamExt;
use parking_lot::Mutex;
use protocol::{InstanceId, InstanceKey};

use super::engine::CallError;
use super::{Docker, fault};
use crate::Error;

const DIRECTORY: &str = "/opt/extensions";
/// The cache is emptied when it has this many instance keys.
const CACHED_KEYS_MAX: usize = 4096;
const TAR_BLOCK_BYTES: usize = 512;

/// The names of extensions by instance key. The engine can only list a directory by sending all its content.
#[derive(Debug, Default)]
pub(super) struct ExtensionNames(Mutex<HashMap<InstanceKey, Vec<String>>>);

/// The entries of `/etc/hosts` for the names at which extensions listen for telemetry. With this address they listen on all
/// interfaces, so the node reaches them.
pub(super) fn hosts() -> Vec<String> {
    vec![
        "sandbox.localdomain:0.0.0.0".to_owned(),
        "sandbox:0.0.0.0".to_owned(),
    ]
}

pub(super) async fn start(
    docker: &Docker,
    key: InstanceKey,
    id: &InstanceId,
    server: &Server,
) -> Result<(), Error> {
    let cached = docker.shared.extension_names.0.lock().get(&key).cloned();
    let names = match cached {
        Some(names) => names,
        None => list(docker, id).await?,
    };
    for name in &names {
        let process = server
            .expect_extension(name)
            .map_err(|why| Error::StartFailed { why })?;
        run(docker, id, name, process).await?;
    }
    let mut cache = docker.shared.extension_names.0.lock();
    if cache.len() >= CACHED_KEYS_MAX {
        cache.clear();
    }
    cache.insert(key, names);
    Ok(())
}

async fn run(
    docker: &Docker,
    id: &InstanceId,
    name: &str,
    mut process: ExtensionProcess,
) -> Result<(), CallError> {
    let config = ExecConfig {
        cmd: Some(vec![format!("{DIRECTORY}/{name}")]),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        ..ExecConfig::default()
    };
    let started = docker
        .shared
        .engine
        .call("starting an extension", |client| async move {
            let created = client.create_exec(id.as_str(), config).await?;
            client.start_exec(&created.id, None).await
        });
    match started.await {
        Ok(StartExecResults::Attached { mut output, input }) => docker.spawn(async move {
            while let Some(Ok(piece)) = output.next().await {
                process.write(&piece.into_bytes()).await;
            }
            // Keep the input half open until now, because dropping it closes the output too.
            drop(input);
        }),
        Ok(StartExecResults::Detached) => {}
        // The start fails with this as the extension's last output, or with the exit of the container.
        Err(CallError::Answered { message, .. }) => process.write(message.as_bytes()).await,
        Err(error) => return Err(error),
    }
    Ok(())
}

async fn list(docker: &Docker, id: &InstanceId) -> Result<Vec<String>, Error> {
    // With the dot, the engine follows a symbolic link to the directory.
    let options = DownloadFromContainerOptionsBuilder::new()
        .path(&format!("{DIRECTORY}/."))
        .build();
    let listed = docker
        .shared
        .engine
        .call("listing extensions", |client| async move {
            let mut archive =
                std::pin::pin!(client.download_from_container(id.as_str(), Some(options)));
            let mut listing = Listing::default();
            while listing.names.len() <= EXTENSIONS_MAX
                && let Some(piece) = archive.next().await
            {
                listing.read(&piece?);
            }
            Ok(listing.names)
        });
    match listed.await {
        Err(CallError::Answered {
            status: 404,
            message,
        }) if !message.to_lowercase().contains("no such container") => Ok(Vec::new()),
        Err(CallError::Answered { message, .. }) if message.contains("not a directory") => {
            Ok(Vec::new())
        }
        // The image may have a loop of links there.
        Err(CallError::Answered { status, message }) => {
            let why = format!("listing {DIRECTORY}: {message}");
            Err(fault::of_node(status, &message).unwrap_or(Error::StartFailed { why }))
        }
        outcome => Ok(outcome?),
    }
}

/// Collects the names of the files at the top of a tar archive of a directory, without keeping their content.
#[derive(Default)]
struct Listing {
    names: Vec<String>,
    header: Vec<u8>,
    skip_bytes: usize,
}

impl Listing {
    fn read(&mut self, mut piece: &[u8]) {
        while !piece.is_empty() {
            let skipped = self.skip_bytes.min(piece.len());
            self.skip_bytes -= skipped;
            let end = piece
                .len()
                .min(skipped + TAR_BLOCK_BYTES - self.header.len());
            self.header.extend_from_slice(&piece[skipped..end]);
            piece = &piece[end..];
            if self.header.len() == TAR_BLOCK_BYTES {
                self.read_header();
            }
        }
    }

    fn read_header(&mut self) {
        let block = std::mem::take(&mut self.header);
        let header = tar::Header::from_byte_slice(&block);
        let size = header
            .entry_size()
            .ok()
            .and_then(|size| usize::try_from(size).ok());
        self.skip_bytes = size
            .and_then(|size| size.checked_next_multiple_of(TAR_BLOCK_BYTES))
            .unwrap_or(0);
        let kind = header.entry_type();
        let path = header.path_bytes();
        let path = String::from_utf8_lossy(&path);
        let name = path.trim_start_matches("./").trim_start_matches('/');
        let is_file = kind.is_file() || kind.is_symlink() || kind.is_hard_link();
        if is_file && !name.is_empty() && !name.contains('/') {
            self.names.push(name.to_owned());
        }
    }
}
