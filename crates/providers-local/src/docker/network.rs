//! The networks of function containers, which this node creates with inter-container traffic off.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use bollard::models::{Network as EngineNetwork, NetworkCreateRequest};
use bollard::query_parameters::ListNetworksOptionsBuilder;
use protocol::InstanceKey;
use tokio::sync::Mutex;

use super::Docker;
use super::engine::{CallError, Engine};
use super::name::labels;
use crate::containers::BRIDGE_PREFIX;
use crate::containers::firewall::Firewall;

/// The networks of one cluster on one engine.
#[derive(Debug)]
pub(super) struct Networks {
    cluster: String,
    open: CachedNetwork,
    internal: CachedNetwork,
    pub(super) firewall: Firewall,
}

/// A network, cached once it is known. The lock is held during its creation, so that a burst of starts creates one.
#[derive(Debug)]
struct CachedNetwork {
    name: String,
    is_internal: bool,
    network: Mutex<Option<Network>>,
}

/// A network of the engine.
#[derive(Debug, Clone)]
pub(super) struct Network {
    pub(super) id: String,
    /// The engine's interface to it.
    pub(super) bridge: String,
    /// Whether no other network has a bridge of this name, on any machine.
    pub(super) is_bridge_unique: bool,
    /// The engine's own address on it.
    pub(super) gateway: Option<IpAddr>,
}

impl Networks {
    pub(super) fn new(network: &str, cluster: &str, firewall: Firewall) -> Self {
        let name = format!("{network}-{cluster}");
        Self {
            cluster: cluster.to_owned(),
            internal: CachedNetwork {
                name: format!("{name}-internal"),
                is_internal: true,
                network: Mutex::default(),
            },
            open: CachedNetwork {
                name,
                is_internal: false,
                network: Mutex::default(),
            },
            firewall,
        }
    }

    /// Returns the network with or without access to the outside, and creates it if it is missing.
    pub(super) async fn resolve(
        &self,
        engine: &Engine,
        reaches_outside: bool,
    ) -> Result<Network, CallError> {
        let cached = if reaches_outside {
            &self.open
        } else {
            &self.internal
        };
        let mut known = cached.network.lock().await;
        if let Some(network) = &*known {
            return Ok(network.clone());
        }
        let network = self.find_or_create(engine, cached).await?;
        self.firewall
            .add_bridge(&network.bridge, network.gateway, reaches_outside)
            .await;
        Ok(known.insert(network).clone())
    }

    /// Discards both networks from the cache: the engine reported one as missing, or was unreachable.
    pub(super) async fn forget(&self) {
        *self.open.network.lock().await = None;
        *self.internal.network.lock().await = None;
    }

    /// Nodes that share the engine may all create the network at once. The engine allows networks of one name, but not bridges of
    /// one name, so exactly one node succeeds.
    async fn find_or_create(
        &self,
        engine: &Engine,
        cached: &CachedNetwork,
    ) -> Result<Network, CallError> {
        if let Some(found) = oldest(engine, &cached.name).await? {
            return Ok(found);
        }
        let bridge = bridge(&cached.name, &engine_seed(engine).await?);
        let request = self.request(&cached.name, cached.is_internal, &bridge);
        let created = engine.call("creating a network", |docker| {
            docker.create_network(request)
        });
        let refused = match created.await {
            Ok(_) => None,
            Err(refused @ CallError::Answered { .. }) => Some(refused),
            Err(error) => return Err(error),
        };
        // Only the listing has the gateway. A network that another node is creating is listed a moment later.
        for _ in 0..LISTINGS_MAX {
            if let Some(found) = oldest(engine, &cached.name).await? {
                return Ok(found);
            }
            tokio::time::sleep(LISTING_PAUSE).await;
        }
        Err(refused.unwrap_or_else(|| {
            CallError::Unavailable(format!(
                "the engine created the network {} and does not list it",
                cached.name
            ))
        }))
    }

    /// Creates a network only to find out where its bridge is.
    pub(super) async fn create_trial(&self, engine: &Engine) -> Result<TrialNetwork, CallError> {
        let bridge = bridge(&self.open.name, &[random_seed()]);
        let name = format!("{}-trial-{bridge}", self.open.name);
        let request = self.request(&name, true, &bridge);
        let created = engine.call("creating a network", |docker| {
            docker.create_network(request)
        });
        created.await?;
        Ok(TrialNetwork { name, bridge })
    }

    fn request(&self, name: &str, is_internal: bool, bridge: &str) -> NetworkCreateRequest {
        let mtu = container::reduced_mtu().map(|mtu| mtu.to_string());
        let options = [
            ("com.docker.network.bridge.enable_icc", "false"),
            (BRIDGE_NAME, bridge),
        ];
        let mtu = mtu.as_deref().map(|mtu| (MTU, mtu));
        let labels = [
            (labels::CLUSTER, self.cluster.as_str()),
            (labels::BRIDGE, bridge),
        ];
        NetworkCreateRequest {
            name: name.to_owned(),
            driver: Some("bridge".into()),
            internal: Some(is_internal),
            options: Some(
                options
                    .into_iter()
                    .chain(mtu)
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect(),
            ),
            labels: Some(
                labels
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
            ),
            ..NetworkCreateRequest::default()
        }
    }
}

/// Keeps the firewall rules of the networks up to date.
pub(super) async fn maintain_firewall(docker: Docker) {
    loop {
        tokio::time::sleep(docker.shared.setup.settings.firewall_interval).await;
        docker.shared.networks.firewall.refresh().await;
    }
}

