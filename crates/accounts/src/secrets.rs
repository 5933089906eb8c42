//! Formats of refresh tokens, API keys and access keys.
//!
//! Each credential identifies its record. Refresh tokens and API keys contain 256 random bits, and only their hash is
//! stored. An access key's secret is derived from the cluster's data key, and is stored only if imported from another
//! cluster.

use std::fmt;

use config::settings::Secret;

use crate::jwt;
use crate::records::user::UserId;
use crate::records::{Millis, hash};

const REFRESH_TOKEN_PREFIX: &str = "hr_";
const API_KEY_PREFIX: &str = "hk_";

/// The prefix of access key ids. AWS clients accept 16 to 128 capital letters and digits.
const ACCESS_KEY_PREFIX: &str = "HKIA";

/// The maximum size of a credential: the prefix, two ids, and 43 characters of randomness.
const BYTES_MAX: usize = 160;

/// A new credential of a record.
pub(crate) struct IssuedSecret {
    /// Shown to the user once.
    pub(crate) secret: Secret,
    /// Stored in the record.
    pub(crate) hash: String,
}

/// A parsed refresh token.
#[derive(Debug)]
pub(crate) struct RefreshToken {
    pub(crate) user: UserId,
    pub(crate) session: String,
    pub(crate) hash: String,
}

/// A parsed API key.
pub(crate) struct ApiKey<'a> {
    pub(crate) user: UserId,
    pub(crate) id: &'a str,
    pub(crate) hash: String,
    /// The creation time in its id, which is not verified.
    pub(crate) made_at_ms: Millis,
}

/// A parsed access key id.
#[derive(Debug)]
pub(crate) struct AccessKeyId {
    pub(crate) user: UserId,
    pub(crate) id: String,
    /// The creation time in its id, which is not verified.
    pub(crate) made_at_ms: Millis,
}

/// Creates a refresh token for a session.
pub(crate) fn new_refresh_token(user: &UserId, session: &str) -> IssuedSecret {
    issue(REFRESH_TOKEN_PREFIX, user, session)
}

/// Creates an API key with this id.
pub(crate) fn new_api_key(user: &UserId, id: &str) -> IssuedSecret {
    issue(API_KEY_PREFIX, user, id)
}

/// Creates an id that begins with its creation time.
pub(crate) fn new_id() -> String {
    uuid::Uuid::now_v7().simple().to_string()
}

/// Whether a text has the form of such an id.
pub(crate) fn is_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Random text of 256 bits.
pub(crate) fn random_text() -> String {
    jwt::encode(&rand::random::<[u8; 32]>())
}

fn issue(prefix: &str, user: &UserId, id: &str) -> IssuedSecret {
    let text = format!("{prefix}{user}_{id}_{}", random_text());
    IssuedSecret {
        hash: hash(&text),
        secret: Secret::new(text),
    }
}

fn split_credential<'a>(text: &'a str, prefix: &str) -> Option<(UserId, &'a str)> {
    if text.len() > BYTES_MAX {
        return None;
    }
    let mut parts = text.strip_prefix(prefix)?.splitn(3, '_');
    let user = parts.next()?;
    let id = parts.next()?;
    let random = parts.next()?;
    (is_id(id) && !random.is_empty()).then_some((user.parse().ok()?, id))
}

impl RefreshToken {
    pub(crate) fn read(text: &str) -> Option<Self> {
        let (user, session) = split_credential(text, REFRESH_TOKEN_PREFIX)?;
        Some(Self {
            user,
            session: session.to_owned(),
            hash: hash(text),
        })
    }
}

impl AccessKeyId {
    pub(crate) fn read(text: &str) -> Option<Self> {
        let ids = text.strip_prefix(ACCESS_KEY_PREFIX)?;
        if ids.len() != 64 || ids.bytes().any(|byte| byte.is_ascii_lowercase()) {
            return None;
        }
        let ids = ids.to_ascii_lowercase();
        let (user, id) = ids.split_at_checked(32)?;
        Some(Self {
            user: user.parse().ok()?,
            id: id.to_owned(),
            made_at_ms: made_at_ms(id)?,
        })
    }

    /// Formats an access key ID.
    pub(crate) fn text(user: &UserId, id: &str) -> String {
        format!("{ACCESS_KEY_PREFIX}{user}{id}").to_ascii_uppercase()
    }
}

impl<'a> ApiKey<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let (user, id) = split_credential(text, API_KEY_PREFIX)?;
        Some(Self {
            user,
            id,
            hash: hash(text),
            made_at_ms: made_at_ms(id)?,
        })
    }
}

/// The creation time in an id.
fn made_at_ms(id: &str) -> Option<Millis> {
    let uuid = uuid::Uuid::try_parse(id).ok()?;
    let (seconds, nanos) = uuid.get_timestamp()?.to_unix();
    let millis = u64::from(nanos / 1_000_000);
    Some(seconds.saturating_mul(1000).saturating_add(millis))
}

impl fmt::Debug for ApiKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKey")
            .field("user", &self.user)
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn issued_credentials_parse_back() {
        let user = UserId::random();
        let session = new_id();
        let id = new_id();
        let refresh = new_refresh_token(&user, &session);
        let read = RefreshToken::read(refresh.secret.expose()).unwrap();
        assert_eq!(
            (read.user, read.session, read.hash),
            (user.clone(), session, refresh.hash)
        );
        let key = new_api_key(&user, &id);
        let read = ApiKey::read(key.secret.expose().as_bytes()).unwrap();
        assert_eq!(
            (read.user, read.id, read.hash),
            (user, id.as_str(), key.hash)
        );
        let now = support::clock::now_ms();
        assert!(
            now.abs_diff(read.made_at_ms) < 10_000,
            "{}",
            read.made_at_ms
        );
    }

    #[test]
    fn access_key_id_has_only_capitals_and_digits() {
        let user = UserId::random();
        let id = new_id();
        let text = AccessKeyId::text(&user, &id);
        let is_taken = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
        assert!((16..=128).contains(&text.len()) && text.bytes().all(is_taken));
        let read = AccessKeyId::read(&text).unwrap();
        assert_eq!((read.user, read.id), (user, id));
        let now = support::clock::now_ms();
        assert!(now.abs_diff(read.made_at_ms) < 10_000);
        for wrong in [
            "",
            "HKIA",
            "AKIAIOSFODNN7EXAMPLE",
            &text.to_lowercase(),
            &text[..67],
        ] {
            assert!(AccessKeyId::read(wrong).is_none(), "{wrong}");
        }
    }

    #[test]
    fn malformed_credential_is_refused() {
        let key = new_api_key(&UserId::random(), &new_id());
        let text = key.secret.expose();
        let without_user = text.replacen("hk_", "hk_x", 1);
        for wrong in [
            "",
            "hk_",
            "hk___",
            "hr_a_b_c",
            &text[..68],
            &without_user,
            &"hk_".repeat(100),
        ] {
            assert!(ApiKey::read(wrong.as_bytes()).is_none(), "{wrong}");
        }
        assert!(RefreshToken::read(text).is_none());
    }
}
