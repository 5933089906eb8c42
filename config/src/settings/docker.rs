//! `[docker]`: functions of type `container`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;

use super::error::{above_zero, is_name, require};
use super::field::{section, size};
use super::{Error, FirewallException, Secret};

section! {
    /// Functions of type `container`.
    pub struct DockerSettings {
        /// URL of the container engine: `unix:///PATH` or `tcp://HOST:PORT`. Defaults to the first of these that
        /// exists: `DOCKER_HOST`, the current Docker context, `/var/run/docker.sock`, the rootless Docker socket, a
        /// Podman socket. `hearth node` prefers `/var/run/docker.sock`.
        pub host: Option<String> = None,
        /// Time limit for a request to the engine, except pulls.
        #[serde(with = "super::duration_text")]
        pub call_timeout: Duration = Duration::from_secs(20),
        /// Maximum concurrent requests to the engine. As many image transfers can run besides.
        pub calls_max: usize = 16,
        /// How long a pull may go without receiving data. Also the time limit for importing or exporting an image.
        #[serde(with = "super::duration_text")]
        pub pull_timeout: Duration = Duration::from_mins(5),
        /// Time limit for resolving a tag at a registry.
        #[serde(with = "super::duration_text")]
        pub resolve_timeout: Duration = Duration::from_secs(10),
        /// Network of function containers, created if missing. The cluster's ID is appended to its name.
        pub network: String = "hearth".into(),
        /// Whether to restrict function containers with `iptables` rules. The rules block services on this machine
        /// except the node itself, the store, the queue, and the cluster's peer ports. With `auth.mode = "required"`,
        /// they also block link-local addresses. See also `containers.require_firewall`.
        pub firewall: bool = true,
        /// Destinations on other machines that function containers may reach despite the firewall, as `ADDRESS[/BITS][:PORT]`, such as `["10.0.0.5:4222", "[fd00::5]:4222"]`. `169.254.0.0/16` opens all link-local addresses.
        pub firewall_allow: Vec<String> = Vec::new(),
        /// Interval at which the node looks up the addresses of the store, the queue and its peers for the firewall, and restores rules that another program removed.
        #[serde(with = "super::duration_text")]
        pub firewall_interval: Duration = Duration::from_secs(10),
        /// TCP ports of this machine that function containers may reach despite the firewall, such as `[5432]`.
        pub host_ports: Vec<String> = Vec::new(),
        /// Maximum processes and threads per instance, unless its function sets `limits.threads`.
        pub pids_max: i64 = 1024,
        /// Maximum disk space for images that this node pulled. Above this limit, unused images are removed.
        #[serde(with = "size")]
        pub image_disk_max: ByteSize = ByteSize::gib(20),
        /// Interval between connection attempts after the engine was unreachable or failed.
        #[serde(with = "super::duration_text")]
        pub retry_interval: Duration = Duration::from_secs(1),
        /// Credentials file of the Docker client (`config.json`), for registries that are not in `docker.registries`. The node reads it, and runs its credential helpers, at each pull, so renewed tokens take effect immediately.
        pub credentials_file: Option<PathBuf> = None,
        /// Credentials by registry host. Docker Hub is `docker.io`.
        pub registries: BTreeMap<String, RegistrySettings> = BTreeMap::new(),
        /// Spaces that may use imported images and the node's registry credentials, with `auth.mode = "required"`; `*`
        /// means all. Defaults to all spaces except the personal spaces of non-admin users.
        pub spaces: Vec<String> = Vec::new(),
    }
}

section! {
    /// Credentials for one registry.
    pub struct RegistrySettings {
        /// User name.
        pub user: String = String::new(),
        /// Password or token.
        pub password: Secret = Secret::default(),
    }
}

impl DockerSettings {
    /// Whether a node can connect to an engine at this URL.
    pub fn is_engine_url(text: &str) -> bool {
        let schemes = ["unix:///", "tcp://", "http://"].iter();
        let mut rests = schemes.filter_map(|scheme| text.strip_prefix(scheme));
        rests.any(|rest| !rest.is_empty())
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("docker", self: call_timeout, calls_max, pull_timeout, resolve_timeout, pids_max, image_disk_max, retry_interval, firewall_interval);
        for entry in &self.firewall_allow {
            require(
                FirewallException::parse(entry).is_some(),
                "docker.firewall_allow",
                format!("{entry:?}"),
                "an IP address or network with an optional port, such as 10.0.0.0/24:4222",
            )?;
        }
        for port in &self.host_ports {
            require(
                port.parse::<u16>().is_ok_and(|port| port > 0),
                "docker.host_ports",
                format!("{port:?}"),
                "a port from 1 to 65535",
            )?;
        }
        for space in &self.spaces {
            require(
                space == "*" || space.parse::<protocol::Space>().is_ok(),
                "docker.spaces",
                format!("{space:?}"),
                "the name of a space, or *",
            )?;
        }
        if let Some(host) = &self.host {
            require(
                Self::is_engine_url(host),
                "docker.host",
                format!("{host:?}"),
                "unix:///PATH or tcp://HOST:PORT",
            )?;
        }
        let name = "a name of at most 64 letters, digits, '.', '-' and '_' that begins with a letter or digit";
        require(
            is_name(&self.network, 64),
            "docker.network",
            format!("{:?}", self.network),
            name,
        )
    }
}
