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

/// A call that has failed on this node.
pub(crate) struct FailedCall<'a> {
    pub(crate) function: &'a Function,
    pub(crate) invocation: &'a InvocationId,
    /// The local instance that ran the call, if any.
    pub(crate) instance: Option<&'a InstanceId>,
    /// Whether that instance stays in service.
    pub(crate) is_kept: bool,
}

/// Logs the failure if it is a timeout.
pub(crate) fn add_timeout(
    outputs: &Outputs,
    registry: &Registry,
    call: FailedCall<'_>,
    failure: &Failure,
) {
    let FailedCall {
        function,
        invocation,
        instance,
        is_kept,
    } = call;
    if failure.code != ErrorCode::DeadlineExceeded || !exists(registry, function) {
        return;
    }
    let consequence = match instance.filter(|_| !is_kept) {
        None => "",
        Some(_) if function.limits().concurrency == 1 => "; its instance is stopped",
        Some(_) => "; its instance is replaced, and stopped when its other invocations have ended",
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
