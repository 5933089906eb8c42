//! The queue's keys in etcd, under `<prefix>/<cluster id>/queue/`:
//!
//! - `session/S`: a node's session, attached to a lease.
//! - `owner/S`: outlives the session until no deliveries are left.
//! - `held/S/B`: a batch of deliveries. `held/S/B/N` is the state of one of them.
//! - `dead/…`: dead letters, ordered by position. `dead-name/ID` maps an ID to its key.
//! - `cancel/A`: a request to all nodes to cancel a delivery. `cancel/A/S` is one node's response.

use std::fmt;

use config::settings::EtcdSettings;
use store::etcd::range_end;

use crate::backend::DeliveryId;

/// The id of a session of a node. It is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SessionId(pub(super) u64);

/// The keys of one cluster.
#[derive(Debug)]
pub(super) struct Keys {
    root: String,
    /// The prefix of the config store's records.
    store_root: String,
}

/// The half-open key range `from..end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) from: String,
    pub(super) end: Vec<u8>,
}

/// The contents of a dead letter's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct DeadKey {
    pub(super) position: u64,
    pub(super) id: DeliveryId,
    /// The size that counts towards the limits.
    pub(super) bytes: u64,
}

impl Keys {
    pub(super) fn new(settings: &EtcdSettings, cluster_id: &str) -> Self {
        Self {
            root: format!("{}/{cluster_id}/queue/", settings.prefix),
            store_root: format!("{}/{cluster_id}/", settings.prefix),
        }
    }

    /// The key in etcd of a record of the config store.
    pub(super) fn of_store(&self, key: &str) -> String {
        format!("{}{key}", self.store_root)
    }

    /// All keys of the queue.
    pub(super) fn all(&self) -> Range {
        self.under("")
    }

    pub(super) fn session(&self, id: SessionId) -> String {
        format!("{}session/{id}", self.root)
    }

    pub(super) fn sessions(&self) -> Range {
        self.under("session/")
    }

    /// The session that a key of [`Keys::session`] or [`Keys::owner`] names.
    pub(super) fn session_of(&self, key: &[u8]) -> Option<SessionId> {
        let name = self.path(key)?.rsplit('/').next()?;
        u64::from_str_radix(name, 16).ok().map(SessionId)
    }

    pub(super) fn owner(&self, id: SessionId) -> String {
        format!("{}owner/{id}", self.root)
    }

    pub(super) fn owners(&self) -> Range {
        self.under("owner/")
    }

    pub(super) fn batch(&self, session: SessionId, number: u64) -> String {
        format!("{}held/{session}/{number:016x}", self.root)
    }

    pub(super) fn progress(&self, session: SessionId, number: u64, place: u32) -> String {
        format!("{}/{place:08x}", self.batch(session, number))
    }

    /// A batch and the progress of its deliveries.
    pub(super) fn batch_range(&self, session: SessionId, number: u64) -> Range {
        let from = self.batch(session, number);
        // '0' follows '/' in ASCII, and all numbers have the same length.
        let end = format!("{from}0").into_bytes();
        Range { from, end }
    }

    /// All deliveries of a session.
    pub(super) fn held(&self, session: SessionId) -> Range {
        self.under(&format!("held/{session}/"))
    }

    /// Parses a key under [`Keys::held`] into its batch number and, for a progress key, the delivery's index.
    pub(super) fn held_by(&self, key: &[u8]) -> Option<(u64, Option<u32>)> {
        let mut parts = self.path(key)?.strip_prefix("held/")?.split('/').skip(1);
        let number = u64::from_str_radix(parts.next()?, 16).ok()?;
        let place = match parts.next() {
            Some(place) => Some(u32::from_str_radix(place, 16).ok()?),
            None => None,
        };
        Some((number, place))
    }

    pub(super) fn dead(&self, dead: DeadKey) -> String {
        let DeadKey {
            position,
            id,
            bytes,
        } = dead;
        format!("{}dead/{position:016x}.{bytes:x}.{id}", self.root)
    }

    pub(super) fn all_dead(&self) -> Range {
        self.under("dead/")
    }

    /// Dead letters up to and including a position.
    pub(super) fn dead_until(&self, position: u64) -> Range {
        Range {
            from: self.all_dead().from,
            end: self.dead_after(position).from.into_bytes(),
        }
    }

    /// Dead letters after a position.
    pub(super) fn dead_after(&self, position: u64) -> Range {
        Range {
            from: format!("{}dead/{:016x}", self.root, position.saturating_add(1)),
            end: self.all_dead().end,
        }
    }

