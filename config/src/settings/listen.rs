//! `[listen]`: listen addresses of the node.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::error::require;
use super::field::section;
use super::{Error, Network};

section! {
    /// Listen addresses. Port 0 selects any free port.
    pub struct ListenSettings {
        /// Address of the functions API, which runs invocations (`POST /invoke`).
        pub functions: SocketAddr = loopback(3000),
        /// Address of the events API, which accepts events.
        pub events: SocketAddr = loopback(4000),
        /// Address of the config API, which manages records and reports status and metrics.
        pub config: SocketAddr = loopback(4001),
        /// Address that serves only domains, with plain HTTP, such as `0.0.0.0:80`. It redirects to `listen.https` once a host has a certificate.
        pub http: Option<SocketAddr> = None,
        /// Address that serves only domains, with TLS, such as `0.0.0.0:443`.
        pub https: Option<SocketAddr> = None,
        /// Address for peers, TCP and UDP.
        pub peer: SocketAddr = loopback(7400),
        /// Port at which functions reach their node (`HEARTH_URL`), on 127.0.0.1 and on the gateway of the containers' network. 0 selects a port from 28000 to 32699 that depends on the node's ID.
        pub inner_port: u16 = 0,
        /// Addresses and networks (`10.0.0.0/8`) of trusted proxies and load balancers. The node accepts
        /// `X-Forwarded-For`, `-Proto` and `-Host` only from these. It falls back to `Forwarded` if there is no
        /// `X-Forwarded-For`.
        pub trusted_proxies: Vec<String> = Vec::new(),
        /// Origins of CloudEvents senders whose webhook handshake (`OPTIONS` with `WebHook-Request-Origin`) the events API accepts; `*` means any. This grants no access: events still need a credential.
        pub webhook_origins: Vec<String> = vec!["*".to_owned()],
    }
}

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

impl ListenSettings {
    /// The client listeners, by key.
    pub(super) fn client_listeners(&self) -> [(&'static str, SocketAddr); 3] {
        [
            ("listen.functions", self.functions),
            ("listen.events", self.events),
            ("listen.config", self.config),
        ]
    }

    /// The configured listeners that serve only domains, by key.
    pub fn domain_listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        let http = self.http.map(|address| ("listen.http", address));
        let https = self.https.map(|address| ("listen.https", address));
        http.into_iter().chain(https).collect()
    }

    /// The networks of [`ListenSettings::trusted_proxies`]. [`Settings::validate`](super::Settings::validate) has checked them.
    pub fn trusted_networks(&self) -> Vec<Network> {
        let networks = self.trusted_proxies.iter();
        networks
            .filter_map(|network| network.parse().ok())
            .collect()
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        for network in &self.trusted_proxies {
            require(
                network.parse::<Network>().is_ok(),
                "listen.trusted_proxies",
                network,
                "an address, or a network in CIDR notation such as 10.0.0.0/8",
            )?;
        }
        let mut all = vec![
            ("listen.functions", self.functions),
            ("listen.events", self.events),
            ("listen.config", self.config),
            ("listen.peer", self.peer),
        ];
        all.extend(self.domain_listeners());
        for (index, (key, address)) in all.iter().enumerate() {
            let duplicate = all[..index]
                .iter()
                .find(|(_, other)| address.port() != 0 && address == other);
            if let Some((other, _)) = duplicate {
                return Err(Error::new(
                    *key,
                    address,
                    format!("an address that differs from {other}"),
                ));
            }
        }
        Ok(())
    }
}
