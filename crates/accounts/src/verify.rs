//! Checks credentials: in the cache, in the node's replica, and finally in the store.

use std::sync::Arc;
use std::time::Duration;

use config::settings::Secret;
use protocol::time::duration_ms;
use subtle::ConstantTimeEq;
use support::clock::now_ms;

use crate::cache::VerifiedCredential;
use crate::caller::{Account, Credential};
use crate::records::user::{UserId, UserState};
use crate::records::{self, Millis, key, session, signing as signing_records};
use crate::replica::{Member, Replica};
use crate::secrets::{AccessKeyId, ApiKey, RefreshToken};
use crate::{Accounts, Caller, CredentialError, CredentialVerdict, jwt, signing};

/// Credentials younger than this may not have reached this node yet. Includes a margin for clock skew.
const PROPAGATION_WINDOW: Duration = Duration::from_secs(30);

/// A parsed credential.
#[derive(Debug)]
enum ParsedCredential<'a> {
    Token(jwt::UnverifiedToken<'a>),
    Key(ApiKey<'a>),
}

/// An access key that passed the record checks.
struct ValidAccessKey {
    caller: Caller,
    sealed_secret: Option<String>,
}

/// Why a credential failed the record checks.
enum CheckFailure {
    /// A record is missing. The credential may still be valid, if it was just created.
    Missing,
    Denied(CredentialError),
}

/// Whether a bearer token looks like a Hearth credential, valid or not. Reads no records.
pub fn has_form_of_credential(token: &[u8]) -> bool {
    let refresh_token = || RefreshToken::read(std::str::from_utf8(token).ok()?);
    ParsedCredential::from(token).is_some() || refresh_token().is_some()
}

impl Accounts {
    /// Checks a credential: a token or an API key. Runs on every request, so it must be cheap.
    pub fn verify(&self, credential: &[u8]) -> CredentialVerdict {
        let now = now_ms();
        let digest = records::digest(credential);
        if let Some(caller) = self.inner.cache.find(&digest, now) {
            return CredentialVerdict::Known(caller);
        }
        let Some(parsed) = ParsedCredential::from(credential) else {
            return CredentialVerdict::Denied(CredentialError::Invalid.record_denial());
        };
        match parsed.check(&self.replica(), &self.inner.cluster_id, now) {
            Ok(checked) => {
                let caller = checked.caller.clone();
                self.inner.cache.insert(digest, checked, now);
                CredentialVerdict::Known(caller)
            }
            Err(CheckFailure::Missing) if !self.is_loaded() || parsed.is_recent(now) => {
                CredentialVerdict::Unknown
            }
            Err(CheckFailure::Missing) => {
                CredentialVerdict::Denied(CredentialError::Ended.record_denial())
            }
            Err(CheckFailure::Denied(denied)) => CredentialVerdict::Denied(denied.record_denial()),
        }
    }

    /// Finds an access key's caller and signing secret. The ID alone proves nothing: trust the caller only after
    /// verifying a signature.
    ///
    /// # Errors
    /// Fails if the key is unknown or invalid, or if a required store lookup fails.
    pub async fn access_key(
        &self,
        access_key_id: &str,
    ) -> Result<(Caller, Secret), CredentialError> {
        let result = self.find_access_key(access_key_id).await;
        let (
            key,
            ValidAccessKey {
                caller,
                sealed_secret,
            },
        ) = result.map_err(CredentialError::record_denial)?;
        let secret = self.secret_access_key(&key.user, &key.id, sealed_secret.as_deref());
        match secret.await {
            Ok(secret) => Ok((caller, secret)),
            Err(error) => {
                tracing::warn!(%error, user = %key.user, "access key cannot be checked");
                let denied = match error {
                    vault::Error::Store(_) => CredentialError::Unavailable,
                    _ => CredentialError::Unreadable,
                };
                Err(denied.record_denial())
            }
        }
    }

    async fn find_access_key(
        &self,
        access_key_id: &str,
    ) -> Result<(AccessKeyId, ValidAccessKey), CredentialError> {
        let key = AccessKeyId::read(access_key_id).ok_or(CredentialError::Invalid)?;
        let now = now_ms();
        let result = check_access_key(&key, &self.replica(), now);
        let is_recent = now.abs_diff(key.made_at_ms) < duration_ms(PROPAGATION_WINDOW);
        match result {
            Ok(valid) => Ok((key, valid)),
            Err(CheckFailure::Denied(denied)) => Err(denied),
            Err(CheckFailure::Missing) if self.is_loaded() && !is_recent => {
                Err(CredentialError::Ended)
            }
            Err(CheckFailure::Missing) => {
                let _permit = self
                    .inner
                    .store_lookups
                    .try_acquire()
                    .map_err(|_| CredentialError::Busy)?;
                let mut fetched = Replica::default();
                let record = key::record_key(&key.user, &key.id);
                self.fetch(&mut fetched, record).await?;
                self.fetch(&mut fetched, key.user.record_key()).await?;
                match check_access_key(&key, &fetched, now_ms()) {
                    Ok(valid) => Ok((key, valid)),
                    Err(CheckFailure::Missing) => Err(CredentialError::Ended),
                    Err(CheckFailure::Denied(denied)) => Err(denied),
                }
            }
        }
    }

    /// Checks a credential that [`Self::verify`] reported as unknown against the store.
    ///
    /// # Errors
    /// Fails if the credential is invalid or the store is unavailable.
    pub async fn verify_in_store(&self, credential: &[u8]) -> Result<Caller, CredentialError> {
        self.query_store(credential)
            .await
            .map_err(CredentialError::record_denial)
    }

    /// Refreshes the permissions of an in-flight request's caller. Token expiry is ignored while the session is valid.
    ///
    /// # Errors
    /// Fails if the session, key or user is no longer valid, or if a required store lookup fails.
    pub async fn recheck(&self, caller: &Caller) -> Result<Caller, CredentialError> {
        if let Some(job) = caller.ci_job() {
            return self.recheck_job(job).await.map(|()| caller.clone());
        }
        let Some(account) = caller.map_account(|account| account) else {
            return Ok(caller.clone());
        };
        let mut result = check_account(account, &self.replica(), now_ms());
        if matches!(result, Err(CheckFailure::Missing)) {
            // The credential may be too new for the replica.
            let record_key = match &account.credential {
                Credential::Session(id) => session::record_key(&account.user, id),
                Credential::Key { id, .. } => key::record_key(&account.user, id),
            };
            let mut fetched = Replica::default();
            self.fetch(&mut fetched, record_key).await?;
            self.fetch(&mut fetched, account.user.record_key()).await?;
            result = check_account(account, &fetched, now_ms());
        }
        result.map_err(|failure| match failure {
            CheckFailure::Missing => CredentialError::Ended,
            CheckFailure::Denied(denied) => denied,
        })
    }

    async fn query_store(&self, credential: &[u8]) -> Result<Caller, CredentialError> {
        let _permit = self
            .inner
            .store_lookups
            .try_acquire()
            .map_err(|_| CredentialError::Busy)?;
        let parsed = ParsedCredential::from(credential).ok_or(CredentialError::Invalid)?;
        // These records are used for this call only: they may be older than the next update of the watch.
        let mut fetched = Replica::default();
        let (user, record_key) = match &parsed {
            ParsedCredential::Token(token) => {
                self.fetch(&mut fetched, signing_records::record_key(token.key))
                    .await?;
                // Verify the signature before reading more records for an unknown caller.
                let public = fetched
                    .signing
                    .get(&token.key)
                    .ok_or(CredentialError::Invalid)?;
                if !token.is_signed_by_record(public) {
                    return Err(CredentialError::Invalid);
                }
                let claims = &token.claims;
                match &claims.ci {
                    Some(job) => (&claims.sub, records::space::record_key(&job.space)),
                    None => (&claims.sub, session::record_key(&claims.sub, &claims.sid)),
                }
            }
            ParsedCredential::Key(key) => (&key.user, key::record_key(&key.user, key.id)),
        };
        self.fetch(&mut fetched, record_key).await?;
        self.fetch(&mut fetched, user.record_key()).await?;
        match parsed.check(&fetched, &self.inner.cluster_id, now_ms()) {
            Ok(checked) => Ok(checked.caller),
            Err(CheckFailure::Missing) => Err(CredentialError::Ended),
            Err(CheckFailure::Denied(denied)) => Err(denied),
        }
    }

    async fn fetch(&self, replica: &mut Replica, key: String) -> Result<(), CredentialError> {
        match self.inner.store.get(&key).await {
            Ok(Some(entry)) => {
                replica.on_entry(&entry);
                Ok(())
            }
            Ok(None) => Ok(()),
            Err(_) => Err(CredentialError::Unavailable),
        }
    }
}

impl<'a> ParsedCredential<'a> {
    fn from(credential: &'a [u8]) -> Option<Self> {
        match ApiKey::read(credential) {
            Some(key) => Some(Self::Key(key)),
            None => jwt::read(credential).map(Self::Token),
        }
    }

    /// Whether the credential is so new that it may not be replicated yet.
    fn is_recent(&self, now: Millis) -> bool {
        let made_at_ms = match self {
            Self::Token(token) => token.claims.iat.saturating_mul(1000),
            Self::Key(key) => key.made_at_ms,
        };
        now.abs_diff(made_at_ms) < duration_ms(PROPAGATION_WINDOW)
    }

    fn check(
        &self,
        replica: &Replica,
        cluster_id: &str,
        now: Millis,
    ) -> Result<VerifiedCredential, CheckFailure> {
        match self {
            Self::Token(token) => check_token(token, replica, cluster_id, now),
            Self::Key(key) => check_key(key, replica, now),
        }
    }
}

fn check_token(
    token: &jwt::UnverifiedToken<'_>,
    replica: &Replica,
    cluster_id: &str,
    now: Millis,
) -> Result<VerifiedCredential, CheckFailure> {
    let record = replica
        .signing
        .get(&token.key)
        .ok_or(CheckFailure::Missing)?;
    let claims = &token.claims;
    if !token.is_signed_by_record(record) || claims.iss != cluster_id {
        return Err(CheckFailure::Denied(CredentialError::Invalid));
    }
    let expires_at_ms = claims.exp.saturating_mul(1000);
    if now >= expires_at_ms || !signing::is_valid(record, now) {
        return Err(CheckFailure::Denied(CredentialError::Expired));
    }
    if let Some(job) = &claims.ci {
        if !replica
            .spaces
            .get(&job.space)
            .is_some_and(|settings| job.has_rule(settings))
        {
            return Err(CheckFailure::Missing);
        }
        // Mark the result as stale, so that every request checks the rule again.
        return Ok(VerifiedCredential {
            caller: Caller::ci(job.clone()),
            expires_at_ms,
            is_current: Arc::default(),
        });
    }
    let sessions = replica
        .sessions
        .get(&claims.sub)
        .ok_or(CheckFailure::Missing)?;
    let session = sessions.get(&claims.sid).ok_or(CheckFailure::Missing)?;
    let member = member(replica, &claims.sub)?;
    if now >= session.record.0 {
        return Err(CheckFailure::Denied(CredentialError::Expired));
    }
    let credential = Credential::Session(claims.sid.clone());
    Ok(VerifiedCredential {
        caller: caller(&claims.sub, member, credential),
        expires_at_ms: expires_at_ms.min(session.record.0),
        is_current: Arc::clone(&session.is_current),
    })
}

fn check_key(
    key: &ApiKey<'_>,
    replica: &Replica,
    now: Millis,
) -> Result<VerifiedCredential, CheckFailure> {
    let keys = replica.keys.get(&key.user).ok_or(CheckFailure::Missing)?;
    let entry = keys.get(key.id).ok_or(CheckFailure::Missing)?;
    let record = &entry.record;
    if !bool::from(key.hash.as_bytes().ct_eq(record.hash.as_bytes())) {
        return Err(CheckFailure::Denied(CredentialError::Invalid));
    }
    let expires_at_ms = record.expires_at_ms.unwrap_or(Millis::MAX);
    if now >= expires_at_ms {
        return Err(CheckFailure::Denied(CredentialError::Expired));
    }
    let member = member(replica, &key.user)?;
    Ok(VerifiedCredential {
        caller: caller(&key.user, member, credential(key.id, record)),
        expires_at_ms,
        is_current: Arc::clone(&entry.is_current),
    })
}

fn check_access_key(
    key: &AccessKeyId,
    replica: &Replica,
    now: Millis,
) -> Result<ValidAccessKey, CheckFailure> {
    let keys = replica.keys.get(&key.user).ok_or(CheckFailure::Missing)?;
    let record = &keys.get(&key.id).ok_or(CheckFailure::Missing)?.record;
    if !record.aws {
        return Err(CheckFailure::Denied(CredentialError::Invalid));
    }
    if now >= record.expires_at_ms.unwrap_or(Millis::MAX) {
        return Err(CheckFailure::Denied(CredentialError::Expired));
    }
    let member = member(replica, &key.user)?;
    Ok(ValidAccessKey {
        caller: caller(&key.user, member, credential(&key.id, record)),
        sealed_secret: record.sealed_secret.clone(),
    })
}

fn check_account(
    account: &Account,
    replica: &Replica,
    now: Millis,
) -> Result<Caller, CheckFailure> {
    let user = &account.user;
    let current = match &account.credential {
        Credential::Session(id) => {
            let session = replica.sessions.get(user).and_then(|all| all.get(id));
            session.map(|session| (session.record.0, Credential::Session(id.clone())))
        }
        Credential::Key { id, .. } => {
            let key = replica.keys.get(user).and_then(|all| all.get(id));
            key.map(|key| {
                (
                    key.record.expires_at_ms.unwrap_or(Millis::MAX),
                    credential(id, &key.record),
                )
            })
        }
    };
    let (expires_at_ms, credential) = current.ok_or(CheckFailure::Missing)?;
    if now >= expires_at_ms {
        return Err(CheckFailure::Denied(CredentialError::Expired));
    }
    Ok(caller(user, member(replica, user)?, credential))
}

fn credential(id: &str, record: &key::Record) -> Credential {
    Credential::Key {
        id: id.to_owned(),
        name: record.name.clone(),
        scopes: record.scopes.clone(),
        spaces: record.spaces.clone(),
    }
}

fn member<'a>(replica: &'a Replica, user: &UserId) -> Result<&'a Member, CheckFailure> {
    let member = replica.users.get(user).ok_or(CheckFailure::Missing)?;
    match member.state {
        UserState::Active => Ok(member),
        UserState::Deleting => Err(CheckFailure::Denied(CredentialError::Ended)),
    }
}

fn caller(user: &UserId, member: &Member, credential: Credential) -> Caller {
    Caller::account(Account {
        user: user.clone(),
        email: member.email.clone(),
        label: member.label.clone(),
        own_space: user.own_space(),
        role: member.role,
        spaces: member.spaces.clone(),
        viewer_spaces: member.viewer_spaces.clone(),
        credential,
    })
}

impl jwt::UnverifiedToken<'_> {
    fn is_signed_by_record(&self, record: &signing_records::Record) -> bool {
        jwt::decode(&record.public).is_some_and(|public| self.is_signed_by(&public))
    }
}
