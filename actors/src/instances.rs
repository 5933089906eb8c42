//! The instances of this node: their pools, and the limits that they share.
//!
//! The executor fills the pools, the invoker takes slots from them, and the router reports them to peers.

pub mod budget;
pub(crate) mod history;
pub mod journal;
mod launchers;
pub(crate) mod nested_calls;
pub mod pool;
pub mod pool_checks;
mod pools;
pub(crate) mod restart;
pub mod runs;
pub(crate) mod standby;
pub mod stop_reason;
pub mod wait_queue;

pub use budget::Budget;
pub use journal::Journal;
pub use launchers::{Kind, Launchers};
pub use pool::{Checkout, Pool, WaitError};
pub(crate) use pool::{ConnectionHold, THAW_TIMEOUT};
pub use pools::{PoolKind, Pools};
pub use runs::Runs;
