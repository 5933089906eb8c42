//! The accounts of people whom an identity provider has authenticated. Each sign-in sets their role and spaces from their groups.

use std::collections::{BTreeMap, BTreeSet};

use config::settings::OidcSettings;
use oidc::AuthenticatedUser;
use protocol::Space;
use protocol::time::duration_ms;
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::{Precondition, Transaction, Write, retry_on_conflict};
use support::clock::now_ms;

use crate::accounts::{parse, value};
use crate::groups::{Access, SpaceGroups};
use crate::records::groups::UserGroups;
use crate::records::session::SessionLimits;
use crate::records::user::{Email, Record};
use crate::records::{Millis, key, session, space};
use crate::{Accounts, Error, Identity, Role, SpaceSettings, Tokens, User, UserId, UserState, jwt};

const STATE_CONTEXT: &str = "sign-in state";
/// How long a user may take to sign in at the provider.
const STATE_AGE_MAX_MS: Millis = 10 * 60_000;
/// Above this total length of a user's group names, only those that a space lists are stored.
const GROUPS_BYTES_MAX: usize = 16 * 1024;

/// What a sign-in writes to a user's account.
struct Grants {
    email: String,
    label: Option<String>,
    role: Role,
    spaces: BTreeMap<Space, Access>,
    groups: UserGroups,
}

impl Grants {
    fn new(
        person: &AuthenticatedUser,
        settings: &OidcSettings,
        spaces: &BTreeMap<Space, SpaceGroups>,
    ) -> Self {
        let email = (person.email.clone()).filter(|email| Email::parse(email).is_ok());
        let mut groups = UserGroups {
            names: person.groups.clone(),
            are_emails: settings.groups_are_emails(),
        };
        let role = if groups.is_in_any(&settings.admin_groups) {
            Role::Admin
        } else {
            Role::Member
        };
        if groups.names.iter().map(String::len).sum::<usize>() > GROUPS_BYTES_MAX {
            let listed: BTreeSet<_> = spaces.values().flat_map(SpaceGroups::names).collect();
            groups.names.retain(|name| listed.contains(name));
        }
        let granted = spaces
            .iter()
            .map(|(space, listed)| (space.clone(), listed.access_of(&groups)))
            .filter(|(_, access)| *access != Access::None);
        Self {
            email: email.unwrap_or_else(|| format!("{:.255}", person.subject)),
            label: person.label.clone(),
            role,
            spaces: granted.collect(),
            groups,
        }
    }

    fn is_empty(&self) -> bool {
        self.role != Role::Admin && self.spaces.is_empty()
    }

    fn apply(&self, record: &mut Record, groups: &mut Option<UserGroups>) {
        record.email.clone_from(&self.email);
        record.label.clone_from(&self.label);
        record.role = self.role;
        record.spaces.clear();
        record.viewer_spaces.clear();
        for (space, access) in &self.spaces {
            record.set_access(space, *access);
        }
        *groups = Some(self.groups.clone());
    }
}

impl Accounts {
    /// Seals the sign-in state, so that any node can continue the flow and unauthenticated attempts store nothing.
    ///
    /// # Errors
    /// [`Error::Vault`].
    pub async fn seal_state(&self, state: &impl Serialize) -> Result<String, Error> {
        let plain = value(&(now_ms() + STATE_AGE_MAX_MS, state))?;
        Ok(jwt::encode(
            &self
                .inner
                .vault
                .cached_key()
                .await?
                .seal(STATE_CONTEXT, &plain),
        ))
    }

    /// Decrypts a value from [`Self::seal_state`].
    ///
    /// # Errors
    /// [`Error::Oidc`] if the state has expired or comes from another cluster, [`Error::Vault`].
    pub async fn open_state<T: DeserializeOwned>(&self, sealed: &str) -> Result<T, Error> {
        let key = self.inner.vault.cached_key().await?;
        let plain = jwt::decode(sealed).and_then(|sealed| key.open_current(STATE_CONTEXT, &sealed));
        match plain.and_then(|plain| serde_json::from_slice::<(Millis, T)>(&plain).ok()) {
            Some((expires_at_ms, state)) if now_ms() < expires_at_ms => Ok(state),
            _ => Err(oidc::Error::SignIn(
                "it took more than 10 minutes, or did not start here; sign in again".to_owned(),
            )
            .into()),
        }
    }

