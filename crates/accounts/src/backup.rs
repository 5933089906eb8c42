//! The accounts' part of an import: checks their records, keeps emails unique, and keeps access keys working.

use std::collections::BTreeMap;

use protocol::Space;
use protocol::json::read_exported;
use serde::Deserialize;
use serde_json::Value;
use store::{Precondition, Transaction, Write};
use vault::DataKey;

use crate::records::user::{self, Role, UserId, UserState};
use crate::records::{key, session, space};
use crate::{jwt, secrets};

/// Records by their keys in the store.
type Records = BTreeMap<String, Value>;

/// The JSON name of `key::Record::sealed_secret`.
pub const SEALED_SECRET: &str = "sealedSecret";

/// Why the users of a document cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum EmailConflict {
    /// Two users in the document share an email.
    #[error(
        "records {first:?} and {second:?} both have the email {email:?}: change the email of one of them in the document"
    )]
    Twice {
        /// The email.
        email: String,
        /// The key of one user.
        first: String,
        /// The key of the other one.
        second: String,
    },
    /// The importer's email belongs to a member. Anybody may have signed up with it, so that account must not become an admin.
    #[error(
        "record {key:?} has your email {email:?}, but is not an active admin: delete your account, and import \
         as an admin with another email"
    )]
    NotAdmin {
        /// The email.
        email: String,
        /// The key of the user in the document.
        key: String,
    },
}

/// Replaces the importing admin's account with the imported account of the same email, which owns the keys and the
/// personal space. The admin's current password is kept, because they are known to have it.
#[derive(Debug)]
pub struct AccountReplacement {
    /// The email of both accounts.
    pub email: String,
    /// The store prefixes of the replaced account's keys and sessions, which must also be deleted.
    pub credentials: [String; 2],
    /// Exchanges the accounts.
    pub transaction: Transaction,
}

/// Checks a user.
///
/// # Errors
/// What is wrong with the record.
pub fn check_user(key: &str, value: &mut Value) -> Result<(), String> {
    parse_name::<UserId>(key, user::PREFIX)?;
    let record: user::Record = read_exported(value)?;
    record
        .guard_key()
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Checks an API key or an access key.
///
/// # Errors
/// What is wrong with the record.
pub fn check_key(key: &str, value: &mut Value) -> Result<(), String> {
    owner_and_id(key).ok_or("expected the key keys/USER/ID, each with 32 hexadecimal digits")?;
    read_exported::<key::Record>(value).map(drop)
}

/// Checks the settings of a space.
///
/// # Errors
/// What is wrong with the record.
pub fn check_space(key: &str, value: &mut Value) -> Result<(), String> {
    parse_name::<Space>(key, space::PREFIX)?;
    let settings: space::SpaceSettings = read_exported(value)?;
    (settings.trust_rules.iter())
        .chain(&settings.restricted_trust_rules)
        .try_for_each(protocol::TrustRule::check)
}

/// Rebuilds the email index from the user records, so that users can log in with an email edited in the document.
///
/// # Errors
/// [`EmailConflict::Twice`].
pub fn index_emails(records: &mut Records) -> Result<(), EmailConflict> {
    let mut emails = BTreeMap::new();
    for (id, guard, record) in records.keys().filter_map(|key| read_user(records, key)) {
        if let Some(first) = emails.insert(guard, id.clone()) {
            return Err(EmailConflict::Twice {
                email: record.email,
                first: first.record_key(),
                second: id.record_key(),
            });
        }
    }
    records.retain(|key, _| !key.starts_with(user::EMAILS_PREFIX));
    let entries = emails.into_iter();
    records.extend(entries.map(|(key, id)| (key, id.as_str().into())));
    Ok(())
}

impl AccountReplacement {
    /// Takes the account with the email of `importer` out of a document, if that is another account.
    ///
    /// # Errors
    /// [`EmailConflict::NotAdmin`].
    pub fn take(
        records: &mut Records,
        existing: &Records,
        importer: &str,
    ) -> Result<Option<Self>, EmailConflict> {
        let user_with =
            |records: &Records, id: &str| read_user(records, &format!("{}{id}", user::PREFIX));
        let Some((replaced, guard, current)) = user_with(existing, importer) else {
            return Ok(None);
        };
        let id = records.get(&guard).and_then(Value::as_str);
        let other = id.filter(|id| *id != importer);
        let Some((id, _, restored)) = other.and_then(|id| user_with(records, id)) else {
            return Ok(None);
        };
        let email = current.email;
        let key = id.record_key();
        if (restored.role, restored.state) != (Role::Admin, UserState::Active) {
            return Err(EmailConflict::NotAdmin { email, key });
        }
        records.remove(&guard);
        let mut user = records.remove(&key).expect("it was just read");
        user["password"] = current.password.into();
        Ok(Some(Self {
            email,
            credentials: [key::prefix_of(&replaced), session::prefix_of(&replaced)],
            transaction: Transaction {
                preconditions: vec![(replaced.record_key(), Precondition::Present)],
                writes: vec![
                    Write::Put(key, user.to_string().into()),
                    Write::Put(guard, Value::from(id.as_str()).to_string().into()),
                    Write::Delete(replaced.record_key()),
                ],
            },
        }))
    }
}

/// Whether a record is an access key, whose secret depends on the cluster's data key.
pub fn is_access_key(key: &str, value: &Value) -> bool {
    key.starts_with(key::PREFIX) && value["aws"] == true
}

/// Preserves an access key's secret in the cluster whose data key is `own`. Returns false if recovering the secret
/// requires the export's data key.
pub fn reseal_access_key(
    key: &str,
    value: &mut Value,
    exported: Option<&DataKey>,
    own: &DataKey,
) -> bool {
    let (Some((user, id)), Some(fields)) = (owner_and_id(key), value.as_object_mut()) else {
        return false;
    };
    let derive = |with: &DataKey| with.derive(&key::secret_purpose(&user, id)).to_vec();
    let secret = match fields.remove(SEALED_SECRET) {
        Some(Value::String(sealed)) => jwt::decode(&sealed).and_then(|sealed| {
            let mut data_keys = exported.into_iter().chain([own]);
            data_keys.find_map(|with| with.open(key, &sealed))
        }),
        _ => exported.map(derive),
    };
    let Some(secret) = secret else {
        return false;
    };
    if secret != derive(own) {
        let sealed = jwt::encode(&own.seal(key, &secret));
        fields.insert(SEALED_SECRET.to_owned(), sealed.into());
    }
    true
}

fn read_user(records: &Records, key: &str) -> Option<(UserId, String, user::Record)> {
    let id = user::id_of(key)?;
    let record = user::Record::deserialize(records.get(key)?).ok()?;
    Some((id, record.guard_key().ok()?, record))
}

fn owner_and_id(key: &str) -> Option<(UserId, &str)> {
    let (user, id) = key.strip_prefix(key::PREFIX)?.split_once('/')?;
    secrets::is_id(id).then_some((user.parse().ok()?, id))
}

/// Parses the part of a key after its prefix.
fn parse_name<T>(key: &str, prefix: &str) -> Result<T, String>
where
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    let name = key.trim_prefix(prefix);
    name.parse().map_err(|error: T::Err| error.to_string())
}
