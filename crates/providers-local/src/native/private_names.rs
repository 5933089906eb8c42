//! Private names in the native runtime, whose node sets rules and writes the files of containers itself.

use std::time::Duration;

use boxed_async::boxed_async;
use container::Container;
use protocol::InstanceId;

use super::background::blocking;
use super::networks::Network;
use super::{Native, start_error};
use crate::callers::InstanceToken;
use crate::containers::firewall::ensure_prerouting;
use crate::private_names::{HostEntry, NameRuntime};
use crate::{Error, LaunchSpec};

/// Gives a container the names of its space, before its program starts.
pub(super) async fn set_up(
    native: &Native,
    spec: &LaunchSpec,
    container: &Container,
    token: &InstanceToken,
) -> Result<(), Error> {
    let id = container.id().parse().map_err(start_error)?;
    let hosts = native.0.setup.private_hosts(&spec.function).await?;
    if !hosts.is_empty() {
        // The file is new and small, so this costs less than a switch of threads.
        let lines: Vec<_> = hosts.iter().map(HostEntry::line).collect();
        container::add_hosts(container.dir(), &lines).map_err(Error::node_fault)?;
    }
    token.use_names(spec.function.clone(), &id, hosts);
    Ok(())
}

#[boxed_async]
impl NameRuntime for Native {
    async fn bridge(&self) -> Result<String, String> {
        let bridge = self.0.networks.bridge(Network::Open).await;
        let bridge = bridge.map_err(|error| error.to_string())?;
        Ok(bridge.ok_or("containers have no bridge")?.name().to_owned())
    }

    async fn ensure_rule(&self, rule: &[&str]) -> Result<Duration, String> {
        ensure_prerouting(rule).await?;
        Ok(self.0.setup.settings.firewall_interval)
    }

    async fn add_hosts(&self, id: &InstanceId, entries: &[HostEntry]) -> Result<(), String> {
        let dir = self.0.runtime.dir().join(id.as_str());
        let lines: Vec<_> = entries.iter().map(HostEntry::line).collect();
        let added = blocking(&self.0.setup.tasks, move || {
            container::add_hosts(&dir, &lines)
        });
        added.await.map_err(|error| error.to_string())
    }
}
