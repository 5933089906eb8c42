//! One datagram: sealing and opening.
//!
//! ```text
//! version u8 | sender's session 16 | counter u64 be | sealed: { kind u8 | receiver's session 16 | payload } | tag 16
//! ```
//!
//! The nonce of XChaCha20-Poly1305 is session and counter: a session is 16 random bytes generated at start, and its counter only
//! grows, so no nonce is used twice with any of the cluster's keys. Version and cluster id are bound as additional data.

use std::fmt;

use xchacha::Cipher;

use crate::v0_2::FIRST_COUNTER;

const VERSION: u8 = 1;
const SESSION_BYTES: usize = 16;
const HEADER_BYTES: usize = 1 + SESSION_BYTES + 8;
const INNER_BYTES: usize = 1 + SESSION_BYTES;
const TAG_BYTES: usize = 16;

/// The bytes that sealing adds to a payload.
pub(super) const OVERHEAD_BYTES: usize = HEADER_BYTES + INNER_BYTES + TAG_BYTES;

/// Identifies one incarnation of a gossip socket. Random, hence unique.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Session([u8; SESSION_BYTES]);

impl Session {
    /// Means that the receiver's session is not known yet.
    pub(super) const UNKNOWN: Self = Self([0; SESSION_BYTES]);

    pub(super) fn random() -> Self {
        Self(rand::random())
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// What a datagram carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A gossip message.
    Whole,
    /// Tells the sender's session, in response to a datagram that names another one. Payload: that datagram's counter.
    Hello,
    /// One of the numbered parts of a gossip message.
    Part,
}

impl Kind {
    fn code(self) -> u8 {
        match self {
            Self::Whole => 0,
            Self::Hello => 3,
            Self::Part => 4,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        [Self::Whole, Self::Hello, Self::Part]
            .into_iter()
            .find(|kind| kind.code() == code)
    }
}

/// A decrypted datagram. Its sender has the cluster's secret, but it may be a replay or meant for another node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OpenedDatagram {
    pub(super) from: Session,
    pub(super) counter: u64,
    pub(super) kind: Kind,
    pub(super) to: Session,
    pub(super) payload: Vec<u8>,
}

/// Why a datagram cannot be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OpenError {
    /// Shorter than any valid datagram.
    Short,
    /// Another version of the layout.
    Version,
    /// Sealed with another secret or cluster id, or altered in transit.
    Key,
    /// Decrypted, but with unknown content.
    Malformed,
}

/// The cluster's keys, and this incarnation's session and counter.
pub(super) struct Seal {
    /// The first one seals, all of them open. Never empty.
    ciphers: Vec<Cipher>,
    /// The additional authenticated data: version and cluster id.
    aad: Vec<u8>,
    session: Session,
    counter: u64,
}

impl Seal {
    pub(super) fn new(keys: &[[u8; 32]], cluster_id: &str) -> Self {
        let mut aad = vec![VERSION];
        aad.extend_from_slice(cluster_id.as_bytes());
        Self {
            ciphers: ciphers(keys),
            aad,
            session: Session::random(),
            counter: FIRST_COUNTER,
        }
    }

    /// Replaces the keys; session and counter stay.
    pub(super) fn set_keys(&mut self, keys: &[[u8; 32]]) {
        self.ciphers = ciphers(keys);
    }

    /// The session of this incarnation.
    pub(super) fn session(&self) -> Session {
        self.session
    }

    /// Starts a new session.
    pub(super) fn renew(&mut self) {
        self.session = Session::random();
        self.counter = FIRST_COUNTER;
    }

    /// Seals one datagram; also returns its counter.
    pub(super) fn seal(&mut self, kind: Kind, to: Session, payload: &[u8]) -> (u64, Vec<u8>) {
        let counter = self.counter;
        self.counter = counter
            .checked_add(1)
            .expect("no process sends 2^63 datagrams");
        let mut inner = Vec::with_capacity(INNER_BYTES + payload.len());
        inner.push(kind.code());
        inner.extend_from_slice(&to.0);
        inner.extend_from_slice(payload);
        let sealed = self.ciphers[0].encrypt(&nonce(self.session, counter), &self.aad, &inner);
        let mut datagram = Vec::with_capacity(HEADER_BYTES + sealed.len());
        datagram.push(VERSION);
        datagram.extend_from_slice(&self.session.0);
        datagram.extend_from_slice(&counter.to_be_bytes());
        datagram.extend_from_slice(&sealed);
        (counter, datagram)
    }

