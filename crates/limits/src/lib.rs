//! Limits for the whole cluster, shared through the config store: calls a second, and concurrent calls.
//!
//! Invariants: of a rate, all nodes together give at most the burst, what the rate has added since, and credit, which is repaid
//! before more is given. All nodes together admit at most the limit of concurrent calls, as long as each reaches the store. The
//! clocks of two nodes are never compared. A node decides a call that it has room for without an await or the store; other calls
//! wait for a settlement, for a limited time. This crate knows neither HTTP nor accounts.

mod bucket;
mod concurrency;
mod error;
mod local_tokens;
mod rate;
mod record;
mod shares;
mod subject;
mod table;

pub use bucket::Rate;
pub use concurrency::{ExternalUsage, Permit};
pub use rate::RateLimitStatus;
pub use subject::{LimitExceeded, LimitKind, Subject};
pub use table::{Args, Limits};
