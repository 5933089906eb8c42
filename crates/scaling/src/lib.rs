//! The autoscaling policy, which decides how many instances to keep warm, and a simulator that replays recorded calls
//! through it.
//!
//! A decision depends only on demand, the price of memory and the time passed in, so that nodes and the simulator
//! decide alike (docs/adr/0003).

pub mod demand;
pub mod policy;
pub mod price;
pub mod simulate;
pub mod trace;

/// Seconds since some moment, which is the same for all values that are compared.
pub type Seconds = f64;
