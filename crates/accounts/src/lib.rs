//! Authentication and authorization: users, sessions, tokens, API keys, space settings and the audit log.
//!
//! Each node replicates these records from the config store (`replica.rs`) and checks credentials against its replica
//! (`verify.rs`). `ci.rs` and `sign_in.rs` accept identities from OIDC providers, and `groups.rs` revokes the
//! access of groups that a space no longer lists.
//!
//! # Invariants
//!
//! - A credential is valid only while the store holds its user and its session or key, or a CI job's trust rule.
//!   Deleting a record therefore revokes it on every node (docs/adr/0030).
//! - Checking a known credential never awaits, because it happens on every request.
//! - Store preconditions enforce unique emails and quotas, because nodes write concurrently.
//! - The replica and its snapshot contain no passwords or tokens, so they cannot leak them. Access key secrets are
//!   derived from the data key (docs/adr/0030).
//! - A throttled login costs neither a hash nor a write, which bounds the load from guessing.
//! - [`Caller::can_access`] grants viewers only `read`, so a key cannot widen its user's access.
//! - No request waits for its audit entry, so the log adds no latency (docs/adr/0030).

mod accounts;
pub mod audit;
pub mod backup;
mod cache;
mod caller;
mod ci;
mod credential_id;
mod disk;
mod error;
mod first_admin;
mod follow;
mod groups;
mod jwt;
mod keys;
mod login;
mod password;
pub mod records;
mod recovery;
mod replica;
mod secrets;
mod sign_in;
mod signing;
mod spaces;
mod sweep;
#[cfg(test)]
mod tests;
mod users;
mod verify;

pub use accounts::{Accounts, Args, CredentialVerdict, Tokens};
pub use caller::{Caller, Scope};
pub use ci::CiToken;
pub use error::{CredentialError, Error};
pub use records::key::{Key, NewKey};
pub use records::space::{Events, SpaceSettings};
pub use records::user::{Identity, InvalidUserId, Role, User, UserId, UserState};
pub use recovery::Recovery;
pub use verify::has_form_of_credential;
