//! The proof that a recovery has replaced a cluster, which stops the machines that it left behind.

use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use crate::Error;
use crate::roster::Machine;
use crate::state::Membership;

/// What a recovered cluster tells its former machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notice {
    /// The address of the machine on which the cluster was recovered.
    host: String,
    /// The time of the recovery in RFC 3339 format.
    time: String,
    /// An HMAC under the former CA's key. Removing a machine rotates that key, so a removed machine cannot forge a
    /// notice.
    proof: String,
}

/// A notice that some machines have not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingNotice {
    pub(crate) notice: Notice,
    pub(crate) machines: Vec<Machine>,
    /// When it was made, in milliseconds since 1970.
    pub(crate) made_at_ms: u64,
}

impl Notice {
    pub(crate) fn new(former: &Membership, host: &str) -> Self {
        let mut notice = Self {
            host: host.to_owned(),
            time: humantime::format_rfc3339_seconds(support::clock::now()).to_string(),
            proof: String::new(),
        };
        notice.proof = hex::encode(notice.mac(former).finalize().into_bytes());
        notice
    }

    /// Returns whether the notice was signed with these credentials, and no removed machine knows them.
    pub(crate) fn is_valid_for(&self, own: &Membership) -> bool {
        let proof = hex::decode(&self.proof).unwrap_or_default();
        !own.roster.needs_rotation && self.mac(own).verify_slice(&proof).is_ok()
    }

    /// Returns the error that explains why this machine's node stops.
    pub(crate) fn error(&self) -> Error {
        Error::invalid(
            format!(
                "its cluster was recovered without this machine, at {} on {}",
                self.host, self.time
            ),
            "its data is kept; run `hearth cluster join` with a new token to join the recovered cluster, or \
             `hearth cluster recover --undo` to run separately from it",
        )
    }

    fn mac(&self, membership: &Membership) -> Hmac<Sha256> {
        let key = membership.credentials.authority.key_pem().as_bytes();
        let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
        let uid = &membership.roster.uid;
        let Self { host, time, .. } = self;
        mac.chain_update(format!("recovery {uid:?} {host:?} {time:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::{Credentials, Step};
    use crate::roster::tests::voters;

    #[test]
    fn notice_counts_only_with_keys_that_are_still_trusted() {
        let mut own = Membership {
            roster: voters(3),
            credentials: Credentials::generate(None).unwrap(),
            settings: Default::default(),
        };
        let notice = Notice::new(&own, "10.0.0.9");
        assert!(notice.is_valid_for(&own));
        let altered = Notice {
            host: "10.0.0.8".to_owned(),
            ..notice.clone()
        };
        assert!(!altered.is_valid_for(&own));
        own.roster.remove("n3", |_| true).unwrap();
        assert!(
            !notice.is_valid_for(&own),
            "the removed machine has the key"
        );
        own.credentials = own.credentials.successor(Step::Done).unwrap();
        own.roster
            .begin_rotation(own.credentials.authority.hash(), Step::Done);
        assert!(!notice.is_valid_for(&own));
    }
}
