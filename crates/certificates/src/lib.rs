//! The certificates of domains: ordered by ACME or uploaded, sealed in the store, and served by every node. See docs/adr/0069.
//!
//! Invariants: no authority is contacted before an admin has enabled ACME; private keys are stored only sealed, and never shown;
//! a TLS handshake waits neither for the store nor for an authority. This crate knows neither listeners nor the records of domains.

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
