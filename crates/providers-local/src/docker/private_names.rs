//! Private names with an engine. The node may be an ordinary user, so the engine runs the two steps that need root.

use std::path::Path;
use std::time::Duration;

use boxed_async::boxed_async;
use protocol::InstanceId;

use super::engine::CallError;
use super::sandbox::script::Script;
use super::{Docker, reach};
use crate::Error;
use crate::containers::firewall::ensure_prerouting;
use crate::private_names::{HostEntry, NameRuntime};

/// How often the rule is checked if that takes a container.
const SCRIPT_INTERVAL: Duration = Duration::from_mins(1);
/// How long a new connection waits for the engine. An unresponsive engine cannot start a container that reuses the
/// address either.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The lock of iptables-legacy.
const XTABLES_LOCK: &str = "/run/xtables.lock";

/// An entry in the engine's notation.
pub(super) fn extra_host(entry: &HostEntry) -> String {
    format!("{}:{}", entry.name, entry.address)
}

#[boxed_async]
impl NameRuntime for Docker {
    async fn bridge(&self) -> Result<String, String> {
        match reach::network(self, true).await {
            Ok((network, true)) => Ok(network.bridge),
            Ok((_, false)) => Err("the engine's network is not in the node's network namespace, as with rootless Docker or Docker \
                Desktop; use the native runtime, or an engine that runs as root on the node's machine".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn ensure_rule(&self, rule: &[&str]) -> Result<Duration, String> {
        if !self.shared.setup.settings.firewall {
            return Err("docker.firewall is false; set it to true".to_owned());
        }
        let interval = self.shared.setup.settings.firewall_interval;
        if ensure_prerouting(rule).await.is_ok() {
            return Ok(interval);
        }
        let script = Script {
            text: r#"iptables -w 5 -C PREROUTING "$@" 2>/dev/null || iptables -w 5 -I PREROUTING "$@""#,
            arguments: rule.iter().map(|word| (*word).to_owned()).collect(),
            network: "host",
            capabilities: &["NET_ADMIN", "NET_RAW"],
            file: Path::new(XTABLES_LOCK)
                .exists()
                .then_some((XTABLES_LOCK, XTABLES_LOCK)),
        };
        script.run(self).await?;
        Ok(interval.max(SCRIPT_INTERVAL))
    }

    async fn add_hosts(&self, id: &InstanceId, entries: &[HostEntry]) -> Result<(), String> {
        let inspected = match self.shared.engine.inspect(id.as_str()).await {
            Err(CallError::Answered { status: 404, .. }) => return Ok(()),
            outcome => outcome.map_err(|error| Error::from(error).to_string())?,
        };
        let present = inspected
            .host_config
            .and_then(|config| config.extra_hosts)
            .unwrap_or_default();
        let missing = entries
            .iter()
            .filter(|entry| !present.contains(&extra_host(entry)));
        let arguments: Vec<_> = missing.map(HostEntry::line).collect();
        if arguments.is_empty() {
            return Ok(());
        }
        let path = inspected
            .hosts_path
            .ok_or("the engine does not report the file's location")?;
        let script = Script {
            text: r#"for line; do head -c 2097152 /hosts | grep -qxF "$line" || printf '\n%s\n' "$line" >>/hosts; done"#,
            arguments,
            network: "none",
            capabilities: &["DAC_OVERRIDE"],
            file: Some((&path, "/hosts")),
        };
        script.run(self).await
    }

    /// An engine gives a free address to the next container at once, and the event of the exit may arrive later.
    async fn has_exited(&self, id: &InstanceId) -> bool {
        let inspected = self.shared.engine.call_with(
            false,
            INSPECT_TIMEOUT,
            "inspecting a container",
            |client| client.inspect_container(id.as_str(), None),
        );
        match inspected.await {
            Ok(inspected) => inspected.state.and_then(|state| state.running) != Some(true),
            Err(error) => matches!(error, CallError::Answered { status: 404, .. }),
        }
    }
}
