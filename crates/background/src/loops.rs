//! Ends chains of deliveries that have become too long: see docs/adr/0058.

use std::sync::Arc;

use protocol::invocation::Chain;
use protocol::{Component, Effect, ErrorCode, Failure, Function};

/// The chain of a delivery to a function. `extra_hops` are allowed beyond the function's limit.
///
/// # Errors
/// A permanent failure that shows the loop, when the chain is longer than the function allows.
pub(crate) fn next_hop(
    previous: Option<&Chain>,
    function: &Function,
    extra_hops: u32,
) -> Result<Arc<Chain>, Failure> {
    let id = &function.function_id;
    let chain = Chain::next_hop(previous, id);
    let Some(hops_max) = function
        .hops_max()
        .filter(|max| chain.hops > max.saturating_add(extra_hops))
    else {
        return Ok(Arc::new(chain));
    };
    let message = format!(
        "loop stopped after {} hops without a delay: ... -> {}; function {id} allows {hops_max} (delivery.hopsMax, where 0 allows loops)",
        chain.hops - 1,
        chain.path()
    );
    let code = ErrorCode::InvalidRequest;
    let queue = Component::Queue;
    Err(Failure::new(code, queue, Effect::Refused, message))
}

#[cfg(test)]
mod tests;
