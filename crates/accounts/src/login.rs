//! Sessions: login, refresh and logout. Failed logins throttle the next ones.

use std::net::IpAddr;
use std::time::Duration;

use config::settings::{AuthSettings, Secret};
use protocol::time::duration_ms;
use store::{Entry, Precondition, Transaction, Write, retry_on_conflict};
use subtle::ConstantTimeEq;
use support::Backoff;
use support::clock::now_ms;

use crate::accounts::{Tokens, parse, rewritten, value};
use crate::ci::CiJob;
use crate::jwt::{self, Claims};
use crate::password::{HashPermit, is_too_long};
use crate::records::session::SessionLimits;
use crate::records::user::{Email, UserId, UserState};
use crate::records::{Millis, login, session, user};
use crate::secrets::{self, RefreshToken};
use crate::{Accounts, Caller, Error};

/// How long a recovered admin can use its password while passwords are off.
const RECOVERY_WINDOW_MS: Millis = 3_600_000;

/// The account and address that a failed login counts against.
#[derive(Debug)]
pub(crate) struct LoginSubjects([String; 2]);

impl LoginSubjects {
    pub(crate) fn new(email: &Email, from: IpAddr) -> Self {
        Self([login::account(email), login::address(from)])
    }

    fn account(&self) -> &str {
        &self.0[0]
    }
}

impl Accounts {
    /// Starts a session.
    ///
    /// # Errors
    /// [`Error::WrongCredentials`], [`Error::Throttled`], [`Error::Busy`], [`Error::NoSigningKey`], [`Error::Store`].
    pub async fn login(
        &self,
        email: &str,
        password: &Secret,
        from: IpAddr,
    ) -> Result<Tokens, Error> {
        let result = self.try_login(email, password, from).await;
        let outcome = match &result {
            Ok(_) => "succeeded",
            Err(Error::WrongCredentials) => "wrong",
            Err(Error::Throttled { .. }) => "slowed",
            Err(Error::Busy) => "busy",
            Err(_) => "failed",
        };
        metrics::counter!("hearth_logins_total", "outcome" => outcome).increment(1);
        result
    }

    async fn try_login(
        &self,
        email: &str,
        password: &Secret,
        from: IpAddr,
    ) -> Result<Tokens, Error> {
        // No account has an invalid email.
        let email = Email::parse(email).map_err(|_| Error::WrongCredentials)?;
        let subjects = LoginSubjects::new(&email, from);
        let permit = self.admit_login(&subjects).await?;
        let account = self.find_user(&email).await?;
        let limits = self.password_limits(
            account
                .as_ref()
                .and_then(|(_, _, record)| record.recovered_at_ms),
        )?;
        let phc = account
            .as_ref()
            .map(|(_, _, record)| record.password.as_str());
        if !self
            .verify_password(&permit, &subjects, password, phc)
            .await?
        {
            return Err(Error::WrongCredentials);
        }
        let Some((id, entry, record)) = account else {
            return Err(Error::WrongCredentials);
        };
        if record.state == UserState::Deleting {
            return Err(Error::WrongCredentials);
        }
        let tokens = self.start_session(&id, &entry, limits).await?;
        self.clear_failures(subjects.account()).await;
        Ok(tokens)
    }

    /// The limits of a session that begins with a password.
    fn password_limits(&self, recovered_at_ms: Option<Millis>) -> Result<SessionLimits, Error> {
        if self.inner.settings.passwords {
            return Ok(SessionLimits::default());
        }
        let end = recovered_at_ms
            .map(|at| at.saturating_add(RECOVERY_WINDOW_MS))
            .filter(|end| now_ms() < *end);
        Ok(SessionLimits {
            ends_at_ms: Some(end.ok_or(Error::PasswordsOff)?),
            keys_end_at_ms: None,
        })
    }

    /// The expiry time for a session that is created or refreshed now.
    fn session_expiry(&self, limits: SessionLimits) -> Millis {
        let idle = now_ms() + duration_ms(self.inner.settings.refresh_ttl);
        idle.min(limits.ends_at_ms.unwrap_or(idle))
    }

    /// Waits for a permit to hash a password, unless the account or the address is throttled.
    pub(crate) async fn admit_login(&self, subjects: &LoginSubjects) -> Result<HashPermit, Error> {
        self.check_throttled(subjects)?;
        let permit = self.inner.passwords.acquire_permit().await?;
        // Logins may have failed during the wait.
        self.check_throttled(subjects)?;
        Ok(permit)
    }

    /// Whether the password is right; if not, the failure is recorded.
    pub(crate) async fn verify_password(
        &self,
        permit: &HashPermit,
        subjects: &LoginSubjects,
        password: &Secret,
        phc: Option<&str>,
    ) -> Result<bool, Error> {
        if !is_too_long(password) && permit.verify(password, phc).await? {
            return Ok(true);
        }
        self.record_failure(subjects).await?;
        Ok(false)
    }

