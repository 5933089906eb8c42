//! Stops event loops by limiting the length of a chain of deliveries. See ADR 0012.

use std::sync::Arc;

use protocol::invocation::Chain;
use protocol::{Component, Effect, ErrorCode, Failure, Function};

/// Extends a chain by a delivery to `function`. `extra_hops` are allowed beyond the function's limit.
///
/// # Errors
/// Returns a permanent failure that describes the loop if the chain is too long.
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