/// A network that was created only to find out where its bridge is.
pub(super) struct TrialNetwork {
    name: String,
    pub(super) bridge: String,
}

impl TrialNetwork {
    pub(super) async fn remove(self, engine: &Engine) {
        remove(engine, &self.name).await;
    }
}

/// Removes an unused network. If that fails, it occupies a subnet until `docker network prune`.
async fn remove(engine: &Engine, network: &str) {
    let removed = engine.call("removing a network", |docker| {
        docker.remove_network(network)
    });
    if let Err(error) = removed.await {
        tracing::warn!(network, ?error, "an unused network could not be removed");
    }
}

/// The option that names the bridge.
const BRIDGE_NAME: &str = "com.docker.network.bridge.name";
/// The option for the MTU of containers. An engine does not follow the machine's by itself.
const MTU: &str = "com.docker.network.driver.mtu";
/// How many times to look for a network that another node is creating.
const LISTINGS_MAX: u32 = 20;
const LISTING_PAUSE: Duration = Duration::from_millis(50);

/// The name of a network's bridge, within the kernel's limit of 15 characters. All nodes that share an engine derive the same
/// name, and each engine has another one. The engines of a cluster have networks of equal names and may share a machine, so a
/// node recognises its own engine's bridge by this name.
fn bridge(network: &str, seed: &[String]) -> String {
    let parts = seed.iter().map(String::as_str).chain([network]);
    let hash = InstanceKey::hash(parts.map(str::as_bytes)).to_string();
    format!("{BRIDGE_PREFIX}{}", &hash[..12])
}

/// Values that no other engine has: the ids of its built-in networks, 256 random bits each. The engine recreates its default
/// network at each start, so a copy of its data directory has another id.
async fn engine_seed(engine: &Engine) -> Result<Vec<String>, CallError> {
    let filters = HashMap::from([("type", vec!["builtin"])]);
    let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
    let networks = engine.call("listing networks", |docker| {
        docker.list_networks(Some(options))
    });
    let mut ids: Vec<String> = networks
        .await?
        .into_iter()
        .filter_map(|network| network.id)
        .collect();
    ids.sort_unstable();
    if ids.is_empty() {
        ids.push(random_seed());
    }
    Ok(ids)
}

fn random_seed() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

async fn oldest(engine: &Engine, name: &str) -> Result<Option<Network>, CallError> {
    let filters = HashMap::from([("name", vec![name])]);
    let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
    let networks = engine
        .call("listing networks", |docker| async move {
            docker.list_networks(Some(options)).await
        })
        .await?;
    // The engine's filter also matches names that only contain the text.
    let matching = networks
        .into_iter()
        .filter(|network| network.name.as_deref() == Some(name));
    Ok(matching.min_by_key(creation_order).and_then(network))
}

fn network(listed: EngineNetwork) -> Option<Network> {
    let pools = listed.ipam.and_then(|ipam| ipam.config);
    let gateways = pools.into_iter().flatten().filter_map(|pool| pool.gateway);
    // Some engines append the length of the subnet's prefix.
    let mut gateways = gateways.filter_map(|text| text.split('/').next()?.parse().ok());
    let id = listed.id?;
    let from_option = listed
        .options
        .and_then(|mut options| options.remove(BRIDGE_NAME));
    let from_label = listed
        .labels
        .and_then(|mut labels| labels.remove(labels::BRIDGE));
    // Without the option the engine names the bridge after the network's id, which is random.
    let is_bridge_unique = from_option.is_none() || from_option == from_label;
    let bridge = from_option.unwrap_or_else(|| format!("br-{}", id.get(..12).unwrap_or(&id)));
    Some(Network {
        id,
        bridge,
        is_bridge_unique,
        gateway: gateways.next(),
    })
}

fn creation_order(network: &EngineNetwork) -> (String, Option<String>) {
    (
        network
            .created
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        network.id.clone(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engines_with_equal_networks_have_different_bridges() {
        let name_of = |network, seed: &str| bridge(network, &[seed.to_owned()]);
        assert_eq!(name_of("hearth-c", "1"), name_of("hearth-c", "1"));
        assert_ne!(name_of("hearth-c", "1"), name_of("hearth-c", "2"));
        assert_ne!(name_of("hearth-c", "1"), name_of("hearth-c-internal", "1"));
        let name = name_of("hearth-c", "1");
        assert!(name.len() <= 15 && crate::is_bridge(&name), "{name}");
    }

    #[test]
    fn only_a_unique_name_identifies_a_bridge() {
        let listed = |name: Option<&str>, labels: &[(&str, &str)]| EngineNetwork {
            id: Some("0123456789abcdef".into()),
            options: name.map(|name| [(BRIDGE_NAME.to_owned(), name.to_owned())].into()),
            labels: Some(
                labels
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                    .collect(),
            ),
            ..EngineNetwork::default()
        };
        let ours = [(labels::BRIDGE, "hth1")];
        // Earlier versions set only this label, and derived the bridge's name from the network's, which other engines may have
        // too.
        let earlier = [(labels::CLUSTER, "c")];
        for (name, labels, expected) in [
            (Some("hth1"), &ours, ("hth1", true)),
            (Some("hth2"), &ours, ("hth2", false)),
            (Some("hth1"), &earlier, ("hth1", false)),
            (None, &earlier, ("br-0123456789ab", true)),
        ] {
            let network = network(listed(name, labels)).unwrap();
            let found = (network.bridge.as_str(), network.is_bridge_unique);
            assert_eq!(found, expected, "{name:?} {labels:?}");
        }
    }
}
