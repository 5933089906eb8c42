//! Tokens of identity providers: one verifier for routes, CI jobs and people, and the code flow of a sign-in. See docs/adr/0084.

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
