//! Decides which addresses are trusted proxies.

use std::net::IpAddr;
use std::sync::Arc;

use config::settings::Network;

use crate::auth::Callers;

/// The addresses that `listen.trusted_proxies` covers. Function containers are excluded, because operators often list a
/// whole private range, which includes the containers' networks.
#[derive(Debug, Clone)]
pub(crate) struct TrustedProxies {
    networks: Arc<[Network]>,
    /// Knows the addresses of containers; `None` on a node without an inner listener.
    callers: Option<Arc<dyn Callers>>,
}

impl TrustedProxies {
    pub(crate) fn new(networks: impl Into<Arc<[Network]>>) -> Self {
        Self {
            networks: networks.into(),
            callers: None,
        }
    }

    pub(crate) fn exclude_containers(&mut self, callers: Arc<dyn Callers>) {
        self.callers = Some(callers);
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_container =
            |callers: &Arc<dyn Callers>| !address.is_loopback() && callers.is_container(address);
        self.networks
            .iter()
            .any(|network| network.contains(address))
            && !self.callers.as_ref().is_some_and(is_container)
    }
}
