//! The caller of a request, and its permissions.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::Space;
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};

use crate::audit::{ActorKind, AuditActor};
use crate::ci::CiJob;
use crate::records::user::{Role, UserId};

/// A permission in a space.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    utoipa::ToSchema,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Scope {
    /// Runs functions.
    Invoke,
    /// Emits events.
    Emit,
    /// Reads records.
    Read,
    /// Changes records.
    Write,
    /// Everything that admins may do. A key has it only while its user is an admin.
    Admin,
}

impl Scope {
    /// All scopes.
    pub const ALL: &[Self] = Self::VARIANTS;

    /// The scope's name.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The caller of a request; cheap to clone. Its permissions are those at the time when its credential was checked, so a long
/// request renews them with [`crate::Accounts::recheck`].
#[derive(Debug, Clone)]
pub struct Caller(CallerKind);

#[derive(Debug, Clone)]
enum CallerKind {
    Operator,
    Instance(Space),
    Account(Arc<Account>),
    Ci(Arc<CiJob>),
}

/// A caller with an account.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) user: UserId,
    pub(crate) email: String,
    /// The name and login that the identity provider reported.
    pub(crate) label: Option<String>,
    pub(crate) own_space: Space,
    pub(crate) role: Role,
    /// The spaces that the user is a member of, besides their own.
    pub(crate) spaces: BTreeSet<Space>,
    /// The spaces to which the user has read-only access.
    pub(crate) viewer_spaces: BTreeSet<Space>,
    pub(crate) credential: Credential,
}

/// The credential of a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Credential {
    /// A token of this session.
    Session(String),
    /// An API key, with the scopes and spaces to which it is limited.
    Key {
        id: String,
        name: String,
        scopes: BTreeSet<Scope>,
        spaces: Option<BTreeSet<Space>>,
    },
}

impl Caller {
    /// A caller that presents the admin token, or any caller when authentication is off. Has full access and no
    /// account.
    pub fn operator() -> Self {
        Self(CallerKind::Operator)
    }

    /// A function instance, which may use the function listener's API within its own space.
    pub fn instance(space: Space) -> Self {
        Self(CallerKind::Instance(space))
    }

    pub(crate) fn account(account: Account) -> Self {
        Self(CallerKind::Account(Arc::new(account)))
    }

    pub(crate) fn ci(job: CiJob) -> Self {
        Self(CallerKind::Ci(Arc::new(job)))
    }

    pub(crate) fn ci_job(&self) -> Option<&CiJob> {
        match &self.0 {
            CallerKind::Ci(job) => Some(job),
            _ => None,
        }
    }

    /// Whether the caller has a permission in a space.
    pub fn can_access(&self, space: &Space, scope: Scope) -> bool {
        if self.is_admin() {
            return true;
        }
        let is_of_space = match &self.0 {
            CallerKind::Operator => true,
            CallerKind::Instance(home) => home == space,
            CallerKind::Ci(job) => job.space == *space,
            CallerKind::Account(account) => account.can_access_space(space),
        };
        let is_granted = match scope {
            Scope::Read => true,
            Scope::Admin => false,
            _ => !self.is_viewer(space),
        };
        is_granted && is_of_space && self.has_scope(scope)
    }

    /// Whether the caller's user may only read in a space, whatever scopes its credential has.
    pub fn is_viewer(&self, space: &Space) -> bool {
        matches!(&self.0, CallerKind::Account(account) if account.viewer_spaces.contains(space) && !account.is_member(space))
    }

    /// Whether the caller is an administrator.
    pub fn is_admin(&self) -> bool {
        match &self.0 {
            CallerKind::Operator => true,
            CallerKind::Ci(_) | CallerKind::Instance(_) => false,
            CallerKind::Account(account) => {
                account.role == Role::Admin && account.has_scope(Scope::Admin)
            }
        }
    }

    /// Whether the caller's credential has a scope, regardless of the space.
    pub fn has_scope(&self, scope: Scope) -> bool {
        match &self.0 {
            CallerKind::Operator => true,
            // An instance can only modify the executions that it started.
            CallerKind::Instance(_) => scope != Scope::Admin,
            CallerKind::Ci(_) => scope != Scope::Admin,
            CallerKind::Account(account) => account.has_scope(scope),
        }
    }

