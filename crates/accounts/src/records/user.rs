//! `users/<id>` holds a user, and `emails/<hash of the email>` keeps emails unique. Users from an identity provider are
//! indexed by the hash of issuer and subject instead, so their email is only a label.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use protocol::{Space, UserLimits};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Millis, hash};
use crate::Error;
use crate::groups::Access;

/// The prefix of users.
pub const PREFIX: &str = "users/";

/// The prefix of the unique email index.
pub const EMAILS_PREFIX: &str = "emails/";

/// How long an email may be, by RFC 5321.
const EMAIL_BYTES_MAX: usize = 254;

/// A user's id: 32 hexadecimal digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserId(Arc<str>);

impl utoipa::PartialSchema for UserId {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        String::schema()
    }
}

impl utoipa::ToSchema for UserId {}

/// A text that is not a user id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a user id is 32 lower-case hexadecimal digits, got {0:?}")]
pub struct InvalidUserId(pub String);

impl UserId {
    /// Creates a random id.
    pub fn random() -> Self {
        Self(uuid::Uuid::new_v4().simple().to_string().into())
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The space that belongs to this user alone.
    pub fn own_space(&self) -> Space {
        let space = format!("u-{}", self.0).parse();
        space.expect("hexadecimal digits after u- are a space's name")
    }

    /// The user whose own space has this name, whether or not that user exists.
    pub fn of_own_space(space: &Space) -> Option<Self> {
        space.as_str().strip_prefix("u-")?.parse().ok()
    }

    /// The key of the user's record.
    pub(crate) fn record_key(&self) -> String {
        format!("{PREFIX}{}", self.0)
    }
}

impl FromStr for UserId {
    type Err = InvalidUserId;

    fn from_str(text: &str) -> Result<Self, InvalidUserId> {
        let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        if text.len() == 32 && text.bytes().all(is_hex) {
            Ok(Self(text.into()))
        } else {
            Err(InvalidUserId(text.to_owned()))
        }
    }
}

impl fmt::Display for UserId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for UserId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Serialize for UserId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for UserId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// The role of a user.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// An admin may do everything.
    Admin,
    /// A member may use the spaces that it is a member of.
    #[default]
    Member,
}

/// Whether a user is active.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum UserState {
    /// The user is active.
    #[default]
    Active,
    /// The user is being deleted: their credentials are revoked, and their records are being removed.
    Deleting,
}

/// A user as the API returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, utoipa::ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct User {
    /// The user's ID.
    pub id: UserId,
    /// The email, as it was entered.
    pub email: String,
    /// The name by which admins recognise the user: the name and login that the identity provider reported, or else the
    /// email. It is not unique, and users may be able to choose it.
    pub label: String,
    /// The role of the user.
    pub role: Role,
    /// The spaces that the user is a member of, besides their own.
    pub spaces: BTreeSet<Space>,
    /// The spaces to which the user has read-only access.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub viewer_spaces: BTreeSet<Space>,
    /// Whether the user is active.
    pub state: UserState,
    /// When the user was created, in milliseconds since 1970.
    pub created_at_ms: Millis,
    /// The limits of the user, if any are set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: UserLimits,
    /// The user's identity at the identity provider, if they sign in there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
}

/// A person at an identity provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = UserIdentity)]
pub struct Identity {
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `sub`.
    pub subject: String,
}

impl Identity {
    /// The key of the record that keeps this identity unique. The separator is safe because emails and issuers contain
    /// no whitespace.
    pub(crate) fn guard_key(&self) -> String {
        format!(
            "{EMAILS_PREFIX}{}",
            hash(format!("{} {}", self.issuer, self.subject))
        )
    }
}

fn is_default(limits: &UserLimits) -> bool {
    *limits == UserLimits::default()
}

/// The stored form of a user.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) email: String,
    /// The argon2id hash as a PHC string. Empty for users from an identity provider.
    pub(crate) password: String,
    #[serde(default)]
    pub(crate) role: Role,
    #[serde(default)]
    pub(crate) spaces: BTreeSet<Space>,
    /// The spaces in which the user is a viewer.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) viewer_spaces: BTreeSet<Space>,
    #[serde(default)]
    pub(crate) state: UserState,
    pub(crate) created_at_ms: Millis,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) limits: UserLimits,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<Identity>,
    /// The name and login that the identity provider reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) label: Option<String>,
    /// When `hearth admin recover` set the password, if passwords were off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovered_at_ms: Option<Millis>,
    /// Fields that later versions add.
    #[serde(flatten)]
    pub(crate) rest: serde_json::Map<String, serde_json::Value>,
}

