//! Freezes and thaws containers: through their cgroup if this node may write it, otherwise through the engine, which takes
//! tens of milliseconds. The engine lists a container that was frozen through its cgroup as running.

use std::io;
use std::sync::Arc;

use bollard::models::ContainerInspectResponse;
use container::Cgroup;
use protocol::InstanceId;
use tokio::sync::Mutex;

use super::engine::{CallError, Engine};
use crate::Error;

/// Freezes one container. Clones share the state, whose lock is held during each change.
#[derive(Debug, Clone, Default)]
pub(super) struct Freezer(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Chosen at the first freeze.
    method: Option<Method>,
    /// Set before a freeze and cleared after a thaw, so it also covers one that failed or was cancelled.
    may_be_frozen: bool,
}

#[derive(Debug, Clone)]
enum Method {
    Cgroup(Cgroup),
    Pause,
}

impl Freezer {
    pub(super) async fn freeze(&self, engine: &Engine, id: &InstanceId) -> Result<(), Error> {
        let mut state = self.0.lock().await;
        let id = id.as_str();
        if state.method.is_none() {
            let cgroup = thaw_cgroup(&engine.inspect(id).await?).await;
            state.method = Some(cgroup.map_or(Method::Pause, Method::Cgroup));
        }
        state.may_be_frozen = true;
        if let Some(Method::Cgroup(cgroup)) = state.method.clone() {
            return blocking(move || cgroup.freeze()).await;
        }
        let paused = engine.call("pausing a container", |client| client.pause_container(id));
        let paused = paused.await;
        // If the engine pauses it after a timeout, the event reports the instance as lost.
        state.may_be_frozen = paused.is_ok();
        Ok(paused?)
    }

    pub(super) async fn thaw(&self, engine: &Engine, id: &InstanceId) -> Result<(), Error> {
        let mut state = self.0.lock().await;
        match state.method.clone().filter(|_| state.may_be_frozen) {
            Some(Method::Cgroup(cgroup)) => blocking(move || cgroup.thaw()).await?,
            Some(Method::Pause) => unpause(engine, id.as_str()).await?,
            None => {}
        }
        state.may_be_frozen = false;
        Ok(())
    }

    /// The cgroup through which the container was frozen; `None` if the engine paused it.
    pub(super) async fn cgroup(&self) -> Option<Cgroup> {
        match self.0.lock().await.method.clone()? {
            Method::Cgroup(cgroup) => Some(cgroup),
            Method::Pause => None,
        }
    }

    /// Returns the bytes that remain in use. The engine's API cannot reclaim memory.
    pub(super) async fn reclaim_memory(&self) -> Option<u64> {
        let cgroup = self.cgroup().await?;
        let reclaimed = blocking(move || cgroup.reclaim_memory()).await;
        reclaimed
            .inspect_err(|error| tracing::debug!(%error, "memory of a container not reclaimed"))
            .ok()
    }

    /// Returns whether someone else paused the container. Events cannot show this, because the event for our own pause
    /// may arrive after the thaw.
    pub(super) async fn is_paused_by_others(&self, engine: &Engine, id: &InstanceId) -> bool {
        let state = self.0.lock().await;
        if state.may_be_frozen && matches!(state.method, Some(Method::Pause)) {
            return false;
        }
        let inspected = engine.inspect(id.as_str()).await;
        inspected.as_ref().map_or(true, is_paused)
    }
}

/// Thaws a container that an earlier incarnation of the node may have frozen, by either method.
pub(super) async fn thaw_inherited(engine: &Engine, id: &str) -> Result<(), CallError> {
    let inspected = engine.inspect(id).await?;
    if is_paused(&inspected) {
        return unpause(engine, id).await;
    }
    thaw_cgroup(&inspected).await;
    Ok(())
}

/// Thaws the cgroup of a container that is not paused. Returns the cgroup if this node may write it.
pub(super) async fn thaw_cgroup(inspected: &ContainerInspectResponse) -> Option<Cgroup> {
    let id = inspected.id.clone().filter(|_| !is_paused(inspected))?;
    let pid = u32::try_from(inspected.state.as_ref()?.pid?).ok()?;
    let thawed = blocking(move || {
        let cgroup = Cgroup::of_process(pid)?;
        // The engine may be on another machine or in another PID namespace, where the number means another process.
        if cgroup.is_named(&id) {
            cgroup.thaw().map(|()| Some(cgroup))
        } else {
            Ok(None)
        }
    });
    thawed.await.ok()?
}

async fn unpause(engine: &Engine, id: &str) -> Result<(), CallError> {
    let unpaused = engine.call("unpausing a container", |client| {
        client.unpause_container(id)
    });
    match unpaused.await {
        // Someone else has unpaused it.
        Err(CallError::Answered { .. }) if !is_paused(&engine.inspect(id).await?) => Ok(()),
        outcome => outcome,
    }
}

fn is_paused(inspected: &ContainerInspectResponse) -> bool {
    inspected.state.as_ref().and_then(|state| state.paused) == Some(true)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let outcome = tokio::task::spawn_blocking(work).await;
    outcome
        .map_err(Error::unreachable)?
        .map_err(Error::unreachable)
}
