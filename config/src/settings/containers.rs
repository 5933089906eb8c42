//! `[containers]`: the runtime that runs functions of type `container`, and what it prepares ahead of a start.

use bytesize::ByteSize;
use ipnet::Ipv4Net;
use protocol::Function;
use serde::{Deserialize, Serialize};

use super::Error;
use super::error::require;
use super::field::{Kind, Setting, section, size};

section! {
    /// The runtime of functions of type `container`.
    pub struct ContainersSettings {
        /// Container runtime: `native` is built into the node, and `engine` is Docker or Podman. `auto` selects the
        /// native runtime if the node has the required privileges and neither `docker.host` nor `docker.network` is
        /// set, and the engine otherwise.
        pub runtime: ContainerRuntime = ContainerRuntime::Auto,
        /// Number of network sandboxes that the node creates in advance for each network in use. 0 disables this.
        pub spare_sandboxes: usize = 4,
        /// Maximum number of containers that the native runtime creates in advance, without starting their program, for
        /// functions that started an instance within the last minute. 0 disables this.
        pub spare_containers_max: usize = 8,
        /// Disk space that the node keeps free by stopping the containers that have written the most. Stored logs also
        /// stop growing when only this much is free. Defaults to 10% of the disk, at most 2 GiB. 0 disables the
        /// reserve.
        #[serde(with = "size::option")]
        pub disk_reserve: Option<ByteSize> = None,
        /// IPv4 range from which the native runtime allocates a free /22 subnet for each of its networks. Functions
        /// cannot reach other machines in these subnets.
        pub address_pool: String = "10.213.0.0/16".into(),
        /// Maximum connections to private names (`NAME.internal`) per space on this node, counting both those from
        /// local instances and those to local workers. 0 rejects all connections.
        pub private_connections_max: usize = 2048,
        /// Registries that the native runtime calls without TLS, such as `["registry.internal:5000"]`. Registries on loopback need no entry.
        pub insecure_registries: Vec<String> = Vec::new(),
        /// Linux capabilities that members may put into `sandbox.capabilities`, with `auth.mode = "required"`. Only admins grant others. `ALL` lets members grant any, which makes them root on the machine.
        pub member_capabilities: Vec<String> = harmless_capabilities(),
        /// Whether members' new containers are rejected while this node cannot set the rules of `docker.firewall`, with
        /// `auth.mode = "required"`. `false` accepts that they can reach the store and every service on the machine.
        pub require_firewall: bool = true,
        /// Whether members' new containers are rejected while the native runtime cannot create user namespaces, with
        /// `auth.mode = "required"`. `false` accepts that root in a container is root on the machine.
        pub require_user_namespaces: bool = true,
    }
}

/// `NET_BIND_SERVICE` concerns only the ports of the container's own network.
fn harmless_capabilities() -> Vec<String> {
    let names = Function::SERVER_CAPABILITIES.into_iter();
    let names = names.chain(["NET_BIND_SERVICE"]);
    names.map(str::to_owned).collect()
}

/// What runs containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ContainerRuntime {
    /// The native runtime where it can be used, otherwise the engine.
    Auto,
    /// Docker or Podman.
    Engine,
    /// The node itself.
    Native,
}

impl Setting for ContainerRuntime {
    const KIND: Kind = Kind::Choice(&["auto", "engine", "native"]);
}

/// Spares share a subnet of 1,021 addresses with running instances.
const SPARES_MAX: usize = 128;

impl ContainersSettings {
    /// The network of `address_pool`; `None` if it is invalid.
    pub fn parse_address_pool(&self) -> Option<Ipv4Net> {
        let (address, prefix_len) = self.address_pool.split_once('/')?;
        let pool = Ipv4Net::new(address.parse().ok()?, prefix_len.parse().ok()?).ok()?;
        ((8..=22).contains(&pool.prefix_len()) && pool == pool.trunc()).then_some(pool)
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        for (key, count) in [
            ("containers.spare_sandboxes", self.spare_sandboxes),
            ("containers.spare_containers_max", self.spare_containers_max),
        ] {
            require(count <= SPARES_MAX, key, count, "a number from 0 to 128")?;
        }
        for registry in &self.insecure_registries {
            require(
                !registry.is_empty() && !registry.contains(['/', ' ']),
                "containers.insecure_registries",
                format!("{registry:?}"),
                "HOST or HOST:PORT",
            )?;
        }
        for name in &self.member_capabilities {
            require(
                !name.is_empty() && name.chars().all(|c| c.is_ascii_uppercase() || c == '_'),
                "containers.member_capabilities",
                format!("{name:?}"),
                "a name such as NET_RAW",
            )?;
        }
        require(
            self.parse_address_pool().is_some(),
            "containers.address_pool",
            format!("{:?}", self.address_pool),
            "the first address of an IPv4 network and a prefix length from 8 to 22, such as 10.213.0.0/16",
        )
    }
}
