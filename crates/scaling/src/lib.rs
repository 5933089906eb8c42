//! How many instances of a function to keep up: the policy of the nodes, and a simulator that replays recorded calls through it.

pub mod demand;
pub mod policy;
pub mod price;
pub mod simulate;
pub mod trace;

/// Seconds since some moment, which is the same for all values that are compared.
pub type Seconds = f64;