    pub(crate) async fn find_user(
        &self,
        email: &Email,
    ) -> Result<Option<(UserId, Entry, user::Record)>, Error> {
        let guard = self.read(&email.guard_key()).await?;
        let id = match &guard {
            Some(entry) => Some(parse::<UserId>(entry)?),
            None => None,
        };
        // A record is read in both cases, so that both take equally long.
        let nobody = UserId::random();
        let entry = self
            .read(&id.as_ref().unwrap_or(&nobody).record_key())
            .await?;
        let (Some(id), Some(entry)) = (id, entry) else {
            return Ok(None);
        };
        let record = parse(&entry)?;
        Ok(Some((id, entry, record)))
    }

    pub(crate) async fn start_session(
        &self,
        user: &UserId,
        entry: &Entry,
        limits: SessionLimits,
    ) -> Result<Tokens, Error> {
        let id = secrets::new_id();
        let now = now_ms();
        let refresh = secrets::new_refresh_token(user, &id);
        let tokens = self.issue_tokens(user, &id, refresh.secret).await?;
        let record = session::Record {
            refresh_hash: refresh.hash,
            expires_at_ms: self.session_expiry(limits),
            limits,
            created_at_ms: now,
        };
        let mut writes = vec![Write::Put(session::record_key(user, &id), value(&record)?)];
        let sessions = self.inner.store.list(&session::prefix_of(user)).await?;
        let mut sessions = sessions.entries;
        // Ids begin with their creation time: this sorts the newest first.
        sessions.sort_by(|left, right| right.key.cmp(&left.key));
        let surplus = sessions.split_off(
            sessions
                .len()
                .min(self.inner.settings.sessions_per_user_max - 1),
        );
        writes.extend(surplus.into_iter().map(|entry| Write::Delete(entry.key)));
        let transaction = Transaction {
            // A user that is being deleted, or whose password has changed since, gets no session.
            preconditions: vec![(entry.key.clone(), Precondition::At(entry.revision))],
            writes,
        };
        if self.commit(transaction).await? {
            Ok(tokens)
        } else {
            Err(Error::Conflict)
        }
    }

    /// Returns the next tokens of a session. A refresh token that is used again ends its session.
    ///
    /// # Errors
    /// [`Error::SessionEnded`], [`Error::NoSigningKey`], [`Error::Store`].
    pub async fn refresh(&self, refresh_token: &Secret) -> Result<Tokens, Error> {
        let sent = RefreshToken::read(refresh_token.expose()).ok_or(Error::SessionEnded)?;
        let key = session::record_key(&sent.user, &sent.session);
        let entry = self.read(&key).await?.ok_or(Error::SessionEnded)?;
        let record: session::Record = parse(&entry)?;
        if !bool::from(sent.hash.as_bytes().ct_eq(record.refresh_hash.as_bytes())) {
            // Reuse suggests that the token was stolen.
            tracing::warn!(user = %sent.user, session = sent.session, "refresh token used again, ending its session");
            self.end_session(&sent.user, &sent.session).await?;
            return Err(Error::SessionEnded);
        }
        let is_allowed = self.inner.settings.passwords || record.limits.ends_at_ms.is_some();
        if now_ms() >= record.expires_at_ms || !is_allowed {
            return Err(Error::SessionEnded);
        }
        let next = secrets::new_refresh_token(&sent.user, &sent.session);
        let tokens = self
            .issue_tokens(&sent.user, &sent.session, next.secret)
            .await?;
        let record = session::Record {
            refresh_hash: next.hash,
            expires_at_ms: self.session_expiry(record.limits),
            ..record
        };
        let transaction = Transaction {
            preconditions: vec![(key.clone(), Precondition::At(entry.revision))],
            writes: vec![Write::Put(key, rewritten(Some(&entry), &record))],
        };
        if self.commit(transaction).await? {
            Ok(tokens)
        } else {
            Err(Error::SessionEnded)
        }
    }

    /// Ends the session of the caller's token.
    ///
    /// # Errors
    /// [`Error::NoSession`], [`Error::Store`].
    pub async fn logout(&self, caller: &Caller) -> Result<(), Error> {
        let (Some(user), Some(session)) = (caller.user_id(), caller.session()) else {
            return Err(Error::NoSession);
        };
        self.end_session(user, session).await
    }

    async fn end_session(&self, user: &UserId, id: &str) -> Result<(), Error> {
        let transaction = Transaction {
            preconditions: Vec::new(),
            writes: vec![Write::Delete(session::record_key(user, id))],
        };
        self.commit(transaction).await?;
        Ok(())
    }

    async fn issue_tokens(
        &self,
        user: &UserId,
        session: &str,
        refresh_token: Secret,
    ) -> Result<Tokens, Error> {
        Ok(Tokens {
            token: self.sign_token(user, session, None).await?,
            expires_in: self.inner.settings.token_ttl,
            refresh_token,
            user: user.clone(),
        })
    }

