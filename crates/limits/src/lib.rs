//! Cluster-wide rate limits (`rate.rs`) and concurrency limits (`concurrency.rs`). Each node holds a share of a limit,
//! and periodically reconciles it with the config store, which is called a *settlement*. This crate does not depend on
//! HTTP or accounts.
//!
//! A [`FairBudget`] divides a resource of one node among functions, and needs no store.
//!
//! # Invariants
//!
//! - Together, nodes admit at most a rate's burst, the tokens added since, and a credit that is repaid before more is
//!   granted, because all draw from one bucket.
//! - Together, nodes stay within a concurrency limit, because none takes capacity that another holds.
//! - Both bounds require the store. A node that cannot reach it falls back to an equal split, so calls keep running.
//! - Nodes never compare clocks, because skew would create or destroy tokens (docs/adr/0033).
//! - A call within the node's share needs no await or store access, which keeps warm calls fast. Other calls wait a
//!   bounded time for a settlement.

mod bucket;
mod concurrency;
mod error;
mod fair_budget;
mod local_tokens;
mod rate;
mod record;
mod shares;
mod subject;
mod table;

pub use bucket::Rate;
pub use concurrency::{ExternalUsage, Permit};
pub use fair_budget::{FairBudget, Holder, Share, Shortage};
pub use rate::RateLimitStatus;
pub use subject::{LimitExceeded, LimitKind, Subject};
pub use table::{Args, Limits};
