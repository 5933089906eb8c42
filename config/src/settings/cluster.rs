//! `[cluster]`: cluster membership, gossip and connections to peers.

use std::path::PathBuf;
use std::time::Duration;

use super::error::{above_zero, is_host_and_port, is_name, require};
use super::field::section;
use super::{Error, Secret, secret};

/// The minimum length of a cluster secret, in bytes.
const SECRET_BYTES_MIN: usize = 32;

/// The maximum number of secrets in the file. A rotation needs two.
pub const SECRETS_MAX: usize = 4;

section! {
    /// Cluster membership, gossip and connections to peers.
    pub struct ClusterSettings {
        /// ID of the cluster. The node ignores nodes with another ID. It prefixes all stored keys, so never change it in an existing cluster.
        pub id: String = "hearth".into(),
        /// Name of the cluster in the titles of alerts, such as `production`. It can be changed at any time. Without it, they show `cluster.id`.
        pub display_name: Option<String> = None,
        /// File with the cluster's secrets, one per line, each of at least 32 bytes without surrounding white space. Nodes encrypt with the first
        /// secret and decrypt with all of them (see `hearth cluster rotate-secret`). Without a file, the node creates its own secret and cannot join others.
        pub secret_file: Option<PathBuf> = None,
        /// Interval at which the node checks the secrets file for changes, which need no restart.
        #[serde(with = "super::duration_text")]
        pub secret_reload_interval: Duration = Duration::from_secs(2),
        /// Addresses of peers, `HOST:PORT`, through which the node joins the cluster. Optional with etcd and `secret_file`: nodes then find each other in the store.
        pub seeds: Vec<String> = Vec::new(),
        /// Interval between gossip rounds. In clusters of more than 8 nodes, it automatically grows to up to 4 times
        /// this value, but not beyond 800 ms.
        #[serde(with = "super::duration_text")]
        pub gossip_interval: Duration = Duration::from_millis(200),
        /// Threshold of the phi accrual failure detector. With a higher value, it takes longer to declare a silent node
        /// dead.
        pub phi_threshold: f64 = 8.0,
        /// Time for which the state of a dead node is kept.
        #[serde(with = "super::duration_text")]
        pub dead_node_grace: Duration = Duration::from_mins(10),
        /// Maximum number of instance keys for which a node gossips hints about warm instances.
        pub hints_max: usize = 300,
        /// Maximum number of images that a node gossips.
        pub images_max: usize = 300,
        /// Interval between probes of a peer with invocations in flight, and time limit for each probe.
        #[serde(with = "super::duration_text")]
        pub probe_interval: Duration = Duration::from_millis(250),
        /// Failed probes after which invocations are no longer routed to a peer.
        pub probe_misses_max: u32 = 2,
        /// Time limit for connecting to a peer that does not respond. While the peer responds on other connections, a
        /// call keeps waiting.
        #[serde(with = "super::duration_text")]
        pub connect_timeout: Duration = Duration::from_secs(1),
        /// Maximum idle connections to one peer. Beyond 64 each, all peers together keep at most twice this number,
        /// or an eighth of the open file limit.
        pub idle_connections_max: usize = 2048,
        /// Maximum open connections from peers to this node. Further calls go to another node or get 503. The
        /// calls of one function can use about 85% of them.
        pub peer_connections_max: usize = 4096,
    }
}

impl ClusterSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("cluster", self: secret_reload_interval, gossip_interval, dead_node_grace, hints_max, images_max, probe_interval, probe_misses_max,
            connect_timeout, idle_connections_max, peer_connections_max);
        let name = "a name of at most 64 letters, digits, '.', '-' and '_' that begins with a letter or digit";
        require(
            is_name(&self.id, 64),
            "cluster.id",
            format!("{:?}", self.id),
            name,
        )?;
        if let Some(name) = &self.display_name {
            require(
                !name.trim().is_empty() && name.len() <= 64 && !name.contains(char::is_control),
                "cluster.display_name",
                format!("{name:?}"),
                "one line of text, of at most 64 bytes",
            )?;
        }
        let phi = "a number from 1 to 20";
        require(
            (1.0..=20.0).contains(&self.phi_threshold),
            "cluster.phi_threshold",
            self.phi_threshold,
            phi,
        )?;
        for seed in &self.seeds {
            require(
                is_host_and_port(seed),
                "cluster.seeds",
                format!("{seed:?}"),
                "HOST:PORT of a peer, such as 10.0.0.2:7400",
            )?;
        }
        Ok(())
    }

    /// Reads the cluster's secrets from their file, in the order of the file. Returns none if no file is set.
    ///
    /// # Errors
    /// When the file cannot be read, is not UTF-8, or has no secret, more than [`SECRETS_MAX`], a duplicate, or one of fewer than 32 bytes
    /// without surrounding white space.
    pub fn read_secrets(&self) -> Result<Vec<Secret>, Error> {
        secret::read_lines(
            self.secret_file.as_deref(),
            "cluster.secret_file",
            SECRET_BYTES_MIN,
            SECRETS_MAX,
        )
    }
}
