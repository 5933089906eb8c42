//! Finds and removes the containers of a node by their labels, whichever incarnation started them.

use std::collections::HashMap;

use bollard::models::ContainerSummary;
use bollard::query_parameters::{ListContainersOptionsBuilder, RemoveContainerOptionsBuilder};
use futures_util::future::join_all;

use super::engine::{CallError, Engine};
use super::freeze::thaw_inherited;
use super::name::labels;
use super::{Setup, sandbox};
use crate::Error;

/// Makes one attempt to remove this node's containers from the engine, for a node that now uses the native runtime. Does nothing
/// if no engine answers. Each of its steps ends within `docker.call_timeout`.
pub async fn remove_leftovers(setup: Setup) {
    let engine = Engine::new(&setup.settings);
    let removal = async {
        let (_, probed) = engine.probe(engine.call_timeout()).await;
        probed.map_err(CallError::from)?;
        let containers = list(&engine, &setup).await?;
        let ids = containers
            .iter()
            .filter_map(|container| container.id.as_deref());
        let removed = join_all(ids.map(async |id| {
            // With cgroup v1, not every OCI runtime can kill a frozen process. The removal reports what fails.
            let _ = thaw_inherited(&engine, id).await;
            remove_by_force(&engine, id).await
        }))
        .await;
        sandbox::remove_orphans(&engine, &setup, |_| false).await?;
        removed.into_iter().collect::<Result<(), Error>>()
    };
    if let Some(Err(error)) = setup.stop.run_until_cancelled(removal).await {
        tracing::debug!(%error, "containers that this node may have left in an engine were not removed");
    }
}

/// Lists the containers of this node, in any state.
pub(super) async fn list(engine: &Engine, setup: &Setup) -> Result<Vec<ContainerSummary>, Error> {
    let labels = [
        (labels::CLUSTER, setup.cluster.as_str()),
        (labels::NODE, setup.node.as_str()),
    ];
    list_labelled(engine, labels).await
}

/// Lists the containers that have both labels, in any state.
pub(super) async fn list_labelled(
    engine: &Engine,
    labels: [(&str, &str); 2],
) -> Result<Vec<ContainerSummary>, Error> {
    let labels = Vec::from(labels.map(|(name, value)| format!("{name}={value}")));
    let options = ListContainersOptionsBuilder::new()
        .all(true)
        .filters(&HashMap::from([("label", labels)]))
        .build();
    let listed = engine.call("listing containers", |client| {
        client.list_containers(Some(options))
    });
    Ok(listed.await?)
}

/// Kills and removes a container. Succeeds if it is gone or being removed already.
pub(super) async fn remove_by_force(engine: &Engine, id_or_name: &str) -> Result<(), Error> {
    let options = RemoveContainerOptionsBuilder::new()
        .force(true)
        .v(true)
        .build();
    let removed = engine.call("removing a container", |client| {
        client.remove_container(id_or_name, Some(options))
    });
    match removed.await {
        // 409: another removal of it is under way.
        Ok(())
        | Err(CallError::Answered {
            status: 404 | 409, ..
        }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
