//! Restores admin access for anyone who can write to a node's data directory.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use config::settings::Secret;
use protocol::UserLimits;
use protocol::api::RECOVERY_TOKEN_FILE;
use store::{Transaction, Write};
use subtle::ConstantTimeEq;
use support::clock::now_ms;

use crate::password::check_new_password;
use crate::records::login;
use crate::records::user::{Email, Role, User, UserState};
use crate::sweep::DELETE_BATCH_LEN;
use crate::{Accounts, Error};

/// Tokens expire so that a forgotten file does not become a permanent credential.
const TOKEN_AGE_MAX: Duration = Duration::from_mins(10);

/// Tokens must be long because guesses are not throttled.
const TOKEN_BYTES_MIN: usize = 32;

/// What a recovery did to the account with the given email.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// The account did not exist.
    Created,
    /// A member became an admin. Their keys are always revoked, because someone else may have signed up with the email.
    Promoted {
        /// The number of revoked keys.
        revoked_keys: usize,
    },
    /// An existing admin's password was reset.
    Reset {
        /// The number of revoked keys.
        revoked_keys: usize,
    },
}

impl Accounts {
    /// Makes the account with this email an admin who can log in with this password now. Creates it if there is none.
    /// Revokes its keys, unless it already is an admin and `keeps_keys` is set.
    ///
    /// # Errors
    /// [`Error::RecoveryToken`], [`Error::Field`], [`Error::Busy`], [`Error::Store`].
    pub async fn recover_admin(
        &self,
        token: &Secret,
        email: &str,
        password: &Secret,
        keeps_keys: bool,
    ) -> Result<(User, Recovery), Error> {
        let path = self.inner.data_dir.join(RECOVERY_TOKEN_FILE);
        let token = token.clone();
        let taken = tokio::task::spawn_blocking(move || take_token(&path, &token)).await;
        if !matches!(taken, Ok(Ok(true))) {
            return Err(Error::RecoveryToken);
        }
        let email = Email::parse(email)?;
        check_new_password(password)?;
        let (admin, recovery) = self.make_admin(&email, password, keeps_keys).await?;
        if !self.inner.settings.passwords {
            self.change_user(&admin.id, &[], |record| {
                record.recovered_at_ms = Some(now_ms());
            })
            .await?;
        }
        self.end_throttling(&email).await?;
        tracing::warn!(user = %admin.id, ?recovery, "admin recovered with a token in the data directory");
        Ok((admin, recovery))
    }

    async fn make_admin(
        &self,
        email: &Email,
        password: &Secret,
        keeps_keys: bool,
    ) -> Result<(User, Recovery), Error> {
        let Some((id, _, record)) = self.find_user(email).await? else {
            let with = Transaction::default();
            let admin = self.create_user(email.as_str(), password, Role::Admin, with);
            return Ok((admin.await?.ok_or(Error::Conflict)?, Recovery::Created));
        };
        if record.state == UserState::Deleting {
            return Err(Error::Field {
                field: "email",
                value: "used by an account that is being deleted".to_owned(),
                expected: "a different email until the deletion has finished",
            });
        }
        let permit = self.inner.passwords.acquire_permit().await?;
        let hash = permit.hash(password).await?;
        let keeps_keys = keeps_keys && record.role == Role::Admin;
        let replaced = self.replace_password(&id, hash, keeps_keys, |record| {
            record.role = Role::Admin;
            record.limits = UserLimits::default();
        });
        let (admin, revoked_keys) = replaced.await?;
        let recovery = match record.role {
            Role::Admin => Recovery::Reset { revoked_keys },
            Role::Member => Recovery::Promoted { revoked_keys },
        };
        Ok((admin, recovery))
    }

    /// Clears failed logins for the account and for all addresses, because the admin's address is unknown.
    async fn end_throttling(&self, email: &Email) -> Result<(), Error> {
        let account = login::account(email);
        let mut subjects: Vec<_> = self.replica().logins.keys().cloned().collect();
        subjects.retain(|subject| login::is_address(subject));
        subjects.push(account);
        for subjects in subjects.chunks(DELETE_BATCH_LEN) {
            let keys = subjects.iter().map(|subject| login::record_key(subject));
            self.commit(Transaction {
                preconditions: Vec::new(),
                writes: keys.map(Write::Delete).collect(),
            })
            .await?;
        }
        Ok(())
    }
}

/// Deletes the file if it contains this token, and returns whether the token was valid. Only one concurrent caller can
/// succeed.
fn take_token(path: &Path, sent: &Secret) -> io::Result<bool> {
    let modified = path.metadata()?.modified()?;
    let age = SystemTime::now()
        .duration_since(modified)
        .unwrap_or_default();
    let text = std::fs::read_to_string(path)?;
    let token = text.trim().as_bytes();
    if token.len() < TOKEN_BYTES_MIN || !bool::from(token.ct_eq(sent.expose().as_bytes())) {
        return Ok(false);
    }
    std::fs::remove_file(path)?;
    Ok(age <= TOKEN_AGE_MAX)
}
