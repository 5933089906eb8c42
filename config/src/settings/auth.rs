//! `[auth]`: authentication, accounts, sessions and API keys.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::error::{above_zero, require};
use super::field::{Kind, Setting, section};
use super::{Error, Secret, secret};

section! {
    /// Authentication, accounts, sessions and API keys.
    pub struct AuthSettings {
        /// Whether requests need a credential: `required` or `off`. `off` is allowed only if all client listeners are on loopback.
        pub mode: AuthMode = AuthMode::default(),
        /// File with the administrator's bearer token, at least 16 bytes. The token has all permissions and no account. Without it, create the first admin with the one-time token in the log.
        pub admin_token_file: Option<PathBuf> = None,
        /// Origins of web pages that may use the functions and config APIs, besides the node's own.
        pub origins: Vec<String> = Vec::new(),
        /// Who may create accounts: `admin` or `open` (everybody). Without authentication, whoever may change the configuration counts as an admin.
        pub sign_up: SignUp = SignUp::default(),
        /// Whether users can sign up and log in with a password. If disabled, they sign in through `oidc.issuer`, and a
        /// password set by `hearth admin recover` works for one hour.
        pub passwords: bool = true,
        /// Lifetime of a token. Clients refresh it afterwards.
        #[serde(with = "super::duration_text")]
        pub token_ttl: Duration = Duration::from_mins(15),
        /// Time after which a session expires unless it is refreshed.
        #[serde(with = "super::duration_text")]
        pub refresh_ttl: Duration = Duration::from_hours(30 * 24),
        /// Age at which the cluster rotates its token signing key.
        #[serde(with = "super::duration_text")]
        pub signing_key_age: Duration = Duration::from_hours(30 * 24),
        /// Maximum number of verified tokens in this node's cache.
        pub tokens_cached_max: usize = 10_000,
        /// Maximum concurrent lookups in the config store for credentials that this node does not know yet. Further requests get 503.
        pub asks_max: usize = 16,
        /// Maximum sessions per user, at most 50. Another login revokes the oldest session.
        pub sessions_per_user_max: usize = 20,
        /// Maximum API keys per user, at most 50.
        pub keys_per_user_max: usize = 50,
        /// Maximum concurrent password hashes on this node. Each needs one CPU and 19 MiB for about 20 ms.
        pub hashes_max: usize = 2,
        /// Maximum logins and sign-ups that wait for a password hash. Further ones get 503.
        pub hashes_waiting_max: usize = 32,
        /// Failed logins of one account or address before further logins are delayed.
        pub login_failures_max: u32 = 5,
        /// Initial delay of a throttled login. It doubles with each further failure.
        #[serde(with = "super::duration_text")]
        pub login_delay: Duration = Duration::from_secs(1),
        /// Maximum delay of a login.
        #[serde(with = "super::duration_text")]
        pub login_delay_max: Duration = Duration::from_mins(1),
        /// Time after the last failed login at which the failure count resets.
        #[serde(with = "super::duration_text")]
        pub login_memory: Duration = Duration::from_mins(15),
        /// Maximum number of accounts and addresses whose failed logins are tracked. Above this limit, only addresses
        /// are tracked, and the oldest entries are evicted first.
        pub login_subjects_max: usize = 20_000,
        /// Interval at which a node removes expired sessions, signing keys and failed logins.
        #[serde(with = "super::duration_text")]
        pub sweep_interval: Duration = Duration::from_mins(1),
        /// Interval at which a node cleans up after deleted users. It completes interrupted deletions, and removes
        /// records created by requests that were authorized before the deletion.
        #[serde(with = "super::duration_text")]
        pub deletion_interval: Duration = Duration::from_secs(5),
        /// Retention period of audit log entries.
        #[serde(with = "super::duration_text")]
        pub audit_max_age: Duration = Duration::from_hours(90 * 24),
        /// Maximum number of audit log entries, at most 200,000. Above this limit, the oldest entries of the user with
        /// the most entries in one space are deleted.
        pub audit_entries_max: usize = 20_000,
    }
}

/// Whether requests need a credential.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthMode {
    /// Only changes by other local users need a credential. Client listeners must be on loopback.
    #[default]
    Off,
    /// All requests need a credential, except status and readiness checks.
    Required,
}

impl Setting for AuthMode {
    const KIND: Kind = Kind::Choice(&["off", "required"]);
}

/// Who may create accounts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SignUp {
    /// Everybody.
    Open,
    /// Admins only.
    #[default]
    Admin,
}

impl Setting for SignUp {
    const KIND: Kind = Kind::Choice(&["open", "admin"]);
}

/// Maximum sessions or keys per user. One transaction deletes all of them, so together they must fit within
/// `store::OPERATIONS_MAX`.
const OWNED_MAX: usize = 50;

/// A node reads the whole audit log to trim it.
const AUDIT_ENTRIES_MAX: usize = 200_000;

impl AuthSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("auth", self: token_ttl, refresh_ttl, signing_key_age, tokens_cached_max, asks_max);
        above_zero!("auth", self: sessions_per_user_max, keys_per_user_max, hashes_max, hashes_waiting_max);
        above_zero!("auth", self: login_failures_max, login_delay, login_delay_max, login_memory, login_subjects_max);
        above_zero!("auth", self: sweep_interval, deletion_interval, audit_max_age, audit_entries_max);
        require(
            self.audit_entries_max <= AUDIT_ENTRIES_MAX,
            "auth.audit_entries_max",
            self.audit_entries_max,
            "at most 200000",
        )?;
        for (key, value) in [
            ("auth.sessions_per_user_max", self.sessions_per_user_max),
            ("auth.keys_per_user_max", self.keys_per_user_max),
        ] {
            require(value <= OWNED_MAX, key, value, "at most 50")?;
        }
        require(
            self.signing_key_age >= self.token_ttl * 2,
            "auth.signing_key_age",
            protocol::time::format_duration(self.signing_key_age),
            "at least twice auth.token_ttl",
        )?;
        for origin in &self.origins {
            let host = origin
                .strip_prefix("http://")
                .or_else(|| origin.strip_prefix("https://"));
            let is_origin = host.is_some_and(|host| {
                !host.is_empty() && !host.contains(['/', '?', '#', '@', ' ', '*'])
            });
            require(
                is_origin,
                "auth.origins",
                format!("{origin:?}"),
                "an origin such as https://console.example.com, without a path",
            )?;
        }
        Ok(())
    }

    /// Reads the administrator's token from its file. Returns `None` if no file is set.
    ///
    /// # Errors
    /// When the file cannot be read, is not UTF-8, or has fewer than 16 bytes without surrounding white space.
    pub fn read_admin_token(&self) -> Result<Option<Secret>, Error> {
        secret::read(
            self.admin_token_file.as_deref(),
            "auth.admin_token_file",
            16,
        )
    }
}
