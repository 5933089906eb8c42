//! Reports failed starts and timed-out invocations in a function's log. Providers report instances that exit by
//! themselves.

use catalog::registry::Registry;
use protocol::{ErrorCode, Failure, Function, InstanceId, InvocationId};
use providers::{Error as ProviderError, Outputs};

/// Logs why an instance did not start. `invocation` is set if the instance was for that invocation alone.
pub(crate) fn add_failed_start(
    outputs: &Outputs,
    registry: &Registry,
    function: &Function,
    invocation: Option<&InvocationId>,
    error: &ProviderError,
) {
    if exists(registry, function) {
        outputs.add_notice(function, None, invocation, &error.without_output());
    }
}

/// Logs the failure if it is a timeout. `instance` is the local instance that ran the call, if any, and `is_kept` says
/// whether it stays in service.
pub(crate) fn add_timeout(
    outputs: &Outputs,
    registry: &Registry,
    function: &Function,
    (instance, invocation): (Option<&InstanceId>, &InvocationId),
    failure: &Failure,
    is_kept: bool,
) {
    if failure.code != ErrorCode::DeadlineExceeded || !exists(registry, function) {
        return;
    }
    let consequence = match instance.filter(|_| !is_kept) {
        None => "",
        Some(_) if function.limits().concurrency == 1 => "; its instance is stopped",
        Some(_) => "; its instance is stopped when its other invocations have ended",
    };
    let text = format!("{}{consequence}", failure.message);
    outputs.add_notice(function, instance, Some(invocation), &text);
}

/// Whether the function still exists, in any version.
fn exists(registry: &Registry, function: &Function) -> bool {
    let space = &function.space;
    let id = &function.function_id;
    registry.function(space, id).is_some()
}
