//! The key under which a node keeps what it knows about a function, across its versions.

use protocol::{FunctionId, Space};

/// The full name of a function.
pub type FunctionKey = (Space, FunctionId);