    /// Whether the caller uses an API key. Keys cannot manage accounts, sessions or other keys.
    pub fn is_key(&self) -> bool {
        matches!(&self.0, CallerKind::Account(account) if matches!(account.credential, Credential::Key { .. }))
    }

    /// The caller's user; the operator and instances have none.
    pub fn user_id(&self) -> Option<&UserId> {
        self.map_account(|account| &account.user)
    }

    /// The email of the caller's user.
    pub fn email(&self) -> Option<&str> {
        self.map_account(|account| account.email.as_str())
    }

    /// The personal space of the caller's user.
    pub fn own_space(&self) -> Option<&Space> {
        self.map_account(|account| &account.own_space)
    }

    /// The space of requests that name none: the only space of the API key, or else the user's own space. Instances have the
    /// space of their function, and the operator has the default space.
    pub fn home_space(&self) -> Space {
        match &self.0 {
            CallerKind::Operator => Space::default_space(),
            CallerKind::Instance(space) => space.clone(),
            CallerKind::Ci(job) => job.space.clone(),
            CallerKind::Account(account) => match &account.credential {
                Credential::Key {
                    spaces: Some(spaces),
                    ..
                } if spaces.len() == 1 => {
                    let only = spaces.first().cloned();
                    only.unwrap_or_else(|| account.own_space.clone())
                }
                Credential::Key { .. } | Credential::Session(_) => account.own_space.clone(),
            },
        }
    }

    /// The spaces where the caller is a member or viewer, including the personal space. Omits an admin's implicit
    /// access to all others.
    pub fn spaces(&self) -> impl Iterator<Item = &Space> {
        let account = self.map_account(|account| account);
        let joined = account.into_iter().flat_map(|account| {
            let all = std::iter::once(&account.own_space).chain(&account.spaces);
            let all = all.chain(&account.viewer_spaces);
            all.filter(|space| account.can_access_space(space))
        });
        joined.chain(self.ci_job().map(|job| &job.space))
    }

    /// A human-readable label: the email and API key name, the CI repository, or the kind of token.
    pub fn label(&self) -> String {
        match &self.0 {
            CallerKind::Operator => "admin token".to_owned(),
            CallerKind::Instance(_) => "function".to_owned(),
            CallerKind::Ci(job) => job.repository.clone(),
            CallerKind::Account(account) => match &account.credential {
                Credential::Session(_) => account.email.clone(),
                Credential::Key { name, .. } => format!("{} (key {name})", account.email),
            },
        }
    }

    /// The caller as the audit log names it.
    pub fn actor(&self) -> AuditActor {
        let (kind, key) = match &self.0 {
            CallerKind::Operator => (ActorKind::AdminToken, None),
            CallerKind::Instance(_) => (ActorKind::Function, None),
            CallerKind::Ci(job) => (ActorKind::Ci, Some((&job.rule, &job.repository))),
            CallerKind::Account(account) => match &account.credential {
                Credential::Session(_) => (ActorKind::Session, None),
                Credential::Key { id, name, .. } => (ActorKind::Key, Some((id, name))),
            },
        };
        AuditActor {
            kind,
            user_id: self.user_id().cloned(),
            email: self.email().map(str::to_owned),
            label: self
                .map_account(|account| &account.label)
                .cloned()
                .flatten(),
            key_id: key.map(|(id, _)| id.clone()),
            key_name: key.map(|(_, name)| name.clone()),
        }
    }

    /// The session of the caller's token.
    pub(crate) fn session(&self) -> Option<&str> {
        match &self.0 {
            CallerKind::Account(account) => match &account.credential {
                Credential::Session(id) => Some(id),
                Credential::Key { .. } => None,
            },
            CallerKind::Operator | CallerKind::Instance(_) | CallerKind::Ci(_) => None,
        }
    }

    pub(crate) fn map_account<'a, T>(&'a self, part: impl FnOnce(&'a Account) -> T) -> Option<T> {
        match &self.0 {
            CallerKind::Operator | CallerKind::Instance(_) | CallerKind::Ci(_) => None,
            CallerKind::Account(account) => Some(part(account)),
        }
    }
}

impl Account {
    fn has_scope(&self, scope: Scope) -> bool {
        match &self.credential {
            Credential::Session(_) => true,
            Credential::Key { scopes, .. } => scopes.contains(&scope),
        }
    }

    fn is_member(&self, space: &Space) -> bool {
        self.role == Role::Admin || self.own_space == *space || self.spaces.contains(space)
    }

