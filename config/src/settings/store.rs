//! `[store]`: the config store.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::error::{NOT_SET, above_zero, is_host_and_port, require};
use super::field::section;
use super::{Error, Origin, Secret};

const ENDPOINTS_FILE: &str = "store.etcd.endpoints_file";

section! {
    /// The config store: etcd if it has endpoints, otherwise the embedded store of this node.
    pub struct StoreSettings {
        /// etcd, shared by the nodes of a cluster.
        pub etcd: EtcdSettings = EtcdSettings::default(),
    }
}

section! {
    /// etcd, shared by the nodes of a cluster.
    pub struct EtcdSettings {
        /// Client URLs of the etcd members. Without them or `endpoints_file`, the node uses its embedded store.
        pub endpoints: Vec<String> = Vec::new(),
        /// File with one client URL per line, as an alternative to `endpoints`. The node reloads it without a restart,
        /// and then starts with the first URL.
        pub endpoints_file: Option<PathBuf> = None,
        /// Prefix of all keys, before the cluster's ID.
        pub prefix: String = "hearth".into(),
        /// User name, if etcd requires one.
        pub user: Option<String> = None,
        /// Password of the user.
        pub password: Option<Secret> = None,
        /// CA certificate of `https` endpoints, in PEM format. Changes of this file, `cert_file` and `key_file` need no restart.
        pub ca_file: Option<PathBuf> = None,
        /// Client certificate, in PEM format. Requires `key_file`.
        pub cert_file: Option<PathBuf> = None,
        /// Private key of the client certificate, in PEM format.
        pub key_file: Option<PathBuf> = None,
        /// Time limit for an operation, including retries at other endpoints.
        #[serde(with = "super::duration_text")]
        pub operation_timeout: Duration = Duration::from_secs(3),
        /// Interval at which the watch requests a progress message from a silent server.
        #[serde(with = "super::duration_text")]
        pub watch_progress_interval: Duration = Duration::from_secs(2),
        /// Time without any message after which the watch is restarted.
        #[serde(with = "super::duration_text")]
        pub watch_silence_max: Duration = Duration::from_secs(6),
        /// Maximum delay between attempts to restart the watch.
        #[serde(with = "super::duration_text")]
        pub backoff_max: Duration = Duration::from_secs(2),
    }
}

impl StoreSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        self.etcd.check()
    }
}

impl EtcdSettings {
    /// Whether etcd is the config store.
    pub fn is_used(&self) -> bool {
        !self.endpoints.is_empty() || self.endpoints_file.is_some()
    }

    /// Parses and checks the text of `endpoints_file`.
    pub fn parse_endpoints(&self, file: &Path, text: &str) -> Result<Vec<String>, Error> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let endpoints: Vec<_> = lines.map(str::to_owned).collect();
        let expected = "one URL per line";
        let checked = require(!endpoints.is_empty(), ENDPOINTS_FILE, "empty", expected)
            .and_then(|()| self.check_endpoints(ENDPOINTS_FILE, &endpoints));
        match checked {
            Ok(()) => Ok(endpoints),
            Err(error) if error.key == ENDPOINTS_FILE => {
                Err(error.given_by(Origin::File(file.to_owned())))
            }
            Err(error) => Err(error),
        }
    }

    fn check(&self) -> Result<(), Error> {
        above_zero!("store.etcd", self: operation_timeout, watch_progress_interval, watch_silence_max, backoff_max);
        let show = protocol::time::format_duration(self.watch_silence_max);
        let longer = "longer than store.etcd.watch_progress_interval, ideally three times as long";
        require(
            self.watch_silence_max > self.watch_progress_interval,
            "store.etcd.watch_silence_max",
            show,
            longer,
        )?;
        if let Some(file) = &self.endpoints_file {
            let expected = "only one of store.etcd.endpoints and store.etcd.endpoints_file";
            require(
                self.endpoints.is_empty(),
                ENDPOINTS_FILE,
                file.display(),
                expected,
            )?;
        }
        let prefix = "a string without white space and without '/' at either end";
        let bare =
            !self.prefix.is_empty() && !self.prefix.starts_with('/') && !self.prefix.ends_with('/');
        let is_valid = bare
            && !self
                .prefix
                .contains(|letter: char| letter.is_whitespace() || letter.is_control());
        require(
            is_valid,
            "store.etcd.prefix",
            format!("{:?}", self.prefix),
            prefix,
        )?;
        let both = "both of store.etcd.user and store.etcd.password, or neither";
        match (&self.user, &self.password) {
            (Some(_), None) => return Err(Error::new("store.etcd.password", NOT_SET, both)),
            (None, Some(_)) => return Err(Error::new("store.etcd.user", NOT_SET, both)),
            _ => {}
        }
        let both = "both of store.etcd.cert_file and store.etcd.key_file, or neither";
        match (&self.cert_file, &self.key_file) {
            (Some(_), None) => return Err(Error::new("store.etcd.key_file", NOT_SET, both)),
            (None, Some(_)) => return Err(Error::new("store.etcd.cert_file", NOT_SET, both)),
            _ => {}
        }
        self.check_endpoints("store.etcd.endpoints", &self.endpoints)
    }

    fn check_endpoints(&self, key: &str, endpoints: &[String]) -> Result<(), Error> {
        let url = "a URL such as http://10.0.0.1:2379";
        for endpoint in endpoints {
            let shown = format!("{:?}", protocol::redact_url(endpoint));
            require(is_endpoint(endpoint), key, shown, url)?;
        }
        let is_https = |endpoint: &String| endpoint.starts_with("https://");
        if self.ca_file.is_none() && endpoints.iter().any(is_https) {
            let expected = "the file with the CA certificate of the https endpoints";
            return Err(Error::new("store.etcd.ca_file", NOT_SET, expected));
        }
        let uses_tls = self.ca_file.is_some() || self.cert_file.is_some();
        if let Some(plain) = endpoints
            .iter()
            .find(|endpoint| uses_tls && !is_https(endpoint))
        {
            let expected = "only https endpoints, because store.etcd.ca_file or cert_file is set";
            return Err(Error::new(key, format!("{plain:?}"), expected));
        }
        Ok(())
    }
}

/// Whether the text is `http://HOST:PORT` or the same with `https`, and no more.
fn is_endpoint(text: &str) -> bool {
    let rest = text
        .strip_prefix("http://")
        .or_else(|| text.strip_prefix("https://"));
    rest.is_some_and(is_host_and_port)
}
