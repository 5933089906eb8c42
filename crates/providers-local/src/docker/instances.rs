//! The containers of this process, and the resources that each holds until it exits.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use blob_store::UnpackedPackage;
use contracts::InstanceExit;
use parking_lot::Mutex;
use protocol::{Function, InstanceId};

use super::freeze::Freezer;
use super::sandbox::Sandbox;
use crate::Error;
use crate::callers::InstanceToken;
use crate::containers::firewall::FirewallRule;
use crate::output::{InstanceLog, RunningInvocations};
use crate::secrets::SecretDir;

/// The containers that this process is responsible for.
#[derive(Debug, Default)]
pub(super) struct Instances {
    up: Mutex<HashMap<InstanceId, RunningContainer>>,
    /// Names of the containers whose `start` or `run` is in progress.
    pub(super) starting: Mutex<HashSet<String>>,
    /// Names of the network sandboxes that this process owns, spares included.
    pub(super) sandboxes: Mutex<HashSet<String>>,
}

/// A container that is up.
#[derive(Debug, Default)]
pub(super) struct RunningContainer {
    /// Why it exited, for its invocations.
    pub(super) end: Arc<InstanceExit>,
    /// The function's output, for lines about its end. None while a `stdio` run owns it.
    pub(super) log: Option<InstanceLog>,
    /// The token with which it calls the node.
    instance_token: Option<InstanceToken>,
    /// The files of its secrets.
    secrets: Option<SecretDir>,
    /// The firewall rule that lets it reach its Runtime API.
    firewall_rule: Option<FirewallRule>,
    pub(super) freezer: Freezer,
    /// The network sandbox that it has joined.
    sandbox: Option<Sandbox>,
    /// The directories of its code and layers.
    package: Option<UnpackedPackage>,
    /// The function's `limits.diskMb`.
    disk_mb: Option<u32>,
    /// The function's `limits.stopTimeoutSeconds`.
    pub(super) stop_timeout: Option<Duration>,
    has_volumes: bool,
}

impl Drop for Instances {
    /// Containers with volumes outlive the node, and keep the files of their secrets.
    fn drop(&mut self) {
        for up in self.up.get_mut().values_mut().filter(|up| up.has_volumes) {
            std::mem::forget(up.secrets.take());
        }
    }
}

impl Instances {
    /// Records a container as running, with a new exit state. One that is known keeps its instance token.
    pub(super) fn insert(&self, id: &InstanceId) -> Arc<InstanceExit> {
        let end = Arc::new(InstanceExit::default());
        self.up.lock().entry(id.clone()).or_default().end = Arc::clone(&end);
        end
    }

    /// Stores a container's instance token, secret files and firewall rule, unless it has exited meanwhile.
    pub(super) fn attach_resources(
        &self,
        id: &InstanceId,
        instance_token: Option<InstanceToken>,
        secrets: Option<SecretDir>,
        firewall_rule: Option<FirewallRule>,
    ) {
        if let Some(up) = self.up.lock().get_mut(id) {
            up.instance_token = instance_token;
            up.secrets = secrets;
            up.firewall_rule = firewall_rule;
        }
    }

    /// Keeps the directories of a package until its container has exited.
    pub(super) fn set_package(&self, id: &InstanceId, package: Option<UnpackedPackage>) {
        if let Some(up) = self.up.lock().get_mut(id) {
            up.package = package;
        }
    }

    pub(super) fn set_limits(&self, id: &InstanceId, function: &Function) {
        if let Some(up) = self.up.lock().get_mut(id) {
            up.disk_mb = function.limits().disk_mb;
            up.stop_timeout = function.stop_timeout();
            up.has_volumes = function.has_volumes();
        }
    }

    pub(super) fn ids(&self) -> HashSet<InstanceId> {
        self.up.lock().keys().cloned().collect()
    }

    /// All containers, each with its `limits.diskMb`.
    pub(super) fn disk_limits(&self) -> Vec<(InstanceId, Option<u32>)> {
        let up = self.up.lock();
        up.iter().map(|(id, up)| (id.clone(), up.disk_mb)).collect()
    }

    /// Keeps a network sandbox until its container has exited.
    pub(super) fn set_sandbox(&self, id: &InstanceId, sandbox: Sandbox) {
        if let Some(up) = self.up.lock().get_mut(id) {
            up.sandbox = Some(sandbox);
        }
    }

    /// The id and the name of the container that has joined a network sandbox.
    pub(super) fn user_of(&self, sandbox: &str) -> Option<(InstanceId, String)> {
        self.up.lock().iter().find_map(|(id, up)| {
            let joined = up
                .sandbox
                .as_ref()
                .filter(|joined| joined.name == sandbox)?;
            Some((id.clone(), joined.user.clone()?))
        })
    }

    /// Records where lines about the end of a container go.
    pub(super) fn set_log(&self, id: &InstanceId, log: InstanceLog) {
        if let Some(up) = self.up.lock().get_mut(id) {
            up.log = Some(log);
        }
    }

    /// Records where the invocations of a container are tracked.
    pub(super) fn set_running(&self, id: &InstanceId, running: &Arc<RunningInvocations>) {
        if let Some(instance_token) = self
            .up
            .lock()
            .get(id)
            .and_then(|up| up.instance_token.as_ref())
        {
            instance_token.set_running(running);
        }
    }

    /// Records the address of a container.
    pub(super) fn set_address(&self, id: &InstanceId, address: IpAddr) {
        if let Some(instance_token) = self
            .up
            .lock()
            .get(id)
            .and_then(|up| up.instance_token.as_ref())
        {
            instance_token.set_address(address);
        }
    }

    pub(super) fn remove(&self, id: &InstanceId) -> Option<RunningContainer> {
        self.up.lock().remove(id)
    }

    pub(super) fn log(&self, id: &InstanceId) -> Option<InstanceLog> {
        self.up.lock().get(id)?.log.clone()
    }

    pub(super) fn end(&self, id: &InstanceId) -> Option<Arc<InstanceExit>> {
        self.up.lock().get(id).map(|up| Arc::clone(&up.end))
    }

    pub(super) fn freezer(&self, id: &InstanceId) -> Result<Freezer, Error> {
        let freezer = self.up.lock().get(id).map(|up| up.freezer.clone());
        freezer.ok_or_else(|| Error::unreachable("the instance is gone"))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.up.lock().is_empty()
    }
}