    /// Whether both the user and the credential have access to the space. Admins have access to all spaces, unless their key is
    /// limited to some.
    fn can_access_space(&self, space: &Space) -> bool {
        let has_joined = self.is_member(space) || self.viewer_spaces.contains(space);
        let is_allowed = match &self.credential {
            Credential::Key {
                spaces: Some(spaces),
                ..
            } => spaces.contains(space),
            _ => true,
        };
        has_joined && is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(role: Role, credential: Credential) -> Caller {
        let user = UserId::random();
        Caller::account(Account {
            own_space: user.own_space(),
            user,
            email: "a@b.example".to_owned(),
            label: None,
            role,
            spaces: BTreeSet::from([space("team")]),
            viewer_spaces: BTreeSet::from([space("viewed")]),
            credential,
        })
    }

    fn space(name: &str) -> Space {
        name.parse().unwrap()
    }

    fn session() -> Credential {
        Credential::Session("s".to_owned())
    }

    fn key(scopes: &[Scope], spaces: Option<&[&str]>) -> Credential {
        Credential::Key {
            id: "7".to_owned(),
            name: "k".to_owned(),
            scopes: scopes.iter().copied().collect(),
            spaces: spaces.map(|names| names.iter().map(|name| space(name)).collect()),
        }
    }

    fn check(caller: &Caller, name: &str, scope: Scope, expected: bool) {
        assert_eq!(
            caller.can_access(&space(name), scope),
            expected,
            "{caller:?} {name} {scope:?}"
        );
    }

    #[test]
    fn label_names_the_credential() {
        assert_eq!(caller(Role::Member, session()).label(), "a@b.example");
        let with_key = caller(Role::Member, key(&[], None));
        assert_eq!(with_key.label(), "a@b.example (key k)");
        assert_eq!(Caller::operator().label(), "admin token");
    }

    #[test]
    fn member_can_access_only_its_spaces() {
        let member = caller(Role::Member, session());
        let own = member.own_space().unwrap().to_string();
        for scope in [Scope::Invoke, Scope::Emit, Scope::Read, Scope::Write] {
            check(&member, "team", scope, true);
            check(&member, &own, scope, true);
            check(&member, "default", scope, false);
        }
        check(&member, "team", Scope::Admin, false);
        assert!(!member.is_admin());
        assert_eq!(member.spaces().count(), 3);
    }

    #[test]
    fn viewer_only_reads_with_every_credential() {
        for credential in [
            session(),
            key(Scope::ALL, None),
            key(Scope::ALL, Some(&["viewed"])),
        ] {
            let viewer = caller(Role::Member, credential);
            assert!(viewer.is_viewer(&space("viewed")) && !viewer.is_viewer(&space("team")));
            for &scope in Scope::ALL {
                check(&viewer, "viewed", scope, scope == Scope::Read);
            }
        }
        let writer = caller(Role::Member, key(&[Scope::Write], None));
        check(&writer, "viewed", Scope::Read, false);
        assert!(!caller(Role::Admin, session()).is_viewer(&space("viewed")));
    }

    #[test]
    fn admin_and_operator_can_access_everything() {
        for all in [Caller::operator(), caller(Role::Admin, session())] {
            check(&all, "default", Scope::Write, true);
            assert!(all.is_admin());
        }
    }

    #[test]
    fn key_is_limited_by_its_scopes_and_user() {
        let invoker = caller(Role::Member, key(&[Scope::Invoke], None));
        check(&invoker, "team", Scope::Invoke, true);
        check(&invoker, "team", Scope::Read, false);
        check(&invoker, "default", Scope::Invoke, false);
        let elsewhere = caller(Role::Member, key(&[Scope::Invoke], Some(&["default"])));
        check(&elsewhere, "default", Scope::Invoke, false);
        check(&elsewhere, "team", Scope::Invoke, false);
        assert_eq!(elsewhere.spaces().count(), 0);
        let of_admin = caller(Role::Admin, key(&[Scope::Invoke], Some(&["default"])));
        check(&of_admin, "default", Scope::Invoke, true);
        check(&of_admin, "team", Scope::Invoke, false);
        assert!(!of_admin.is_admin());
        assert!(caller(Role::Admin, key(&[Scope::Admin], None)).is_admin());
        assert!(!caller(Role::Member, key(&[Scope::Admin], None)).is_admin());
    }
}
