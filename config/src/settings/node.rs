//! `[node]`: identity, data directory, start and shutdown of the node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use protocol::label;

use super::Error;
use super::error::{CheckAboveZero, above_zero, is_host, is_name, require};
use super::field::section;

section! {
    /// Identity, data directory, start and shutdown of the node.
    pub struct NodeSettings {
        /// Name of the node in headers and logs: letters, digits, '.', '-' and '_'.
        pub name: String = "node".into(),
        /// Directory for the node's ID, generation, snapshot and embedded store, created if missing. Defaults to
        /// `.hearth` in the project root: the nearest enclosing directory that contains `.hearth` or `hearth.toml`, or
        /// else the current directory. An existing `hearth-data` in the current directory or the project root takes
        /// precedence.
        pub data_dir: PathBuf = ".hearth".into(),
        /// Host at which peers reach the node. Defaults to the host of `listen.peer`.
        pub advertise: Option<String> = None,
        /// Failure domain of the node, such as a rack or an availability zone: up to 63 letters, digits, '.', '-' and '_'. The instances of `scaling.min` are spread over zones.
        pub zone: Option<String> = None,
        /// Labels of the node, which the `placement` of a function selects: at most 16, with names and values of up to 63 letters, digits, '.', '-' and '_'. Names are lower case, and may have '/'.
        pub labels: BTreeMap<String, String> = BTreeMap::new(),
        /// Number of CPUs that the node advertises, such as 1.5. This guides placement and is not a limit. Defaults to
        /// the lower of the node's CPU affinity and its cgroup's CPU quota.
        pub processors: Option<f64> = None,
        /// Time limit for the start of an instance. It is added to the deadline of each request.
        #[serde(with = "super::duration_text")]
        pub start_timeout: Duration = Duration::from_secs(30),
        /// Time that a draining node waits for requests and deliveries in flight. Without it, the node first waits up to 15 minutes for running jobs and, if it has a peer, for replacement instances and running calls. The rest of the drain then takes up to 30 s.
        #[serde(with = "super::duration_text")]
        pub drain_timeout: Option<Duration> = None,
        /// Time for which a draining node still accepts requests, so that peers and load balancers can learn that it is draining.
        #[serde(with = "super::duration_text")]
        pub drain_delay: Duration = Duration::from_secs(1),
        /// Whether to serve `POST /debug/actors/{name}/kill`, for fault injection tests.
        pub debug_kill: bool = false,
    }
}

impl NodeSettings {
    /// The time that a draining node waits for requests and deliveries in flight.
    pub fn drain_timeout(&self) -> Duration {
        self.drain_timeout.unwrap_or(Duration::from_secs(30))
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("node", self: start_timeout);
        self.drain_timeout().check("node.drain_timeout")?;
        let name = "a name of at most 64 letters, digits, '.', '-' and '_' that begins with a letter or digit";
        require(
            is_name(&self.name, 64),
            "node.name",
            format!("{:?}", self.name),
            name,
        )?;
        require(
            !self.data_dir.as_os_str().is_empty(),
            "node.data_dir",
            "\"\"",
            "a path",
        )?;
        self.check_placement()?;
        let Some(host) = &self.advertise else {
            return Ok(());
        };
        let unspecified = host
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_unspecified());
        let expected = "the host name or address at which peers reach this node, without a port";
        require(
            is_host(host) && !unspecified,
            "node.advertise",
            format!("{host:?}"),
            expected,
        )
    }

    fn check_placement(&self) -> Result<(), Error> {
        if let Some(zone) = &self.zone {
            let shown = format!("{zone:?}");
            require(
                label::is_value(zone),
                "node.zone",
                shown,
                label::VALUE_EXPECTED,
            )?;
        }
        if let Some(count) = self.processors {
            let is_in_range = (0.01..=100_000.0).contains(&count);
            require(is_in_range, "node.processors", count, "0.01 to 100000")?;
        }
        label::check(&self.labels)
            .map_err(|invalid| Error::new("node.labels", invalid.found, invalid.expected))
    }
}