    pub(crate) async fn sign_token(
        &self,
        user: &UserId,
        session: &str,
        ci: Option<CiJob>,
    ) -> Result<Secret, Error> {
        let (number, key) = self.signing_key().await?;
        let expires_in = self.inner.settings.token_ttl;
        let iat = now_ms() / 1000;
        let claims = Claims {
            iss: self.inner.cluster_id.to_string(),
            sub: user.clone(),
            sid: session.to_owned(),
            iat,
            exp: iat + expires_in.as_secs().max(1),
            jti: secrets::new_id(),
            ci,
        };
        let token = jwt::sign(&claims, number, &key);
        let token =
            token.map_err(|error| Error::Internal(format!("cannot encode a token: {error}")))?;
        Ok(Secret::new(token))
    }

    fn check_throttled(&self, subjects: &LoginSubjects) -> Result<(), Error> {
        let replica = self.replica();
        let now = now_ms();
        let records = subjects
            .0
            .iter()
            .filter_map(|subject| replica.logins.get(subject));
        let waits =
            records.filter_map(|record| throttle_remaining(&self.inner.settings, record, now));
        match waits.max() {
            Some(retry_after) => Err(Error::Throttled { retry_after }),
            None => Ok(()),
        }
    }

    async fn record_failure(&self, subjects: &LoginSubjects) -> Result<(), Error> {
        for subject in &subjects.0 {
            if self.tracks_failures_of(subject) {
                self.record_subject_failure(subject).await?;
            }
        }
        Ok(())
    }

    /// Whether to record a subject's failures. Once `auth.login_subjects_max` is reached, only addresses and already
    /// tracked accounts are recorded.
    fn tracks_failures_of(&self, subject: &str) -> bool {
        let replica = self.replica();
        login::is_address(subject)
            || replica.logins.contains_key(subject)
            || replica.logins.len() < self.inner.settings.login_subjects_max
    }

    async fn record_subject_failure(&self, subject: &str) -> Result<(), Error> {
        let key = login::record_key(subject);
        retry_on_conflict!("the count of failed logins", {
            let now = now_ms();
            let entry = self.read(&key).await?;
            let before = match &entry {
                Some(entry) => parse::<login::Record>(entry)?,
                None => login::Record::default(),
            };
            let failures = if are_failures_expired(&self.inner.settings, &before, now) {
                1
            } else {
                before.failures.saturating_add(1)
            };
            let record = login::Record {
                failures,
                last_at_ms: now,
            };
            let precondition = match &entry {
                Some(entry) => Precondition::At(entry.revision),
                None => Precondition::Absent,
            };
            let transaction = Transaction {
                preconditions: vec![(key.clone(), precondition)],
                writes: vec![Write::Put(key.clone(), rewritten(entry.as_ref(), &record))],
            };
            if self.commit(transaction).await? {
                return Ok(());
            }
        })
    }

    /// Deletes the recorded failures of an account after a successful login; those of the address remain.
    async fn clear_failures(&self, subject: &str) {
        if !self.replica().logins.contains_key(subject) {
            return;
        }
        if let Err(error) = self
            .inner
            .store
            .delete(&login::record_key(subject), None)
            .await
        {
            tracing::debug!(%error, "deleting failed logins failed, they expire later");
        }
    }
}

/// How long the next login has to wait.
fn throttle_remaining(
    settings: &AuthSettings,
    record: &login::Record,
    now: Millis,
) -> Option<Duration> {
    if are_failures_expired(settings, record, now) {
        return None;
    }
    let beyond = record.failures.checked_sub(settings.login_failures_max)?;
    let delay = Backoff::new(settings.login_delay, settings.login_delay_max).exact_pause_at(beyond);
    let until = record.last_at_ms.saturating_add(duration_ms(delay));
    until
        .checked_sub(now)
        .filter(|remaining| *remaining > 0)
        .map(Duration::from_millis)
}

/// Whether the failures are too old to count.
pub(crate) fn are_failures_expired(
    settings: &AuthSettings,
    record: &login::Record,
    now: Millis,
) -> bool {
    record
        .last_at_ms
        .saturating_add(duration_ms(settings.login_memory))
        <= now
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_delay_doubles_after_five_failures() {
        let settings = AuthSettings::default();
        let wait = |failures, passed_ms: u64| {
            let record = login::Record {
                failures,
                last_at_ms: 1_000_000,
            };
            throttle_remaining(&settings, &record, 1_000_000 + passed_ms)
                .map(|wait| wait.as_millis())
        };
        assert_eq!(wait(4, 0), None);
        assert_eq!(wait(5, 0), Some(1_000));
        assert_eq!(wait(5, 400), Some(600));
        assert_eq!(wait(5, 1_000), None);
        assert_eq!(wait(6, 0), Some(2_000));
        assert_eq!(wait(10, 0), Some(32_000));
        assert_eq!(wait(11, 0), Some(60_000));
        assert_eq!(wait(u32::MAX, 0), Some(60_000));
        assert_eq!(wait(u32::MAX, 15 * 60_000), None);
    }
}
