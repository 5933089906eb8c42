//! Removes a container whose start did not complete.

use std::sync::Arc;
use std::time::Duration;

use contracts::InstanceExit;
use protocol::InstanceId;
use support::Backoff;

use super::Docker;
use crate::Error;
use crate::callers::InstanceToken;
use crate::containers::firewall::FirewallRule;
use crate::secrets::SecretDir;

/// Owns a container from before its creation until [`Guard::disarm`]; dropped earlier, it has a tracked task remove it.
#[derive(Debug)]
pub(super) struct Guard {
    docker: Docker,
    name: String,
    /// The container's id, once the engine confirmed the creation.
    id: Option<InstanceId>,
    /// The files of its secrets, until the creation is confirmed.
    pub(super) secrets: Option<SecretDir>,
    /// The firewall rule of its Runtime API, until then.
    pub(super) firewall_rule: Option<FirewallRule>,
    is_armed: bool,
}

/// The pauses between attempts to remove a container.
const REMOVAL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// How many removals must succeed if the engine may still be creating the container.
const LATE_REMOVALS_MIN: u32 = 5;

impl Guard {
    pub(super) fn new(docker: &Docker, name: &str) -> Self {
        docker
            .shared
            .instances
            .starting
            .lock()
            .insert(name.to_owned());
        Self {
            docker: docker.clone(),
            name: name.to_owned(),
            id: None,
            secrets: None,
            firewall_rule: None,
            is_armed: true,
        }
    }

    /// Records that the engine confirmed the creation. From now on an exit of the container is detected, and its cause is in the
    /// returned value.
    pub(super) fn created(
        &mut self,
        id: &InstanceId,
        instance_token: Option<InstanceToken>,
    ) -> Arc<InstanceExit> {
        let instances = &self.docker.shared.instances;
        let end = instances.insert(id);
        instances.attach_resources(
            id,
            instance_token,
            self.secrets.take(),
            self.firewall_rule.take(),
        );
        self.id = Some(id.clone());
        end
    }

    /// Hands the container, which is up, to its owner, who removes it.
    ///
    /// # Errors
    /// When it exited meanwhile; the guard still removes it then.
    pub(super) fn disarm(mut self) -> Result<(), Error> {
        let id = self.id.take();
        // The lock is held until the name is removed, so that either this check or the watcher detects an exit.
        let mut starting = self.docker.shared.instances.starting.lock();
        if id.is_some_and(|id| self.docker.shared.instances.end(&id).is_none()) {
            return Err(Error::StartFailed {
                why: "the instance exited right after it became ready".into(),
            });
        }
        starting.remove(&self.name);
        drop(starting);
        self.is_armed = false;
        Ok(())
    }

    /// Removes the container and waits for that. After a failure the drop starts a task that retries.
    pub(super) async fn remove(mut self) {
        if self.docker.remove_by_force(&self.name).await.is_ok() {
            self.is_armed = false;
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let docker = self.docker.clone();
        let name = std::mem::take(&mut self.name);
        let is_created = self.id.is_some();
        if let Some(id) = self.id.take() {
            docker.shared.instances.remove(&id);
        }
        if !self.is_armed {
            docker.shared.instances.starting.lock().remove(&name);
            return;
        }
        let removals_min = if is_created { 1 } else { LATE_REMOVALS_MIN };
        let setup = &docker.shared.setup;
        let removal = setup.stop.clone().run_until_cancelled_owned(remove(
            docker.clone(),
            name,
            removals_min,
        ));
        setup.tasks.spawn(removal);
    }
}

/// Retries until the engine has confirmed the removal `removals_min` times.
async fn remove(docker: Docker, name: String, removals_min: u32) {
    let mut backoff = REMOVAL_BACKOFF;
    let mut removals = 0;
    loop {
        match docker.remove_by_force(&name).await {
            Ok(()) => removals += 1,
            Err(error) => {
                tracing::debug!(container = name, %error, "a container could not be removed yet");
            }
        }
        if removals >= removals_min {
            break;
        }
        backoff.sleep().await;
    }
    docker.shared.instances.starting.lock().remove(&name);
}
