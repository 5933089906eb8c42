//! OpenID Connect: token verification for routes, CI jobs and users (`verifier.rs`), key fetching (`issuer.rs`), and
//! the authorization code flow (`sign_in.rs`). See docs/adr/0084.
//!
//! # Invariants
//!
//! - Client tokens are untrusted input, so they never choose which server is contacted, and their unknown keys trigger
//!   at most one fetch a minute per issuer and node.
//! - Verifying a cached token never awaits, because it happens on every request. Issuer, audience and expiry are
//!   checked again, because callers share the cache.
//! - Keys and verified tokens are cached and stored by issuer and key URL together, because any member can pair any
//!   issuer with their own keys (docs/adr/0084).

mod cache;
mod error;
mod fetch;
mod issuer;
mod keys;
mod sign_in;
mod signatures;
mod stored_keys;
#[cfg(test)]
mod tests;
mod token;
mod verifier;

pub use error::Error;
pub use sign_in::{Attempt, AuthenticatedUser, SignIn};
pub use token::{VerifiedToken, unverified_claims};
pub use verifier::Verifier;
