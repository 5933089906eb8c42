//! Looks for the program of a container without running it.

use std::path::Path;

use bollard::query_parameters::ContainerArchiveInfoOptionsBuilder;
use protocol::Phases;
use protocol::function::Contract;
use tokio::time::{Instant, timeout_at};

use super::engine::CallError;
use super::{Docker, launch};
use crate::containers::start_timeout_error;
use crate::{Error, LaunchSpec};

pub(super) async fn find(docker: &Docker, spec: &LaunchSpec) -> Result<(), Error> {
    let mut phases = Phases::default();
    let until = Instant::from_std(spec.deadline.instant());
    let outcome = timeout_at(
        until,
        Box::pin(create_and_search(docker, spec, &mut phases)),
    )
    .await;
    outcome.unwrap_or_else(|_| Err(start_timeout_error(&phases)))
}

/// The container is never started, and is removed at the end.
async fn create_and_search(
    docker: &Docker,
    spec: &LaunchSpec,
    phases: &mut Phases,
) -> Result<(), Error> {
    let created = launch::create(docker, spec, Contract::Stdio, 1, phases).await?;
    let id = created.id.as_str();
    let engine = &docker.shared.engine;
    let container = engine.inspect(id).await?;
    let config = container.config.unwrap_or_default();
    let name = container.path.unwrap_or_default();
    let mut variables = config.env.iter().flatten().rev();
    let search_path = match variables.find_map(|entry| entry.strip_prefix("PATH=")) {
        _ if name.contains('/') => "",
        Some(search_path) => search_path,
        None => "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    };
    let directory = Path::new("/").join(config.working_dir.as_deref().unwrap_or_default());
    for entry in search_path.split(':') {
        let path = directory.join(entry).join(&name);
        let options = ContainerArchiveInfoOptionsBuilder::new()
            .path(&path.to_string_lossy())
            .build();
        let found = engine.call("looking for a program", |client| {
            client.get_container_archive_info(id, Some(options))
        });
        // An engine that cannot answer must not fail the release.
        if !matches!(found.await, Err(CallError::Answered { status: 404, .. })) {
            return Ok(());
        }
    }
    let why = format!("the program {name:?} was not found in the image");
    Err(Error::StartFailed {
        why: spec.secrets.redact(&why),
    })
}
