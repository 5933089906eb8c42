//! Copies changes of the machine's DNS settings into the running containers of an engine.
//!
//! Docker's resolver at 127.0.0.11 keeps forwarding to the servers that the machine had when a container started. So
//! after a change, the container's `/etc/resolv.conf` names the new servers directly.

use std::collections::HashSet;

use protocol::InstanceId;

use super::engine::CallError;
use super::sandbox::script::Script;
use super::{Docker, reach};
use crate::Error;
use crate::containers::NAME_SERVERS_INTERVAL;

/// Skips a file that the container has replaced, and one for which the engine's own `dns` setting applies.
const SCRIPT: &str = r#"mark='# Written by Hearth'
if grep -qx -e 'nameserver 127.0.0.11' -e "$mark" /resolv.conf && ! grep -q '^# Overrides:.*nameservers' /resolv.conf
then printf '%s\n%s' "$mark" "$1" >/resolv.conf; fi"#;
/// How often the update of a container is attempted after one change.
const ATTEMPTS_MAX: u32 = 12;

/// Updates the containers after each change. A change made while the node was stopped is not noticed.
pub(super) async fn follow(docker: Docker) {
    let mut known = container::resolv_conf_with_servers();
    let mut outdated = HashSet::new();
    let mut attempts = 0;
    loop {
        tokio::time::sleep(NAME_SERVERS_INTERVAL).await;
        // The engine forwards to a resolver on loopback, which follows changes by itself.
        let current = container::resolv_conf_with_servers();
        let Some(current) = current.filter(|_| !container::has_loopback_resolver()) else {
            continue;
        };
        if known.as_ref() != Some(&current) {
            docker.shared.spares.clear();
            outdated = docker.shared.instances.ids();
            attempts = 0;
        }
        let text = known.insert(current);
        attempts += u32::from(!outdated.is_empty());
        for id in std::mem::take(&mut outdated) {
            match Box::pin(update(&docker, &id, text)).await {
                Ok(()) => {}
                Err(_) if attempts < ATTEMPTS_MAX => {
                    outdated.insert(id);
                }
                Err(error) => tracing::warn!(
                    instance = %id, error,
                    "name servers of a container not updated; it keeps the old ones until it is replaced"
                ),
            }
        }
    }
}

async fn update(docker: &Docker, id: &InstanceId, text: &str) -> Result<(), String> {
    let network = reach::network(docker, true).await;
    let (_, is_here) = network.map_err(|error| error.to_string())?;
    if !is_here {
        // The settings of this machine do not apply to that engine.
        return Ok(());
    }
    let inspected = match docker.shared.engine.inspect(id.as_str()).await {
        Err(CallError::Answered { status: 404, .. }) => return Ok(()),
        outcome => outcome.map_err(|error| Error::from(error).to_string())?,
    };
    let Some(path) = inspected.resolv_conf_path.filter(|path| !path.is_empty()) else {
        return Ok(());
    };
    let script = Script {
        text: SCRIPT,
        arguments: vec![text.to_owned()],
        network: "none",
        capabilities: &["DAC_OVERRIDE"],
        file: Some((&path, "/resolv.conf")),
    };
    script.run(docker).await
}