impl Record {
    /// The key of the record by which a login finds this user.
    pub(crate) fn guard_key(&self) -> Result<String, Error> {
        match &self.identity {
            Some(identity) => Ok(identity.guard_key()),
            None => Ok(Email::parse(&self.email)?.guard_key()),
        }
    }

    pub(crate) fn access_to(&self, space: &Space) -> Access {
        if self.spaces.contains(space) {
            Access::Member
        } else if self.viewer_spaces.contains(space) {
            Access::Viewer
        } else {
            Access::None
        }
    }

    pub(crate) fn set_access(&mut self, space: &Space, access: Access) {
        self.spaces.remove(space);
        self.viewer_spaces.remove(space);
        match access {
            Access::Member => self.spaces.insert(space.clone()),
            Access::Viewer => self.viewer_spaces.insert(space.clone()),
            Access::None => return,
        };
    }

    /// The user as the API returns it.
    pub(crate) fn public(&self, id: &UserId) -> User {
        User {
            id: id.clone(),
            email: self.email.clone(),
            label: self.label.as_ref().unwrap_or(&self.email).clone(),
            role: self.role,
            spaces: self.spaces.clone(),
            viewer_spaces: self.viewer_spaces.clone(),
            state: self.state,
            created_at_ms: self.created_at_ms,
            limits: self.limits,
            identity: self.identity.clone(),
        }
    }
}

/// The id in the key of a user's record.
pub(crate) fn id_of(key: &str) -> Option<UserId> {
    key.strip_prefix(PREFIX)?.parse().ok()
}

/// A valid email.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Email(String);

impl Email {
    /// Parses an email: a local part, an @, and a host name with a dot. Whether it receives mail is not checked.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let is_plain = |part: &str| {
            !part.is_empty() && !part.contains(|c: char| c.is_whitespace() || c.is_control())
        };
        let is_host = |host: &str| {
            let is_label = |label: &str| {
                !label.is_empty()
                    && label.len() <= 63
                    && !label.starts_with('-')
                    && !label.ends_with('-')
                    && label.chars().all(|c| c.is_alphanumeric() || c == '-')
            };
            host.contains('.') && host.split('.').all(is_label)
        };
        let is_right = text.len() <= EMAIL_BYTES_MAX
            && text.rsplit_once('@').is_some_and(|(local, host)| {
                local.len() <= 64 && is_plain(local) && !local.contains('@') && is_host(host)
            });
        if is_right {
            Ok(Self(text.to_owned()))
        } else {
            Err(Error::Field {
                field: "email",
                value: format!("{:?}", text.chars().take(100).collect::<String>()),
                expected: "an email such as ada@example.com, of at most 254 bytes",
            })
        }
    }

    /// The email, as it was entered.
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The hash of the email in lower case: emails that differ only in case are the same.
    pub(crate) fn hash(&self) -> String {
        hash(self.0.to_lowercase())
    }

    /// The key of the record that prevents a second user with this email.
    pub(crate) fn guard_key(&self) -> String {
        format!("{EMAILS_PREFIX}{}", self.hash())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: bool) {
        assert_eq!(Email::parse(text).is_ok(), expected, "{text:?}");
    }

    #[test]
    fn email_is_validated() {
        check("a@b.c", true);
        check("ada.lovelace+x@mail.example.com", true);
        check("ümlaut@example.com", true);
        for wrong in [
            "", "a", "@b.c", "a@", "a@b", "a@@b.c", "a@b@c.d", "a b@c.d", "a@b c.d",
        ] {
            check(wrong, false);
        }
        for wrong in ["a@.c", "a@b.", "a@b..c", "a@-b.c", "a\n@b.c", "a@b.c\0"] {
            check(wrong, false);
        }
        check(&format!("{}@b.c", "a".repeat(65)), false);
        check(&format!("a@{}.c", "b.".repeat(130)), false);
    }

    #[test]
    fn emails_that_differ_in_case_are_one() {
        let key = |text| Email::parse(text).unwrap().guard_key();
        assert_eq!(key("Ada@Example.com"), key("ada@example.COM"));
        assert_ne!(key("ada@example.com"), key("adb@example.com"));
    }

    #[test]
    fn user_id_has_one_text_form() {
        let id = UserId::random();
        assert_eq!(id.as_str().parse(), Ok(id.clone()));
        assert_eq!(id_of(&id.record_key()), Some(id.clone()));
        assert_eq!(id.own_space().as_str(), format!("u-{id}"));
        for wrong in [
            "",
            "x",
            "../../emails",
            &"A".repeat(32),
            &"g".repeat(32),
            &"0".repeat(33),
        ] {
            assert!(wrong.parse::<UserId>().is_err(), "{wrong:?}");
        }
    }
}
