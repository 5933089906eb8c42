//! TLS certificates for domains: ordered through ACME or uploaded, and served by every node (docs/adr/0068).
//!
//! Start at [`Service`], `records.rs` and `orders.rs`. This crate does not depend on listeners or domain records.
//!
//! # Invariants
//!
//! - No CA is contacted until an admin enables ACME, because orders disclose host names to a third party.
//! - A node claims a host before ordering, because duplicate orders consume the CA's rate limits.
//! - A TLS handshake reads only memory, so it works while the store or the CA is down.
//! - Private keys are stored encrypted and never shown, so reading the store does not reveal them.
//! - An uploaded certificate is served only for its space, because a host can move to another space.

mod acme;
mod authority;
mod certificate;
mod challenges;
mod error;
mod handle;
mod ledger;
mod orders;
mod records;
mod renewals;
mod replica;
mod service;
mod settings;
mod sweep;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use acme::Acme;
pub use authority::{Authority, AuthorityError, Issued, OrderRequest, RenewalAdvice, Responder};
pub use error::Error;
pub use handle::Certificates;
pub use ledger::awaited_limit;
pub use service::{Args, Hosts, Service};
