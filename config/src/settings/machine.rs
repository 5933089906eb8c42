//! `[machine]`: managed etcd, certificates and joining, in a cluster created with `hearth cluster init`.

use std::path::PathBuf;
use std::time::Duration;

use super::Error;
use super::error::{above_zero, require};
use super::field::section;

section! {
    /// Managed etcd, certificates and joining. `hearth cluster init` and `hearth cluster join` write these settings.
    pub struct MachineSettings {
        /// Whether the node lets other machines join, renews its certificate and runs an etcd member, using the files
        /// in `cluster/` in its data directory.
        pub managed: bool = false,
        /// Port at which machines join and exchange their credentials, on the host of `listen.peer`.
        pub port: u16 = 7401,
        /// etcd client port, on the host of `listen.peer`.
        pub etcd_client_port: u16 = 7402,
        /// etcd peer port, on the host of `listen.peer`.
        pub etcd_peer_port: u16 = 7403,
        /// Name or path of the `etcd` executable, version 3.4 or later.
        pub etcd_program: PathBuf = "etcd".into(),
        /// File to which the node writes the cluster's CA certificate for clients, in PEM format.
        pub ca_file: Option<PathBuf> = None,
        /// Time for which the node's certificate is valid. The node renews it after half of that time.
        #[serde(with = "super::duration_text")]
        pub certificate_lifetime: Duration = Duration::from_hours(90 * 24),
        /// Interval at which a member of etcd saves a snapshot in `etcd-snapshots/` of the data directory. The last three are kept.
        #[serde(with = "super::duration_text")]
        pub snapshot_interval: Duration = Duration::from_hours(6),
        /// Interval at which a member of etcd is defragmented, if more than half of its file is unused.
        #[serde(with = "super::duration_text")]
        pub defragment_interval: Duration = Duration::from_hours(1),
    }
}

impl MachineSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("machine", self: snapshot_interval, defragment_interval);
        for (key, port) in [
            ("machine.port", self.port),
            ("machine.etcd_client_port", self.etcd_client_port),
            ("machine.etcd_peer_port", self.etcd_peer_port),
        ] {
            require(port != 0, key, port, "a port from 1 to 65535")?;
        }
        require(
            self.certificate_lifetime >= Duration::from_secs(10),
            "machine.certificate_lifetime",
            protocol::time::format_duration(self.certificate_lifetime),
            "at least 10s",
        )
    }
}
