//! `[queue.jetstream]`: NATS, which stores the queue in streams.

use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;

use super::error::{NOT_SET, above_zero, is_host_and_port, require};
use super::field::{section, size};
use super::{Error, Secret};

/// The possible numbers of replicas of a stream.
const REPLICAS: std::ops::RangeInclusive<u32> = 1..=5;

section! {
    /// NATS, for the backend `jetstream`.
    pub struct JetStreamSettings {
        /// NATS servers, as `nats://HOST:PORT`, or `tls://HOST:PORT` for TLS only. JetStream must be enabled.
        pub servers: Vec<String> = Vec::new(),
        /// User name, if NATS requires one.
        pub user: Option<String> = None,
        /// Password of the user.
        pub password: Option<Secret> = None,
        /// Token, if NATS requires one.
        pub token: Option<Secret> = None,
        /// Seed of the nkey (`SU…`), if NATS requires one.
        pub nkey: Option<Secret> = None,
        /// File with a user's JWT and seed, as `nsc` writes it.
        pub creds_file: Option<PathBuf> = None,
        /// CA certificate of the servers, in PEM format. Without it, the system's CA certificates are trusted.
        pub ca_file: Option<PathBuf> = None,
        /// Client certificate, in PEM format. Requires `key_file`.
        pub cert_file: Option<PathBuf> = None,
        /// Private key of the client certificate, in PEM format.
        pub key_file: Option<PathBuf> = None,
        /// Prefix of the stream names, before the cluster's ID.
        pub stream: String = "hearth".into(),
        /// Number of replicas of each stream, 1 to 5. More than 1 requires NATS 2.11. By default, new streams get 3 if
        /// NATS has at least three such servers and otherwise 1, and existing streams keep theirs.
        pub replicas: Option<u32> = None,
        /// Maximum number of queued events in NATS, from all nodes. Further events get 503.
        pub len_max: usize = 1_000_000,
        /// Maximum size of all queued events in NATS, from all nodes. Further events get 503.
        #[serde(with = "size")]
        pub bytes_max: ByteSize = ByteSize::gib(1),
        /// Time limit for a response from NATS, including reconnects. Afterwards, events get 503.
        #[serde(with = "super::duration_text")]
        pub operation_timeout: Duration = Duration::from_secs(3),
        /// Maximum number of events that are sent to NATS concurrently. Further ones wait, for at most `operation_timeout`.
        pub in_flight_max: usize = 1_024,
        /// Time without a heartbeat of a node after which other nodes take over its deliveries. A node sends five heartbeats in this time.
        #[serde(with = "super::duration_text")]
        pub session_timeout: Duration = Duration::from_secs(10),
        /// Interval at which a node searches the queue for deliveries that no live node holds.
        #[serde(with = "super::duration_text")]
        pub sweep_interval: Duration = Duration::from_mins(1),
    }
}

impl JetStreamSettings {
    pub(super) fn check(&self, is_used: bool) -> Result<(), Error> {
        above_zero!("queue.jetstream", self: len_max, bytes_max, operation_timeout, in_flight_max, session_timeout, sweep_interval);
        if let Some(replicas) = self.replicas {
            require(
                REPLICAS.contains(&replicas),
                "queue.jetstream.replicas",
                replicas,
                "a whole number from 1 to 5",
            )?;
        }
        let name = "a name of at most 32 letters, digits, '-' and '_'";
        let is_bare = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        require(
            (1..=32).contains(&self.stream.len()) && self.stream.bytes().all(is_bare),
            "queue.jetstream.stream",
            format!("{:?}", self.stream),
            name,
        )?;
        for server in &self.servers {
            require(
                is_server(server),
                "queue.jetstream.servers",
                format!("{server:?}"),
                "a URL such as nats://10.0.0.1:4222, without user and password",
            )?;
        }
        if is_used && self.servers.is_empty() {
            let expected = "at least one server, as queue.backend is jetstream";
            return Err(Error::new("queue.jetstream.servers", NOT_SET, expected));
        }
        self.check_identity()
    }

    /// Checks that at most one kind of credential is set, and that it is complete.
    fn check_identity(&self) -> Result<(), Error> {
        let pairs = [
            (
                "user",
                self.user.is_some(),
                "password",
                self.password.is_some(),
            ),
            (
                "cert_file",
                self.cert_file.is_some(),
                "key_file",
                self.key_file.is_some(),
            ),
        ];
        for (one, has_one, other, has_other) in pairs {
            if has_one != has_other {
                let missing = if has_one { other } else { one };
                let key = format!("queue.jetstream.{missing}");
                let one = format!("queue.jetstream.{one}");
                let other = format!("queue.jetstream.{other}");
                let both = format!("both of {one} and {other}, or neither");
                return Err(Error::new(key, NOT_SET, both));
            }
        }
        let credentials = [
            ("user", self.user.is_some()),
            ("token", self.token.is_some()),
            ("nkey", self.nkey.is_some()),
            ("creds_file", self.creds_file.is_some()),
        ];
        let mut set = credentials
            .iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(name, _)| name);
        match (set.next(), set.next()) {
            (Some(first), Some(second)) => Err(Error::new(
                format!("queue.jetstream.{second}"),
                "set",
                format!(
                    "only one of user, token, nkey and creds_file, but queue.jetstream.{first} is set too"
                ),
            )),
            _ => Ok(()),
        }
    }
}

/// Whether the text is `nats://HOST:PORT` or the same with `tls`, and no more.
fn is_server(text: &str) -> bool {
    let rest = text
        .strip_prefix("nats://")
        .or_else(|| text.strip_prefix("tls://"));
    rest.is_some_and(is_host_and_port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_jetstream_settings_are_refused() {
        let check = |change: fn(&mut JetStreamSettings), expected: &str| {
            let mut settings = JetStreamSettings {
                servers: vec!["nats://10.0.0.1:4222".into()],
                ..JetStreamSettings::default()
            };
            change(&mut settings);
            let error = settings.check(true).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        check(
            |all| all.servers.clear(),
            "queue.jetstream.servers is not set",
        );
        check(|all| all.servers = vec!["http://a:1".into()], "http://a:1");
        check(
            |all| all.servers = vec!["nats://u:p@a:1".into()],
            "without user",
        );
        check(
            |all| all.stream = "a.b".into(),
            "queue.jetstream.stream is \"a.b\"",
        );
        check(|all| all.stream = String::new(), "queue.jetstream.stream");
        check(
            |all| all.replicas = Some(6),
            "queue.jetstream.replicas is 6",
        );
        check(|all| all.len_max = 0, "queue.jetstream.len_max");
        check(
            |all| all.user = Some("a".into()),
            "queue.jetstream.password is not set",
        );
        check(
            |all| all.key_file = Some("a".into()),
            "queue.jetstream.cert_file is not set",
        );
        check(
            |all| {
                all.token = Some(Secret::new("a"));
                all.nkey = Some(Secret::new("b"));
            },
            "queue.jetstream.token is set",
        );
        JetStreamSettings::default().check(false).unwrap();
    }
}
