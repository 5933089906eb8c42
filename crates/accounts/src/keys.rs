//! Creates, lists and revokes API keys.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::settings::Secret;
use protocol::Space;
use protocol::time::duration_ms;
use store::{Entry, Precondition, Transaction, Write, retry_on_conflict};
use support::clock::now_ms;

use crate::accounts::{parse, value};
use crate::records::key::{self, Key, NewKey, Record};
use crate::records::user::{self, UserId, UserState};
use crate::{Accounts, Caller, Error, Role, Scope, jwt, secrets};

const NAME_CHARACTERS_MAX: usize = 100;

/// Deletes per transaction, below etcd's limit of 128.
const REVOKED_AT_ONCE: usize = 100;

/// The maximum number of spaces that a key can list.
const SPACES_MAX: usize = 100;

/// The longest lifetime of a key that expires: ten years.
const EXPIRES_IN_MAX: Duration = Duration::from_hours(10 * 366 * 24);

impl Accounts {
    /// Creates an API key for the caller. The returned secret is shown once and not stored; for an access key, it is the secret
    /// access key.
    ///
    /// # Errors
    /// [`Error::NoSession`], [`Error::Field`], [`Error::NotAdmin`], [`Error::TooMany`], [`Error::Store`], [`Error::Vault`].
    pub async fn create_key(&self, owner: &Caller, new: NewKey) -> Result<(Key, Secret), Error> {
        let (Some(user), Some(session)) = (owner.user_id(), owner.session()) else {
            return Err(Error::NoSession);
        };
        check(&new, owner)?;
        let now = now_ms();
        let expires_in = new.expires_in_seconds.map(Duration::from_secs);
        let asked = expires_in.map(|expires_in| now + duration_ms(expires_in));
        let latest = self.keys_end_at_ms(user, session).await?;
        if latest.is_some() && asked > latest {
            return Err(Error::Field {
                field: "expiresInSeconds",
                value: expires_in.unwrap_or_default().as_secs().to_string(),
                expected: "an expiry within oidc.key_ttl (12 hours by default) of this sign-in, or omit the field",
            });
        }
        let id = secrets::new_id();
        let (secret, hash) = if new.aws {
            // Load the data key from the store: a secret derived from an old copy would work on no other node.
            self.inner.vault.key().await?;
            (
                self.secret_access_key(user, &id, None).await?,
                String::new(),
            )
        } else {
            let issued = secrets::new_api_key(user, &id);
            (issued.secret, issued.hash)
        };
        let record = Record {
            name: new.name,
            aws: new.aws,
            sealed_secret: None,
            hash,
            scopes: new.scopes,
            spaces: new.spaces,
            created_at_ms: now,
            expires_at_ms: asked.or(latest),
        };
        let max = self.inner.settings.keys_per_user_max;
        retry_on_conflict!("the user's keys", {
            let (entry, owner) = self.user_record(user).await?;
            if owner.state == UserState::Deleting {
                return Err(Error::Deleting);
            }
            check_access(&record, user, &owner)?;
            // A concurrent password reset may have ended the session, and must not miss this key.
            self.keys_end_at_ms(user, session).await?;
            let keys = self.inner.store.list(&key::prefix_of(user)).await?;
            let is_expired = |entry: &&Entry| {
                parse::<Record>(entry)
                    .is_ok_and(|key| key.expires_at_ms.is_some_and(|at| at <= now))
            };
            // At the limit, evict the oldest expired key.
            let is_full = keys.entries.len() >= max;
            let replaced = keys.entries.iter().find(is_expired).filter(|_| is_full);
            if is_full && replaced.is_none() {
                return Err(Error::TooMany {
                    what: "keys",
                    max,
                    setting: "auth.keys_per_user_max",
                });
            }
            let groups = self.groups_of(user, &entry).await?;
            let mut transaction = Transaction {
                preconditions: vec![(entry.key.clone(), Precondition::At(entry.revision))],
                writes: vec![
                    Write::Put(key::record_key(user, &id), value(&record)?),
                    // Rewrite the user to bump its revision. Concurrent key creations then conflict, and the retry
                    // sees the correct count.
                    Write::Put(entry.key, entry.value),
                ],
            };
            transaction
                .writes
                .extend(replaced.map(|entry| Write::Delete(entry.key.clone())));
            if let Some(groups) = groups {
                transaction.writes.push(groups.put(user)?);
            }
            if self.commit(transaction).await? {
                return Ok((record.public(user, &id), secret));
            }
        })
    }

    /// The secret of an access key: 240 bits derived from the cluster's data key, so that every node has it and none stores it.
    /// Only an imported key has a `sealed` one.
    pub(crate) async fn secret_access_key(
        &self,
        user: &UserId,
        id: &str,
        sealed: Option<&str>,
    ) -> Result<Secret, vault::Error> {
        // AWS secret access keys have 40 characters, too.
        let text = |derived: &[u8]| Some(Secret::new(STANDARD.encode(derived.get(..30)?)));
        let vault = &self.inner.vault;
        let record = key::record_key(user, id);
        let secret = match sealed {
            Some(sealed) => {
                let sealed = jwt::decode(sealed).unwrap_or_default();
                text(vault.open_record(&record, &sealed).await?.expose())
            }
            None => text(&vault.derive(&key::secret_purpose(user, id)).await?[..]),
        };
        secret.ok_or(vault::Error::Altered { record })
    }

