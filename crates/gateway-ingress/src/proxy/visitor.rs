//! Prevents one client address from occupying all of a function's slots with uploads and WebSockets, which it can keep
//! open indefinitely.

use gateway_core::Error;
use gateway_core::client::Client;
use gateway_core::shares::SharePermit;
use protocol::Function;

use super::ProxyRequest;

/// Counts a request against its client's share. `node_max` is this node's limit for such requests, regardless of the
/// function's slots.
pub(super) fn enter(
    request: &ProxyRequest<'_>,
    function: &Function,
    node_max: usize,
) -> Result<SharePermit, Error> {
    let slots = function
        .limits()
        .concurrency
        .saturating_mul(function.scaling().max);
    let concurrent = function.limits.as_ref().and_then(|spec| spec.concurrent);
    let slots = concurrent.map_or(slots, |concurrent| concurrent.min(slots));
    enter_share_of(request, node_max.min(slots as usize))
}

/// Counts a request against its client's share of `capacity` such requests.
pub(super) fn enter_share_of(
    request: &ProxyRequest<'_>,
    capacity: usize,
) -> Result<SharePermit, Error> {
    let Some(client) = request.parts.extensions.get::<Client>() else {
        return Ok(SharePermit::default());
    };
    let target = request.target;
    (request.shared.shares).enter_visitor(
        client.address,
        target.space,
        target.function_id,
        capacity,
    )
}