    /// Opens one datagram.
    pub(super) fn open(&self, datagram: &[u8]) -> Result<OpenedDatagram, OpenError> {
        let (header, sealed) = datagram
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or(OpenError::Short)?;
        if header[0] != VERSION {
            return Err(OpenError::Version);
        }
        if sealed.len() < INNER_BYTES + TAG_BYTES {
            return Err(OpenError::Short);
        }
        let mut from = Session::UNKNOWN;
        from.0.copy_from_slice(&header[1..=SESSION_BYTES]);
        let mut counter = [0; 8];
        counter.copy_from_slice(&header[1 + SESSION_BYTES..]);
        let counter = u64::from_be_bytes(counter);
        let nonce = nonce(from, counter);
        let inner = self
            .ciphers
            .iter()
            .find_map(|cipher| cipher.decrypt(&nonce, &self.aad, sealed))
            .ok_or(OpenError::Key)?;
        let (inner_header, payload) = inner
            .split_first_chunk::<INNER_BYTES>()
            .ok_or(OpenError::Malformed)?;
        let kind = Kind::from_code(inner_header[0]).ok_or(OpenError::Malformed)?;
        let mut to = Session::UNKNOWN;
        to.0.copy_from_slice(&inner_header[1..]);
        Ok(OpenedDatagram {
            from,
            counter,
            kind,
            to,
            payload: payload.to_vec(),
        })
    }
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seal")
            .field("session", &self.session)
            .field("counter", &self.counter)
            .finish_non_exhaustive()
    }
}

fn ciphers(keys: &[[u8; 32]]) -> Vec<Cipher> {
    assert!(!keys.is_empty(), "a keyring has at least one secret");
    keys.iter().map(Cipher::new).collect()
}

fn nonce(session: Session, counter: u64) -> [u8; 24] {
    let mut nonce = [0; 24];
    nonce[..SESSION_BYTES].copy_from_slice(&session.0);
    nonce[SESSION_BYTES..].copy_from_slice(&counter.to_be_bytes());
    nonce
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check_open_error(datagram: &[u8], expected: OpenError) {
        assert_eq!(
            Seal::new(&[[1; 32]], "hearth").open(datagram).unwrap_err(),
            expected
        );
    }

    #[test]
    fn unopenable_datagram_names_the_reason() {
        let (_, datagram) =
            Seal::new(&[[1; 32]], "hearth").seal(Kind::Whole, Session::UNKNOWN, b"hello");
        check_open_error(b"", OpenError::Short);
        check_open_error(&datagram[..OVERHEAD_BYTES - 1], OpenError::Short);
        check_open_error(&datagram[..datagram.len() - 1], OpenError::Key);
        check_open_error(&[&[9], &datagram[1..]].concat(), OpenError::Version);
        let (_, other_secret) =
            Seal::new(&[[2; 32]], "hearth").seal(Kind::Whole, Session::UNKNOWN, b"hello");
        check_open_error(&other_secret, OpenError::Key);
        let (_, other_cluster) =
            Seal::new(&[[1; 32]], "hearts").seal(Kind::Whole, Session::UNKNOWN, b"hello");
        check_open_error(&other_cluster, OpenError::Key);
    }

    #[test]
    fn the_first_key_seals_and_all_open() {
        let old = [1; 32];
        let new = [2; 32];
        let opens =
            |datagram: &[u8], keys: &[[u8; 32]]| Seal::new(keys, "hearth").open(datagram).is_ok();
        let mut seal = Seal::new(&[old, new], "hearth");
        let (first, datagram) = seal.seal(Kind::Whole, Session::UNKNOWN, b"hello");
        assert!(opens(&datagram, &[old]) && opens(&datagram, &[new, old]));
        assert!(!opens(&datagram, &[new]));
        let session = seal.session();
        seal.set_keys(&[new, old]);
        let (second, datagram) = seal.seal(Kind::Whole, Session::UNKNOWN, b"hello");
        assert!(opens(&datagram, &[new]) && opens(&datagram, &[old, new]));
        assert!(!opens(&datagram, &[old]));
        assert_eq!((seal.session(), second), (session, first + 1));
    }

    proptest! {
        #[test]
        fn sealed_datagram_opens(payload: Vec<u8>, to: [u8; 16]) {
            let mut seal = Seal::new(&[[1; 32]], "hearth");
            seal.seal(Kind::Hello, Session::UNKNOWN, b"");
            let (counter, datagram) = seal.seal(Kind::Part, Session(to), &payload);
            prop_assert_eq!(datagram.len(), payload.len() + OVERHEAD_BYTES);
            let opened = Seal::new(&[[1; 32]], "hearth").open(&datagram).unwrap();
            prop_assert_eq!(opened, OpenedDatagram { from: seal.session(), counter, kind: Kind::Part, to: Session(to), payload });
        }

        #[test]
        fn any_bytes_are_refused_without_a_panic(datagram: Vec<u8>) {
            prop_assert!(Seal::new(&[[1; 32]], "hearth").open(&datagram).is_err());
        }

        #[test]
        fn an_altered_datagram_is_refused(payload: Vec<u8>, position: prop::sample::Index, change in 1_u8..) {
            let (_, mut datagram) = Seal::new(&[[1; 32]], "hearth").seal(Kind::Whole, Session::UNKNOWN, &payload);
            let position = position.index(datagram.len());
            datagram[position] ^= change;
            prop_assert!(Seal::new(&[[1; 32]], "hearth").open(&datagram).is_err());
        }
    }
}