    /// Reads the intact API keys of a user, the oldest first.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn keys(&self, owner: &UserId) -> Result<Vec<Key>, Error> {
        let prefix = key::prefix_of(owner);
        let listing = self.inner.store.list(&prefix).await?;
        let keys = listing.entries.iter().filter_map(|entry| {
            let id = entry.key.strip_prefix(&prefix)?;
            Some(entry.decode::<Record>().ok()?.public(owner, id))
        });
        Ok(keys.collect())
    }

    /// The IDs of all users' access keys for AWS clients.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn access_key_ids(&self) -> Result<Vec<String>, Error> {
        let keys = self.all_access_keys().await?;
        Ok(keys
            .iter()
            .map(|(user, id)| secrets::AccessKeyId::text(user, id))
            .collect())
    }

    /// Revokes all users' access keys for AWS clients.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn revoke_access_keys(&self) -> Result<(), Error> {
        for keys in self.all_access_keys().await?.chunks(REVOKED_AT_ONCE) {
            let deletes = keys
                .iter()
                .map(|(user, id)| Write::Delete(key::record_key(user, id)));
            let transaction = Transaction {
                preconditions: Vec::new(),
                writes: deletes.collect(),
            };
            self.commit(transaction).await?;
        }
        Ok(())
    }

    async fn all_access_keys(&self) -> Result<Vec<(UserId, String)>, Error> {
        let mut entries = self.inner.store.list(key::PREFIX).await?.entries;
        entries.retain(|entry| parse::<Record>(entry).is_ok_and(|record| record.aws));
        let owner_and_id = |key: &str| {
            let (user, id) = key.strip_prefix(key::PREFIX)?.split_once('/')?;
            Some((user.parse().ok()?, id.to_owned()))
        };
        Ok(entries
            .iter()
            .filter_map(|entry| owner_and_id(&entry.key))
            .collect())
    }

    /// Revokes an API key of a user.
    ///
    /// # Errors
    /// [`Error::NoKey`], [`Error::Store`].
    pub async fn revoke_key(&self, owner: &UserId, id: &str) -> Result<(), Error> {
        let no_key = || Error::NoKey { id: id.to_owned() };
        if !secrets::is_id(id) {
            return Err(no_key());
        }
        let key = key::record_key(owner, id);
        let transaction = Transaction {
            preconditions: vec![(key.clone(), Precondition::Present)],
            writes: vec![Write::Delete(key)],
        };
        if self.commit(transaction).await? {
            Ok(())
        } else {
            Err(no_key())
        }
    }
}

/// Rejects a key that could not do what it says, such as one for a misspelled space. Takes the stored user, because the
/// replica may not have a membership that another node has just added.
fn check_access(key: &Record, id: &UserId, owner: &user::Record) -> Result<(), Error> {
    let Some(spaces) = key.spaces.as_ref().filter(|_| owner.role != Role::Admin) else {
        return Ok(());
    };
    let is_member = |space: &Space| *space == id.own_space() || owner.spaces.contains(space);
    let is_foreign = |space: &&Space| !is_member(space) && !owner.viewer_spaces.contains(*space);
    if let Some(space) = spaces.iter().find(is_foreign) {
        return Err(Error::Field {
            field: "an entry of spaces",
            value: format!("{:?}", space.as_str()),
            expected: "a space in which you are a member or a viewer",
        });
    }
    match key.scopes.iter().find(|scope| **scope != Scope::Read) {
        Some(&scope) if !spaces.iter().any(is_member) => Err(Error::Field {
            field: "an entry of scopes",
            value: format!("{:?}", <&str>::from(scope)),
            expected: "only read, because you are a viewer in all spaces of the key",
        }),
        _ => Ok(()),
    }
}

fn check(new: &NewKey, owner: &Caller) -> Result<(), Error> {
    let characters = new.name.chars().count();
    let is_name = (1..=NAME_CHARACTERS_MAX).contains(&characters)
        && !new.name.contains(|c: char| c.is_control());
    if !is_name {
        return Err(Error::Field {
            field: "name",
            value: format!("{characters} characters long"),
            expected: "1 to 100 characters, none of them a control character",
        });
    }
    if new.scopes.is_empty() {
        return Err(Error::Field {
            field: "scopes",
            value: "[]".to_owned(),
            expected: "one or more of: invoke, emit, read, write, admin",
        });
    }
    let spaces = new.spaces.as_ref().map_or(1, |spaces| spaces.len());
    if spaces == 0 || spaces > SPACES_MAX {
        return Err(Error::Field {
            field: "spaces",
            value: format!("{spaces} spaces"),
            expected: "1 to 100 spaces, or omit the field",
        });
    }
    if new.aws && spaces > 1 {
        return Err(Error::Field {
            field: "spaces",
            value: format!("{spaces} spaces"),
            expected: "at most one space for an AWS access key, because AWS requests cannot select a space",
        });
    }
    let is_valid = |seconds| seconds > 0 && seconds <= EXPIRES_IN_MAX.as_secs();
    if let Some(seconds) = new.expires_in_seconds.filter(|seconds| !is_valid(*seconds)) {
        return Err(Error::Field {
            field: "expiresInSeconds",
            value: seconds.to_string(),
            expected: "1 to 316224000 seconds, or omit the field",
        });
    }
    if new.scopes.contains(&Scope::Admin) && !owner.is_admin() {
        return Err(Error::NotAdmin {
            what: "a key with the scope admin",
        });
    }
    // A key with the scope admin is for all spaces.
    if new.scopes.contains(&Scope::Admin) && new.spaces.is_some() {
        return Err(Error::Field {
            field: "spaces",
            value: "set".to_owned(),
            expected: "the field to be omitted, because a key with the admin scope covers all spaces",
        });
    }
    Ok(())
}