    pub(super) fn dead_of(&self, key: &[u8]) -> Option<DeadKey> {
        let mut parts = self.path(key)?.strip_prefix("dead/")?.split('.');
        Some(DeadKey {
            position: u64::from_str_radix(parts.next()?, 16).ok()?,
            bytes: u64::from_str_radix(parts.next()?, 16).ok()?,
            id: parts.next()?.parse().ok()?,
        })
    }

    pub(super) fn dead_name(&self, id: DeliveryId) -> String {
        format!("{}dead-name/{id}", self.root)
    }

    pub(super) fn cancel_request(&self, request: u64) -> String {
        format!("{}cancel/{request:016x}", self.root)
    }

    pub(super) fn answer(&self, request: u64, session: SessionId) -> String {
        format!("{}/{session}", self.cancel_request(request))
    }

    /// A request and its answers.
    pub(super) fn cancel_request_range(&self, request: u64) -> Range {
        let from = self.cancel_request(request);
        let end = format!("{from}0").into_bytes();
        Range { from, end }
    }

    pub(super) fn cancel_requests(&self) -> Range {
        self.under("cancel/")
    }

    /// Parses a key under [`Keys::cancel_requests`] into its request number and, for a response, the responding
    /// session.
    pub(super) fn parse_cancel_request(&self, key: &[u8]) -> Option<(u64, Option<SessionId>)> {
        let mut parts = self.path(key)?.strip_prefix("cancel/")?.split('/');
        let request = u64::from_str_radix(parts.next()?, 16).ok()?;
        let session = match parts.next() {
            Some(session) => Some(SessionId(u64::from_str_radix(session, 16).ok()?)),
            None => None,
        };
        Some((request, session))
    }

    fn under(&self, path: &str) -> Range {
        let from = format!("{}{path}", self.root);
        let end = range_end(from.as_bytes());
        Range { from, end }
    }

    /// The part of a key after the root.
    fn path<'a>(&self, key: &'a [u8]) -> Option<&'a str> {
        std::str::from_utf8(key).ok()?.strip_prefix(&self.root)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> Keys {
        Keys::new(&EtcdSettings::default(), "one")
    }

    #[test]
    fn keys_are_parsed_back() {
        let keys = keys();
        let session = SessionId(0xab);
        let of = |key: String| key.into_bytes();
        assert_eq!(
            keys.session(session),
            "hearth/one/queue/session/00000000000000ab"
        );
        assert_eq!(keys.session_of(&of(keys.session(session))), Some(session));
        assert_eq!(keys.session_of(&of(keys.owner(session))), Some(session));
        assert_eq!(keys.held_by(&of(keys.batch(session, 7))), Some((7, None)));
        let progress = of(keys.progress(session, 7, 3));
        assert_eq!(keys.held_by(&progress), Some((7, Some(3))));
        let dead = DeadKey {
            position: 9,
            id: DeliveryId::random(),
            bytes: 1_000,
        };
        assert_eq!(keys.dead_of(&of(keys.dead(dead))), Some(dead));
        assert_eq!(
            keys.parse_cancel_request(&of(keys.cancel_request(5))),
            Some((5, None))
        );
        let answer = of(keys.answer(5, session));
        assert_eq!(keys.parse_cancel_request(&answer), Some((5, Some(session))));
        assert_eq!(keys.held_by(b"hearth/other/queue/held/1/2"), None);
    }

    #[test]
    fn batch_range_has_only_its_own_keys() {
        let keys = keys();
        let session = SessionId(1);
        let Range { from, end } = keys.batch_range(session, 7);
        let is_in = |key: String| from.as_str() <= key.as_str() && key.into_bytes() < end;
        assert!(is_in(keys.batch(session, 7)) && is_in(keys.progress(session, 7, u32::MAX)));
        assert!(!is_in(keys.batch(session, 8)) && !is_in(keys.batch(session, 6)));
        assert!(!is_in(keys.progress(session, 8, 0)));
    }

    #[test]
    fn dead_letter_range_excludes_its_start() {
        let keys = keys();
        let key = |position| DeadKey {
            position,
            id: DeliveryId::random(),
            bytes: 1,
        };
        let after = keys.dead_after(9);
        assert!(keys.dead(key(9)) < after.from && after.from <= keys.dead(key(10)));
        assert!(keys.dead(key(u64::MAX)).into_bytes() < after.end);
    }
}
