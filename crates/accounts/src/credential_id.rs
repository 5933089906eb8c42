//! Non-secret IDs of sessions and keys, for records that must expire with a credential.

use std::collections::BTreeSet;

use crate::caller::{Account, Credential};
use crate::{Accounts, Caller, CredentialError, Role, UserId};

impl Caller {
    /// `session/<user>/<id>` or `key/<user>/<id>`; `None` for a caller without a user.
    pub fn credential_id(&self) -> Option<String> {
        let user = self.user_id()?;
        Some(match self.session() {
            Some(id) => format!("session/{user}/{id}"),
            None => format!("key/{user}/{}", self.actor().key_id?),
        })
    }
}

impl Accounts {
    /// Like [`Self::recheck`], for the caller with this [`Caller::credential_id`].
    ///
    /// # Errors
    /// As [`Self::recheck`]; [`CredentialError::Invalid`] for a form that this version does not know.
    pub async fn recheck_credential(&self, credential_id: &str) -> Result<Caller, CredentialError> {
        let caller = without_permissions(credential_id).ok_or(CredentialError::Invalid)?;
        self.recheck(&caller).await
    }
}

fn without_permissions(credential_id: &str) -> Option<Caller> {
    let (kind, rest) = credential_id.split_once('/')?;
    let (user, id) = rest.split_once('/')?;
    let user: UserId = user.parse().ok()?;
    let id = id.to_owned();
    let credential = match kind {
        "session" => Credential::Session(id),
        "key" => Credential::Key {
            id,
            name: String::new(),
            scopes: BTreeSet::new(),
            spaces: None,
        },
        _ => return None,
    };
    Some(Caller::account(Account {
        own_space: user.own_space(),
        user,
        email: String::new(),
        label: None,
        role: Role::Member,
        spaces: BTreeSet::new(),
        viewer_spaces: BTreeSet::new(),
        credential,
    }))
}
