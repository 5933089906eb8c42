//! The networks of a cluster on this machine. Each is set up, with its firewall rules, when it is first needed.

use std::sync::Arc;

use container::Bridge;
use ipnet::Ipv4Net;
use protocol::function::Contract;
use protocol::{Function, InstanceKey};
use tokio::sync::Mutex;
use tokio_util::task::TaskTracker;

use super::Native;
use super::background::blocking;
use crate::Error;
use crate::containers::firewall::{Firewall, forwarding};
use crate::containers::{BRIDGE_PREFIX, Setup};

/// The network access granted to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Network {
    /// The container can reach its node and other machines.
    Open,
    /// The container can communicate only with its node, which calls it.
    Internal,
    /// The container has only a loopback interface.
    Loopback,
}

impl Network {
    pub(super) fn of(function: &Function) -> Self {
        match (function.sandbox().network, function.contract()) {
            (true, _) => Self::Open,
            (false, Some(Contract::Stdio | Contract::Lambda)) => Self::Loopback,
            (false, _) => Self::Internal,
        }
    }
}

#[derive(Debug)]
pub(super) struct Networks {
    open: CachedBridge,
    internal: CachedBridge,
    pool: Ipv4Net,
    pub(super) firewall: Firewall,
    tasks: TaskTracker,
}

/// The lock is held during the set-up, so that no container starts before the rules exist.
#[derive(Debug)]
struct CachedBridge {
    name: String,
    bridge: Mutex<Option<Arc<Bridge>>>,
}

impl Networks {
    /// Checks that networks can be set up, and changes nothing.
    pub(super) async fn new(setup: &Setup) -> Result<Self, String> {
        let cached = |kind: &str| {
            let hash = InstanceKey::hash([kind, &setup.cluster].map(str::as_bytes)).to_string();
            CachedBridge {
                // The name of an interface has at most 15 characters.
                name: format!("{BRIDGE_PREFIX}n{}", &hash[..11]),
                bridge: Mutex::default(),
            }
        };
        let pool = setup.containers.parse_address_pool();
        let networks = Self {
            open: cached("open"),
            internal: cached("internal"),
            pool: pool.ok_or("containers.address_pool is invalid")?,
            firewall: Firewall::new(setup),
            tasks: setup.tasks.clone(),
        };
        Bridge::choose_subnet(&networks.open.name, networks.pool)
            .map_err(|error| error.to_string())?;
        forwarding::check().await?;
        Ok(networks)
    }

    /// Whether this cluster had a container on this machine since the machine started.
    pub(super) fn was_used(&self) -> bool {
        nix::net::if_::if_nametoindex(self.open.name.as_str()).is_ok()
    }

    /// Returns the bridge of a network, and creates it if it is missing.
    pub(super) async fn bridge(&self, network: Network) -> Result<Option<Arc<Bridge>>, Error> {
        let cached = match network {
            Network::Open => &self.open,
            Network::Internal => &self.internal,
            Network::Loopback => return Ok(None),
        };
        let mut known = cached.bridge.lock().await;
        if !known.as_ref().is_some_and(|bridge| bridge.exists()) {
            let name = cached.name.clone();
            let pool = self.pool;
            let bridge = blocking(&self.tasks, move || Bridge::open(&name, pool));
            let bridge = bridge.await.map_err(Error::node_fault)?;
            let is_open = network == Network::Open;
            self.firewall
                .add_bridge(bridge.name(), Some(bridge.gateway().into()), is_open)
                .await;
            forwarding::set_up(&bridge, is_open)
                .await
                .map_err(Error::node_fault)?;
            *known = Some(Arc::new(bridge));
        }
        if let Some(bridge) = known.as_ref().filter(|_| network == Network::Open)
            && container::is_ipv6_only()
            && !bridge.has_ipv6()
        {
            self.connect_ipv6(bridge).await;
        }
        Ok(known.clone())
    }

    /// Without its rules, a bridge gets no IPv6.
    async fn connect_ipv6(&self, bridge: &Bridge) {
        let connect = async {
            self.firewall.protect_ipv6(bridge.name()).await?;
            forwarding::set_up_ipv6(bridge).await?;
            bridge.enable_ipv6().map_err(|error| error.to_string())
        };
        if let Err(error) = Box::pin(connect).await {
            tracing::warn!(%error, "IPv6 for containers not set up; it needs ip6tables with the tables mangle and nat");
        }
    }

    /// Restores the rules that another program removed. Those that block come first.
    async fn restore_rules(&self) {
        self.firewall.refresh().await;
        for (cached, reaches_outside) in [(&self.open, true), (&self.internal, false)] {
            let known = cached.bridge.lock().await.clone();
            if let Some(bridge) = known.as_ref().filter(|bridge| bridge.has_ipv6()) {
                self.connect_ipv6(bridge).await;
            }
            if let Some(bridge) = known
                && !forwarding::is_set_up(&bridge, reaches_outside).await
                && let Err(error) = forwarding::set_up(&bridge, reaches_outside).await
            {
                tracing::warn!(%error, "rules of a container network not restored");
            }
        }
    }
}

/// Keeps the rules of the networks up to date.
pub(super) async fn maintain(native: Native) {
    loop {
        tokio::time::sleep(native.0.setup.settings.firewall_interval).await;
        native.0.networks.restore_rules().await;
    }
}
