//! Takes over containers that an earlier run of the node started.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use container::{Container, Output};
use contracts::worker::WorkerInstance;
use protocol::{Function, FunctionId, Generation, InstanceId, InstanceKey, Space, Workload};
use serde::{Deserialize, Serialize};

use super::instance::Instance;
use super::networks::Network;
use super::{Native, start_error};
use crate::callers::StoredToken;
use crate::{Error, FoundInstance, Invoke};

/// The metadata saved with a container. A later version removes containers whose labels it cannot read.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Labels {
    pub(super) space: Space,
    pub(super) function_id: FunctionId,
    pub(super) key: InstanceKey,
    pub(super) generation: Generation,
    pub(super) created_at: SystemTime,
    /// The id of its image.
    pub(super) image: String,
    pub(super) is_adoptable: bool,
    pub(super) token: Option<StoredToken>,
    /// The device numbers of the volumes. A container with volumes outlives the node.
    #[serde(default)]
    pub(super) volume_devices: Vec<u64>,
    /// With volumes, its `limits.stopTimeoutSeconds`, which also holds if it is not adopted.
    pub(super) stop_timeout: Option<Duration>,
}

/// How long connecting to a container on this machine may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Watches and lists a container until the executor adopts or stops it. Removes one that cannot be watched.
pub(super) fn recover(native: &Native, container: Container, output: Output, labels: Labels) {
    if !labels.volume_devices.is_empty() {
        // The earlier run may have been killed during a snapshot.
        let _ = container.cgroup().thaw();
    }
    let image = native.0.images.lease(&labels.image);
    let recovered = image
        .ok_or_else(|| start_error("the container's image is missing"))
        .and_then(|image| {
            let instance = Instance::new(native, &container, labels, image, None)?;
            instance.supervise(native, container, output)?;
            instance.register(native)
        });
    if let Err(error) = recovered {
        tracing::info!(%error, "container of an earlier run removed");
    }
}

pub(super) fn describe(instance: &Instance) -> FoundInstance {
    let labels = &instance.labels;
    FoundInstance {
        id: instance.id.clone(),
        space: labels.space.clone(),
        function_id: labels.function_id.clone(),
        key: labels.key,
        generation: labels.generation,
        is_adoptable: labels.is_adoptable && instance.end.why().is_none(),
        created_at: labels.created_at,
    }
}

pub(super) async fn adopt(
    native: &Native,
    id: &InstanceId,
    function: &Function,
) -> Result<Arc<dyn Invoke>, Error> {
    let instance = native.instance(id)?;
    let callers = &native.0.setup.callers;
    let bridge = native.0.networks.bridge(Network::of(function)).await?;
    let bridge = bridge.filter(|_| function.sandbox().network);
    let url = bridge.and_then(|bridge| callers.listen_at(bridge.gateway().into()));
    let stored = instance.labels.token.as_ref();
    if stored.map(|token| &token.url) != url.as_ref() {
        return Err(start_error(
            "the node's address has changed since the container started",
        ));
    }
    instance.cgroup.thaw().map_err(start_error)?;
    let address = instance.socket_address(function).map_err(start_error)?;
    // The previous node process may have been killed before the instance was ready.
    if Workload::of(function).takes_calls() {
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect(address)).await;
        connected
            .map_err(Error::unreachable)?
            .map_err(Error::unreachable)?;
    }
    let token = stored.map(|stored| callers.restore_stored_token(function, stored));
    if let Some(token) = &token {
        token.use_names(Arc::new(function.clone()), id, Vec::new());
    }
    instance.attach(
        native,
        function,
        token.inspect(|token| token.set_address(address.ip())),
    );
    if !Workload::of(function).takes_calls() {
        return Ok(Arc::new(WorkerInstance::at(
            function,
            address,
            Arc::clone(&instance.end),
        )));
    }
    Ok(instance.http(native, function, address, None))
}
