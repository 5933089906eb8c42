//! A container through which the engine reads and writes the files of a disk or an image.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig, Mount};
use bollard::query_parameters::{
    CreateContainerOptionsBuilder, DownloadFromContainerOptionsBuilder, StartContainerOptions,
    UploadToContainerOptionsBuilder, WaitContainerOptions,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use protocol::DiskId;
use providers::DiskArchive;

use super::named;
use crate::docker::sandbox::{Sandbox, image, sandbox_labels};
use crate::docker::{Docker, name};

/// A helper container. It counts as a sandbox, and is removed when the last clone is dropped or the node next starts.
#[derive(Clone)]
pub(super) struct Helper {
    docker: Docker,
    pub(super) name: String,
    _owner: Arc<Mutex<Option<Sandbox>>>,
}

/// Where a helper has its disk, below the root.
pub(super) const DISK_DIR: &str = "volume";
/// How long the engine may send nothing of an archive, or take to flush.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
const UPLOAD_TIMEOUT: Duration = Duration::from_hours(24);

impl Helper {
    pub(super) async fn of_disk(docker: &Docker, disk: &DiskId) -> io::Result<Self> {
        let engine = &docker.shared.engine;
        let info = engine
            .call("reading the engine's settings", bollard::Docker::info)
            .await?;
        let program = image::sync_program(&info.architecture.unwrap_or_default());
        let program = program
            .ok_or_else(|| io::Error::other("the engine's machine is neither x86-64 nor arm64"))?;
        image::ensure(engine, image::SYNC_NAME, &program).await?;
        Self::create(
            docker,
            image::SYNC_NAME,
            vec![named::mount(disk, &format!("/{DISK_DIR}"))],
        )
        .await
    }

    pub(super) async fn create(
        docker: &Docker,
        image: &str,
        mounts: Vec<Mount>,
    ) -> io::Result<Self> {
        let setup = &docker.shared.setup;
        let name = name::sandbox(setup);
        let owner = Arc::new(Mutex::new(Sandbox::own(docker, &name, None)));
        let labels = sandbox_labels(setup).map(|(name, value)| (name.to_owned(), value.to_owned()));
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            entrypoint: Some(vec![image::PROGRAM.into()]),
            labels: Some(labels.into()),
            host_config: Some(HostConfig {
                mounts: Some(mounts),
                network_mode: Some("none".into()),
                cap_drop: Some(vec!["ALL".into()]),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let options = CreateContainerOptionsBuilder::new().name(&name).build();
        docker
            .shared
            .engine
            .call("creating a container", |client| {
                client.create_container(Some(options), body)
            })
            .await?;
        Ok(Self {
            docker: docker.clone(),
            name,
            _owner: owner,
        })
    }

    /// The archive of a file, or of the content of a directory whose path ends in `/.`. Nothing is read before the stream is.
    pub(super) async fn download(&self, path: &str) -> io::Result<DiskArchive> {
        let client = self.docker.shared.engine.stream_client().await?;
        let options = DownloadFromContainerOptionsBuilder::new()
            .path(path)
            .build();
        let pieces = client
            .download_from_container(&self.name, Some(options))
            .boxed();
        let archive =
            stream::try_unfold((pieces, self.clone()), |(mut pieces, helper)| async move {
                let piece = tokio::time::timeout(IDLE_TIMEOUT, pieces.try_next()).await?;
                let piece = piece.map_err(|error| {
                    helper.docker.shared.engine.classify("reading files", error)
                })?;
                Ok(piece.map(|piece| (piece, (pieces, helper))))
            });
        Ok(archive.boxed())
    }

    /// Unpacks an archive at the root of a disk's helper, and flushes it.
    pub(super) async fn upload(&self, archive: DiskArchive) -> io::Result<()> {
        let engine = &self.docker.shared.engine;
        let name = &self.name;
        // The client does not report the error of a body.
        let failure = Arc::new(Mutex::new(None));
        let noted = Arc::clone(&failure);
        let body = bollard::body_try_stream(
            archive.map_err(move |error| noted.lock().insert(error).kind().into()),
        );
        let options = UploadToContainerOptionsBuilder::new().path("/").build();
        let uploaded = engine
            .call_with(false, UPLOAD_TIMEOUT, "writing files", |client| {
                client.upload_to_container(name, Some(options), body)
            })
            .await;
        failure.lock().take().map_or(Ok(()), Err)?;
        uploaded?;
        let flushed =
            engine.call_with(false, IDLE_TIMEOUT, "flushing files", |client| async move {
                client
                    .start_container(name, None::<StartContainerOptions>)
                    .await?;
                client
                    .wait_container(name, None::<WaitContainerOptions>)
                    .try_collect::<Vec<_>>()
                    .await
            });
        Ok(flushed.await.map(drop)?)
    }
}
