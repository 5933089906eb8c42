//! The ticket that links a queued event to its group.
//!
//! A ticket is stored as a MessagePack array after the encoded event.

use serde::de::IgnoredAny;

/// The last element of a stored ticket. Checking for this suffix avoids parsing most events that have no ticket.
const SUFFIX: &str = "#group";

/// Identifies the group member that a delivery was queued for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupTicket {
    /// The member's key in the config store.
    pub member_key: String,
    /// The delivery may run only while the member still has this token.
    pub fencing_token: u32,
}

impl GroupTicket {
    pub(super) fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec(&(&self.member_key, self.fencing_token, SUFFIX))
            .expect("a ticket can be serialized")
    }

    /// Splits stored bytes into the event and its ticket. Returns `None` if there is no ticket.
    pub(super) fn split(stored: &[u8]) -> Option<(&[u8], Self)> {
        if !stored.ends_with(SUFFIX.as_bytes()) {
            return None;
        }
        // Skip the event first: a client can choose its last bytes, but not what follows it.
        let mut rest = stored;
        rmp_serde::from_read::<_, IgnoredAny>(&mut rest).ok()?;
        let (member_key, fencing_token, _): (String, u32, IgnoredAny) =
            rmp_serde::from_slice(rest).ok()?;
        let ticket = Self {
            member_key,
            fencing_token,
        };
        Some((&stored[..stored.len() - rest.len()], ticket))
    }
}
