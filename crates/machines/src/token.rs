//! Join tokens: where the cluster is, how a machine recognizes it, and the secret that admits the machine.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::api::JOIN_TOKEN_PREFIX;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::Error;
use crate::authority::{random_hex, sha256_hex};

/// The remedy for a token that does not work.
pub(crate) const NEW_TOKEN: &str =
    "get a new one with `sudo hearth cluster token` on a machine of the cluster";

const ID_LEN: usize = 8;

/// A join token. Its text is the prefix, the ID, `-`, and the fields with a checksum in base64. All but the addresses are hexadecimal.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) cluster_uid: String,
    pub(crate) authority: String,
    pub(crate) secret: String,
    pub(crate) addresses: Vec<String>,
}

/// The stored form of a token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TokenRecord {
    pub(crate) hash: String,
    /// In milliseconds since 1970.
    pub(crate) expires_at: u64,
}

impl TokenRecord {
    pub(crate) fn id(&self) -> &str {
        self.hash.get(..ID_LEN).unwrap_or_default()
    }

    pub(crate) fn expiry(&self) -> impl fmt::Display {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(self.expires_at))
    }
}

impl Token {
    pub(crate) fn generate(cluster_uid: &str, authority: &str, addresses: Vec<String>) -> Self {
        Self {
            cluster_uid: cluster_uid.to_owned(),
            authority: authority.to_owned(),
            secret: random_hex::<16>(),
            addresses,
        }
    }

    pub(crate) fn record(&self, expires_at: u64) -> TokenRecord {
        TokenRecord {
            hash: sha256_hex(self.secret.as_bytes()),
            expires_at,
        }
    }

    /// Encodes the token as text, including its secret.
    pub(crate) fn expose(&self) -> String {
        let fields = [&self.cluster_uid, &self.authority, &self.secret]
            .map(|field| ByteBuf::from(hex::decode(field).unwrap_or_default()));
        let mut bytes =
            rmp_serde::to_vec(&(fields, &self.addresses)).expect("bytes and texts can be encoded");
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        format!(
            "{JOIN_TOKEN_PREFIX}{}-{}",
            self.record(0).id(),
            URL_SAFE_NO_PAD.encode(bytes)
        )
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.split_once('-')?.1).ok()?;
        let (bytes, checksum) = bytes.split_last_chunk()?;
        if crc32fast::hash(bytes) != u32::from_be_bytes(*checksum) {
            return None;
        }
        let (fields, addresses): ([ByteBuf; 3], _) = rmp_serde::from_slice(bytes).ok()?;
        let [cluster_uid, authority, secret] = fields.map(hex::encode);
        Some(Self {
            cluster_uid,
            authority,
            secret,
            addresses,
        })
    }
}

impl FromStr for Token {
    type Err = Error;

    /// Ignores white space, which terminals and mail add to long lines. Errors do not show the text, which may be another secret.
    fn from_str(text: &str) -> Result<Self, Error> {
        let text: String = text.split_whitespace().collect();
        let Some(rest) = text.strip_prefix(JOIN_TOKEN_PREFIX) else {
            return Err(Error::invalid(
                format!(
                    "this is not a join token, expected a value that starts with {JOIN_TOKEN_PREFIX}"
                ),
                NEW_TOKEN,
            ));
        };
        Self::decode(rest).ok_or_else(|| {
            Error::invalid(
                "the token is incomplete or has a wrong character",
                format!("copy it again, or {NEW_TOKEN}"),
            )
        })
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn token() -> Token {
        Token::generate(&"01".repeat(8), &"ab".repeat(32), vec!["[::1]:7401".into()])
    }

    #[test]
    fn token_survives_line_breaks_and_no_part_of_it_is_a_token() {
        let token = token();
        let text = token.expose();
        assert_eq!(
            format!(" {}\r\n  {}\n", &text[..40], &text[40..]).parse(),
            Ok(token)
        );
        assert!((0..text.len()).all(|end| text[..end].parse::<Token>().is_err()));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(32), ..ProptestConfig::default() })]

        #[test]
        fn any_content_with_a_checksum_is_read_without_a_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
            let text = format!("{JOIN_TOKEN_PREFIX}0-{}", URL_SAFE_NO_PAD.encode(bytes));
            prop_assert!(text.parse::<Token>().is_err());
        }
    }
}
