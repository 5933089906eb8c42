//! Creates the first admin: while there is none, anyone who can read the log of a node may create one.

use config::settings::{AuthMode, Secret};
use serde::{Deserialize, Serialize};
use store::{Precondition, Transaction, Write};
use subtle::ConstantTimeEq;
use support::clock::now_ms;

use crate::accounts::{parse, value};
use crate::records::user::{Role, User};
use crate::records::{ADMIN_INIT, Millis, hash};
use crate::{Accounts, Error, secrets};

/// The age at which another node may replace a one-time token: its node may be gone, and its log with it.
const TAKEOVER_AFTER_MS: Millis = 10 * 60 * 1000;

/// The stored form of the one-time token.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    hash: String,
    /// The node that logged it.
    node: String,
    made_at_ms: Millis,
}

impl Accounts {
    /// Whether the cluster has no administrator.
    pub(crate) fn has_no_admin(&self) -> bool {
        let settings = &self.inner.settings;
        // Without passwords, admins come from the groups of the identity provider.
        settings.mode == AuthMode::Required
            && settings.passwords
            && settings.admin_token_file.is_none()
            && {
                let replica = self.replica();
                !replica.users.values().any(|user| user.role == Role::Admin)
            }
    }

    /// Logs a one-time token that allows its reader to create an admin. A restarted node creates a new token.
    pub(crate) async fn log_one_time_token(&self) -> Result<(), Error> {
        let entry = self.read(ADMIN_INIT).await?;
        let precondition = match &entry {
            None => Precondition::Absent,
            Some(entry) => {
                let record: Record = parse(entry)?;
                let is_foreign = record.node != *self.inner.node;
                if is_foreign && now_ms().saturating_sub(record.made_at_ms) < TAKEOVER_AFTER_MS {
                    tracing::warn!(
                        node = record.node,
                        "there is no admin yet: the log of that node has the one-time token for `hearth admin init`"
                    );
                    return Ok(());
                }
                Precondition::At(entry.revision)
            }
        };
        let token = secrets::random_text();
        let record = Record {
            hash: hash(&token),
            node: self.inner.node.to_string(),
            made_at_ms: now_ms(),
        };
        let transaction = Transaction {
            preconditions: vec![(ADMIN_INIT.to_owned(), precondition)],
            writes: vec![Write::Put(ADMIN_INIT.to_owned(), value(&record)?)],
        };
        if self.commit(transaction).await? {
            // The only secret that is ever logged: whoever may read this log is meant to become the admin. It works once.
            tracing::warn!(
                one_time_token = token,
                "there is no admin yet: make one with `hearth admin init`, which asks for this one-time token"
            );
        }
        Ok(())
    }

    /// Creates the first admin with the one-time token of the log.
    ///
    /// # Errors
    /// [`Error::OneTimeToken`], [`Error::Field`], [`Error::Taken`], [`Error::Busy`], [`Error::Store`].
    pub async fn init_admin(
        &self,
        one_time_token: &Secret,
        email: &str,
        password: &Secret,
    ) -> Result<User, Error> {
        self.require_passwords()?;
        let entry = self.read(ADMIN_INIT).await?.ok_or(Error::OneTimeToken)?;
        let record: Record = parse(&entry)?;
        let sent_hash = hash(one_time_token.expose());
        if !bool::from(sent_hash.as_bytes().ct_eq(record.hash.as_bytes())) {
            return Err(Error::OneTimeToken);
        }
        let with = Transaction {
            preconditions: vec![(ADMIN_INIT.to_owned(), Precondition::At(entry.revision))],
            writes: vec![Write::Delete(ADMIN_INIT.to_owned())],
        };
        let admin = self.create_user(email, password, Role::Admin, with).await?;
        let admin = admin.ok_or(Error::OneTimeToken)?;
        tracing::info!(user = %admin.id, "first admin created");
        Ok(admin)
    }
}
