//! Decides which users of this machine may change the configuration while auth is off: root, the node's user and its group.
//!
//! The user is the owner of the client's socket. Groups come from the user database, so a new member needs no new login.

use std::ffi::CString;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use accounts::Scope;
use gateway_lambda::DurableOperation;
use http::Method;
use nix::unistd::{Gid, Group, Uid, User, getegid, geteuid, getgrouplist};
use support::socket_diagnostics;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::management;
use super::required_access::RequiredAccess;
use crate::listener::Listener;

/// The group of the packaged service. It also counts for a node that runs as root, because nobody should have to join
/// root's group.
const SERVICE_GROUP: &str = "hearth";

/// The user database may be a directory server that hangs.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The rule for the clients of one node.
pub(super) struct LocalUsers {
    functions_address: SocketAddr,
    config_address: SocketAddr,
    node_user: Uid,
    node_group: Gid,
    /// Held during a lookup in the user database, so that clients can block only one thread.
    lookup: Arc<Mutex<()>>,
}

/// Why a client may not change the configuration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denied {
    #[error("the kernel does not report which user owns the client's socket, so send a token")]
    UnknownOwner,
    #[error("user {0} has no account on this machine, so send a token")]
    NoAccount(Uid),
    #[error("the groups of user {0} could not be looked up")]
    Lookup(Uid),
    #[error("add {user} to the group with `sudo usermod -aG {group} {user}`")]
    NotMember { user: String, group: String },
    #[error(
        "add {user} to the group with `sudo groupadd --system {SERVICE_GROUP} && sudo usermod -aG {SERVICE_GROUP} {user}`"
    )]
    NoServiceGroup { user: String },
}

impl LocalUsers {
    /// Creates the rule for the bound addresses of the functions and the config listener.
    pub(super) fn new([functions_address, config_address]: [SocketAddr; 2]) -> Self {
        Self {
            functions_address,
            config_address,
            node_user: geteuid(),
            node_group: getegid(),
            lookup: Arc::default(),
        }
    }

    /// Checks the user who is connected to a listener from this address.
    ///
    /// # Errors
    /// When the user may not change the configuration, or is unknown.
    pub(super) async fn check(&self, listener: Listener, client: SocketAddr) -> Result<(), Denied> {
        let server = match listener {
            Listener::Config => self.config_address,
            _ => self.functions_address,
        };
        let owner = socket_diagnostics::find(client, server).and_then(|status| status.owner);
        let user = Uid::from_raw(owner.ok_or(Denied::UnknownOwner)?);
        if user.is_root() || user == self.node_user {
            return Ok(());
        }
        let node_group = self.node_group;
        let lookup = async {
            let held = Arc::clone(&self.lookup).lock_owned().await;
            spawn_blocking(move || {
                let _held = held;
                check_membership(user, node_group)
            })
            .await
        };
        match timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(Denied::Lookup(user)),
        }
    }
}

/// Whether a request is only for the users who may change the configuration.
pub(super) fn is_restricted(listener: Listener, method: &Method, path: &str) -> bool {
    match RequiredAccess::of(listener, method, path) {
        // Anybody may log in, and send calls, jobs and the callbacks of workflows. Accounts need a token anyway.
        RequiredAccess::Nothing
        | RequiredAccess::Space(_, Scope::Invoke)
        | RequiredAccess::Account(_)
        | RequiredAccess::Session => false,
        RequiredAccess::Any(Scope::Invoke) if DurableOperation::of(method, path).is_some() => false,
        // This includes sign-up, which leads to a valid token.
        _ => management::is_change(listener, method, path),
    }
}

/// Checks in the user database that a user belongs to the node's group. Blocks.
fn check_membership(uid: Uid, node_group: Gid) -> Result<(), Denied> {
    let failed = |_| Denied::Lookup(uid);
    let account = User::from_uid(uid).map_err(failed)?;
    let account = account.ok_or(Denied::NoAccount(uid))?;
    let name = CString::new(account.name.as_str()).map_err(|_| Denied::Lookup(uid))?;
    let groups = getgrouplist(&name, account.gid).map_err(failed)?;
    if groups.contains(&node_group) {
        return Ok(());
    }
    let user = account.name;
    if node_group.as_raw() != 0 {
        let group = Group::from_gid(node_group).map_err(failed)?;
        let group = group.map_or_else(|| node_group.to_string(), |group| group.name);
        return Err(Denied::NotMember { user, group });
    }
    match Group::from_name(SERVICE_GROUP).map_err(failed)? {
        Some(group) if groups.contains(&group.gid) => Ok(()),
        Some(Group { name: group, .. }) => Err(Denied::NotMember { user, group }),
        None => Err(Denied::NoServiceGroup { user }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn changes_are_restricted_but_calls_and_logins_are_not() {
        use Listener::{Config, Functions};
        for (listener, line, expected) in [
            (Config, "POST /v1/spaces/team/functions", true),
            (Config, "DELETE /v1/functions/f", true),
            (Config, "POST /v1/spaces/team/functions/f/run", true),
            (Config, "POST /v1/spaces/%74eam/functions", true),
            (Config, "POST /v1/users", true),
            (Config, "PUT /added-later", true),
            (Config, "GET /v1/spaces/team/functions", false),
            (Functions, "POST /api/v1/users", true),
            (Functions, "POST /api/v1/users/", true),
            (Functions, "POST /api/v1/users/login", false),
            (Functions, "POST /2015-03-31/functions", true),
            (Functions, "PUT /2015-03-31/functions/invocations/code", true),
            (Functions, "POST /2017-03-31/tags/invocations", true),
            (Functions, "POST /2015-03-31/functions/f/invocations", false),
            (Functions, "POST /invoke/batch", false),
            (Functions, "DELETE /v1/spaces/team/executions/7", true),
            (Functions, "POST /v1/spaces/team/executions/callbacks/7/succeed", false),
            (Functions, "POST /2025-12-01/durable-execution-callbacks/7/fail", false),
        ] {
            let (method, path) = line.split_once(' ').unwrap();
            assert_eq!(is_restricted(listener, &method.parse().unwrap(), path), expected, "{line}");
        }
    }

    #[test]
    fn only_members_of_the_nodes_group_pass() {
        let nobody = User::from_name("nobody").unwrap().unwrap();
        assert_eq!(check_membership(nobody.uid, nobody.gid), Ok(()));
        let hint = |gid| {
            let denied = check_membership(nobody.uid, Gid::from_raw(gid));
            denied.unwrap_err().to_string()
        };
        assert!(hint(1_234_567).contains("`sudo usermod -aG 1234567 nobody`"));
        assert!(hint(0).contains("sudo usermod -aG hearth nobody`"));
        let unknown = Uid::from_raw(1_234_567);
        assert_eq!(
            check_membership(unknown, nobody.gid),
            Err(Denied::NoAccount(unknown))
        );
    }

    #[tokio::test]
    async fn client_that_has_closed_its_socket_is_not_taken_for_root() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let users = LocalUsers::new([server; 2]);
        let stream = std::net::TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        assert_eq!(users.check(Listener::Config, client).await, Ok(()));
        drop(stream);
        let denied = users.check(Listener::Config, client).await;
        assert_eq!(denied, Err(Denied::UnknownOwner));
    }
}
