//! Defaults that let ordinary images run as an application's web servers and workers.
//!
//! They are written into new records. A field that the previous record lacks stays absent, so existing functions keep
//! their behaviour.

use super::{Function, Provider};

const MEMORY_MB: u32 = 512;

/// As with `docker stop`.
const STOP_TIMEOUT_SECONDS: u32 = 10;

/// The capabilities needed by a program that starts as root, prepares its files, switches user and signals its
/// children.
const CAPABILITIES: [&str; 6] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "KILL",
    "SETGID",
    "SETUID",
];

impl Function {
    /// Fills in an absent `limits.memoryMb` and `sandbox.capabilities`. Only capabilities that pass `is_allowed` are
    /// granted.
    pub fn fill_server_defaults(
        &mut self,
        previous: Option<&Self>,
        is_allowed: impl Fn(&str) -> bool,
    ) {
        if previous.is_none_or(|previous| {
            previous
                .limits
                .as_ref()
                .is_some_and(|limits| limits.memory_mb.is_some())
        }) {
            self.limits
                .get_or_insert_default()
                .memory_mb
                .get_or_insert(MEMORY_MB);
        }
        let had_no_choice = |previous: &Self| {
            let is_set = previous
                .sandbox
                .as_ref()
                .is_some_and(|sandbox| sandbox.capabilities.is_some());
            previous.is_container() && !is_set
        };
        if self.is_container() && !previous.is_some_and(had_no_choice) {
            let allowed = CAPABILITIES.into_iter().filter(|name| is_allowed(name));
            let capabilities = &mut self.sandbox.get_or_insert_default().capabilities;
            capabilities.get_or_insert_with(|| allowed.map(str::to_owned).collect());
        }
    }

    /// Sets an absent `limits.stopTimeoutSeconds`.
    pub fn fill_stop_timeout(&mut self, previous: Option<&Self>) {
        if previous.is_none_or(|previous| previous.stop_timeout().is_some()) {
            let limits = self.limits.get_or_insert_default();
            limits
                .stop_timeout_seconds
                .get_or_insert(STOP_TIMEOUT_SECONDS);
        }
    }

    pub(super) fn is_container(&self) -> bool {
        matches!(self.provider, Provider::Container(_))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn function(mut fields: Value) -> Function {
        (fields["type"], fields["provider"]) = (json!("container"), json!({"image": "web"}));
        Function::parse("default", Some("web"), fields.to_string().as_bytes()).unwrap()
    }

    fn filled(fields: Value, previous: Option<&Function>) -> (u32, Option<u64>, usize) {
        let mut function = function(fields);
        function.fill_server_defaults(previous, |name| name != "KILL");
        function.fill_stop_timeout(previous);
        let stop = function.stop_timeout().map(|timeout| timeout.as_secs());
        (
            function.limits().memory_mb,
            stop,
            function.sandbox().capabilities.len(),
        )
    }

    #[test]
    fn only_new_functions_and_removed_values_get_the_defaults() {
        let own = json!({"limits": {"memoryMb": 64, "stopTimeoutSeconds": 3}, "sandbox": {"capabilities": []}});
        assert_eq!(filled(json!({}), None), (512, Some(10), 5));
        assert_eq!(filled(own.clone(), None), (64, Some(3), 0));
        assert_eq!(filled(json!({}), Some(&function(own))), (512, Some(10), 5));
        assert_eq!(
            filled(json!({}), Some(&function(json!({})))),
            (128, None, 0)
        );
    }
}