    /// Starts a session, creating the account on first sign-in. A user who no longer has access loses all sessions and
    /// keys.
    ///
    /// # Errors
    /// [`Error::NoGroup`], [`Error::Deleting`], [`Error::NoSigningKey`], [`Error::Store`].
    pub async fn sign_in(
        &self,
        person: &AuthenticatedUser,
        settings: &OidcSettings,
    ) -> Result<(User, Tokens), Error> {
        let user = self.update_account(person, settings).await?;
        let id = user.id.clone();
        let limits = SessionLimits {
            ends_at_ms: Some(now_ms() + duration_ms(settings.session_ttl)),
            keys_end_at_ms: Some(now_ms() + duration_ms(settings.key_ttl)),
        };
        // Retry conflicts here. The user cannot, because the authorization code is already spent.
        retry_on_conflict!("the user", {
            let (entry, record) = self.user_record(&id).await?;
            if record.state == UserState::Deleting {
                return Err(Error::Deleting);
            }
            match self.start_session(&id, &entry, limits).await {
                Err(Error::Conflict) => {}
                tokens => return Ok((user, tokens?)),
            }
        })
    }

    /// Sets the person's role and spaces from their groups.
    async fn update_account(
        &self,
        person: &AuthenticatedUser,
        settings: &OidcSettings,
    ) -> Result<User, Error> {
        let identity = Identity {
            issuer: person.issuer.clone(),
            subject: person.subject.clone(),
        };
        let mut spaces = self.read_space_groups().await?;
        retry_on_conflict!("the groups of spaces", {
            let grants = Grants::new(person, settings, &spaces);
            let apply =
                |record: &mut Record, groups: &mut Option<UserGroups>| grants.apply(record, groups);
            if grants.is_empty() {
                if let Some(id) = self.user_of(&identity).await? {
                    let credentials = [session::prefix_of(&id), key::prefix_of(&id)];
                    self.change_user_and_groups(&id, &credentials, apply)
                        .await?;
                }
                return Err(Error::NoGroup {
                    email: grants.email,
                    groups: format!("{:.300}", format!("{:?}", Vec::from_iter(&person.groups))),
                });
            }
            let id = self.find_or_create(identity.clone(), &grants.email).await?;
            let user = self.change_user_and_groups(&id, &[], apply).await?;
            // If a group was removed meanwhile, its revocation may have passed this user already.
            let latest = self.read_space_groups().await?;
            if latest == spaces {
                return Ok(user);
            }
            spaces = latest;
        })
    }

    /// Reads the store, because a stale replica could grant access that was revoked.
    async fn read_space_groups(&self) -> Result<BTreeMap<Space, SpaceGroups>, Error> {
        let entries = self.inner.store.list(space::PREFIX).await?.entries;
        let readable = entries.iter().filter_map(|entry| {
            Some((
                entry.key[space::PREFIX.len()..].parse().ok()?,
                parse(entry).ok()?,
            ))
        });
        let spaces: BTreeMap<Space, SpaceSettings> = readable.collect();
        Ok(SpaceGroups::by_space(spaces.iter()))
    }

    async fn user_of(&self, identity: &Identity) -> Result<Option<UserId>, Error> {
        self.read(&identity.guard_key())
            .await?
            .as_ref()
            .map(parse)
            .transpose()
    }

    async fn find_or_create(&self, identity: Identity, email: &str) -> Result<UserId, Error> {
        if let Some(id) = self.user_of(&identity).await? {
            return Ok(id);
        }
        let id = UserId::random();
        let guard = identity.guard_key();
        let record = Record {
            email: email.to_owned(),
            identity: Some(identity.clone()),
            created_at_ms: now_ms(),
            ..Record::default()
        };
        let transaction = Transaction {
            preconditions: vec![(guard.clone(), Precondition::Absent)],
            writes: vec![
                Write::Put(guard, value(&id)?),
                Write::Put(id.record_key(), value(&record)?),
            ],
        };
        // A concurrent sign-in may come first.
        self.commit(transaction).await?;
        self.user_of(&identity).await?.ok_or(Error::Conflict)
    }

    /// The latest allowed expiry for keys created in a session.
    pub(crate) async fn keys_end_at_ms(
        &self,
        user: &UserId,
        session: &str,
    ) -> Result<Option<Millis>, Error> {
        let entry = self.read(&session::record_key(user, session)).await?;
        match parse::<session::Record>(&entry.ok_or(Error::SessionEnded)?)?
            .limits
            .keys_end_at_ms
        {
            Some(end) if end <= now_ms() => Err(Error::Field {
                field: "the sign-in",
                value: "older than oidc.key_ttl".to_owned(),
                expected: "a recent sign-in: sign in again to create a key",
            }),
            end => Ok(end),
        }
    }

    pub(crate) fn require_passwords(&self) -> Result<(), Error> {
        self.inner.settings.passwords.ok_or(Error::PasswordsOff)
    }

    pub(crate) async fn require_local(&self, id: &UserId) -> Result<(), Error> {
        let (_, record) = self.user_record(id).await?;
        record
            .identity
            .map_or(Ok(()), |_| Err(Error::ManagedByProvider))
    }
}
