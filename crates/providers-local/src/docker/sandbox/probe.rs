//! Starts the probe's container in an engine. It has the labels of a sandbox, and like a spare, it exits when the node's
//! connection to its stdin closes.

use std::net::IpAddr;

use futures_util::{StreamExt, stream};

use super::{Sandbox, image};
use crate::containers::probe::Connector;
use crate::containers::programs::connect_program;
use crate::docker::engine::CallError;
use crate::docker::{Docker, reach};
use crate::{ProbeFailure, ProbeScope};

pub(in crate::docker) async fn probe(
    docker: &Docker,
    scope: ProbeScope,
) -> Result<(), ProbeFailure> {
    let engine = &docker.shared.engine;
    let setup = &docker.shared.setup;
    if !engine.is_down() {
        // Right after the node's start, the engine may not have responded yet.
        let _ = tokio::time::timeout(engine.call_timeout(), engine.wait_until_up()).await;
    }
    if let Err(CallError::Unavailable(why)) = engine.stream_client().await {
        return Err(match engine.architecture() {
            Some(_) => ProbeFailure::Start(why),
            None => ProbeFailure::NoRuntime(why),
        });
    }
    let Some(program) = connect_program(engine.architecture().unwrap_or_default()) else {
        // On other architectures, a responding engine is all that can be checked.
        return Ok(());
    };
    let network = reach::network(docker, true).await;
    let (network, is_here) = network.map_err(ProbeFailure::start)?;
    let gateway = match network.gateway {
        Some(IpAddr::V4(gateway)) if is_here => Some(gateway),
        _ => None,
    };
    let owner = docker.clone();
    // The start has its own task. If it were cancelled, the engine could create the container after its removal.
    let started = setup.tasks.spawn(async move {
        Sandbox::start(&owner, &network.id, image::PROBE_NAME, &program).await
    });
    let started = started.await.map_err(ProbeFailure::start)?;
    if started.is_err() {
        // The network may have been removed, and the next attempt creates it again.
        docker.shared.networks.forget().await;
    }
    let mut sandbox = started.map_err(ProbeFailure::start)?;
    let attached = sandbox
        .attached
        .as_mut()
        .expect("a new sandbox is attached");
    let output = (&mut attached.output)
        .map(|piece| piece.map(|piece| piece.into_bytes()).unwrap_or_default())
        .flat_map(stream::iter);
    let connector = Connector {
        input: &mut attached.input,
        output: output.boxed(),
    };
    connector.probe(setup, gateway, scope).await
}
