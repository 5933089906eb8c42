//! Who calls and what they may: users, sessions, tokens, API keys and the settings of spaces, in the config store.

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
