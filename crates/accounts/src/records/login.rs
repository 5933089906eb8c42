//! `logins/<subject>`: failed logins of an account or address.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::user::Email;
use super::{Millis, hash};

/// The prefix of failed logins.
pub const PREFIX: &str = "logins/";

/// The stored count of failed logins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) failures: u32,
    pub(crate) last_at_ms: Millis,
}

/// The subject of an account, even of one that does not exist: throttling must not reveal which accounts exist.
pub(crate) fn account(email: &Email) -> String {
    format!("a-{}", email.hash())
}

/// The subject of an address. IPv6 addresses are grouped by /64, because a client usually controls the whole prefix.
pub(crate) fn address(address: IpAddr) -> String {
    let text = match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            format!("{a:x}:{b:x}:{c:x}:{d:x}")
        }
    };
    format!("i-{}", hash(text))
}

/// Whether a subject is an address.
pub(crate) fn is_address(subject: &str) -> bool {
    subject.starts_with("i-")
}

/// The key of the record of a subject's failed logins.
pub(crate) fn record_key(subject: &str) -> String {
    format!("{PREFIX}{subject}")
}
