//! Keeps a function's instance stopped while a command, a move or a restore uses its volumes.

use std::time::Duration;

use protocol::{Component, Effect, ErrorCode, Failure, Function, FunctionId, Space, Workload};
use providers::DiskStatus;

use super::LocalVolumes;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A guard that stops a function's instance and keeps it stopped. Calls wait until the guard is dropped.
#[derive(Debug)]
pub struct VolumeHold {
    volumes: LocalVolumes,
    function: (Space, FunctionId),
}

impl LocalVolumes {
    /// Acquires a hold on this node. The `reason` is a clause, such as "its volume is being moved".
    ///
    /// # Errors
    /// Fails if the function's volumes are already held.
    pub fn hold(
        &self,
        space: &Space,
        id: &FunctionId,
        reason: &'static str,
    ) -> Result<VolumeHold, Failure> {
        let mut holds = self.holds.lock();
        let function = (space.clone(), id.clone());
        if let Some(other) = holds.get(&function) {
            let message =
                format!("the volumes of function {id} in space {space} are in use: {other}");
            return Err(Failure::new(
                ErrorCode::FunctionBusy,
                Component::Function,
                Effect::Refused,
                message,
            )
            .retry_after_ms(1000));
        }
        holds.insert(function.clone(), reason);
        Ok(VolumeHold {
            volumes: self.clone(),
            function,
        })
    }

    pub(crate) fn hold_reason(&self, function: &Function) -> Option<&'static str> {
        let name = (function.space.clone(), function.function_id.clone());
        self.holds.lock().get(&name).copied()
    }
}

impl VolumeHold {
    /// Waits until no container of the function uses its volumes and none is starting. The caller must apply a timeout.
    pub async fn stopped(&self) {
        while self.has_instance() || self.has_container().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn has_instance(&self) -> bool {
        let pools = self.volumes.parts.pools.load();
        let (space, id) = &self.function;
        pools.active().any(|(_, pool, registered)| {
            let function = &registered.function;
            Workload::of(function).is_pinned()
                && function.space == *space
                && function.function_id == *id
                && pool.pool().is_some_and(|pool| pool.copies() > 0)
        })
    }

    /// Whether a container of the function uses the volumes, even one from before a node restart. Disks that cannot be listed count as
    /// in use.
    async fn has_container(&self) -> bool {
        let (Some(disks), (space, id)) = (self.volumes.disks(), &self.function) else {
            return false;
        };
        let is_used = |disk: &DiskStatus| disk.volume.space == *space && disk.users.contains(id);
        disks
            .list()
            .await
            .ok()
            .is_none_or(|all| all.iter().any(is_used))
    }
}

impl Drop for VolumeHold {
    fn drop(&mut self) {
        self.volumes.holds.lock().remove(&self.function);
    }
}
