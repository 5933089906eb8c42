//! AWS's defaults for functions created through this API. They are written into new records, so existing functions are
//! unaffected.

use protocol::Function;
use protocol::function::LAMBDA_USER;

use crate::context::Context;

/// The metadata entry that marks a function as created with these defaults.
const MARK: &str = "aws:defaults";

/// These values are from <https://docs.aws.amazon.com/lambda/latest/dg/gettingstarted-limits.html>.
const MEMORY_MB_PER_CPU: f64 = 1769.0;
const THREADS: u32 = 1024;

/// AWS retries a failed asynchronous call twice.
const ATTEMPTS: u32 = 3;

/// Writes the defaults into a new function, unless `lambda.aws_defaults` is off.
pub(crate) fn apply(context: &Context, function: &mut Function) {
    if context.shared.lambda.aws_defaults {
        write(function);
    }
}

/// Sets the memory limit. The CPU limit scales with it, if the function has AWS's defaults and no explicit CPU limit.
pub(crate) fn set_memory(function: &mut Function, memory_mb: u32) {
    let before = function.limits();
    let follows = has_defaults(function) && (before.cpus - cpus(before.memory_mb)).abs() < 1e-6;
    let limits = function.limits.get_or_insert_default();
    limits.memory_mb = Some(memory_mb);
    if follows {
        limits.cpus = Some(cpus(memory_mb));
    }
}

/// `delivery.attempts` of the function while it has no event invoke configuration.
pub(crate) fn attempts(function: &Function) -> Option<u32> {
    has_defaults(function).then_some(ATTEMPTS)
}

fn has_defaults(function: &Function) -> bool {
    let metadata = function.metadata.as_ref();
    metadata.is_some_and(|metadata| metadata.contains_key(MARK))
}

fn write(function: &mut Function) {
    let memory_mb = function.limits().memory_mb;
    let limits = function.limits.get_or_insert_default();
    limits.cpus = Some(cpus(memory_mb));
    limits.threads = Some(THREADS);
    function.sandbox.get_or_insert_default().user = Some(LAMBDA_USER.to_owned());
    let delivery = function.delivery.get_or_insert_default();
    (delivery.attempts, delivery.retry_in_workflows) = (Some(ATTEMPTS), Some(false));
    let metadata = function.metadata.get_or_insert_default();
    metadata.insert(MARK.to_owned(), "1".to_owned());
}

/// The CPU limit for a memory size, rounded to hundredths so that JSON preserves it. Unlike on AWS, the minimum is one
/// CPU.
fn cpus(memory_mb: u32) -> f64 {
    let hundredths = (f64::from(memory_mb) * 100.0 / MEMORY_MB_PER_CPU).round();
    (hundredths / 100.0).clamp(1.0, 1024.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn function(memory_mb: u32) -> Function {
        let body = json!({"type": "container", "provider": {"image": "a"}, "limits": {"memoryMb": memory_mb}});
        Function::parse("default", Some("f"), body.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn new_function_gets_aws_defaults() {
        for (memory_mb, cpus) in [(128, 1.0), (3538, 2.0), (10_240, 5.79)] {
            let mut function = function(memory_mb);
            write(&mut function);
            assert_eq!(function.limits().cpus, cpus);
            assert_eq!(function.threads(), Some(1024));
            assert_eq!(function.user(), Some("993:990"));
            function.fill_retry_in_workflows(None);
            assert_eq!(function.call_attempts(), None);
            assert_eq!(function.delivery.unwrap().attempts, Some(3));
        }
    }

    #[test]
    fn only_default_processors_follow_the_memory() {
        let [stored, mut new, mut chosen] = [128; 3].map(function);
        write(&mut new);
        write(&mut chosen);
        chosen.limits.get_or_insert_default().cpus = Some(0.5);
        for (mut function, cpus) in [(stored, 1.0), (new, 2.0), (chosen, 0.5)] {
            set_memory(&mut function, 3538);
            let limits = function.limits();
            assert_eq!((limits.memory_mb, limits.cpus), (3538, cpus));
        }
    }
}
