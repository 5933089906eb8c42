//! Defaults that let ordinary images run as an application's web servers and workers.

use super::{Function, Provider};

const MEMORY_MB: u32 = 512;

/// As with `docker stop`.
const STOP_TIMEOUT_SECONDS: u32 = 10;

impl Function {
    /// The capabilities needed by a program that starts as root, prepares its files, gives up its privileges and signals
    /// its children. Docker grants them too, and they affect only the container's own files and processes.
    pub const SERVER_CAPABILITIES: [&'static str; 9] = [
        "CHOWN",
        "DAC_OVERRIDE",
        "FOWNER",
        "KILL",
        "SETFCAP",
        "SETGID",
        "SETPCAP",
        "SETUID",
        "SYS_CHROOT",
    ];

    /// Fills in an absent `limits.memoryMb`, `limits.stopTimeoutSeconds` and `sandbox.capabilities`. Only capabilities
    /// that pass `is_allowed` are granted.
    pub fn fill_server_defaults(&mut self, is_allowed: impl Fn(&str) -> bool) {
        let limits = self.limits.get_or_insert_default();
        limits.memory_mb.get_or_insert(MEMORY_MB);
        limits
            .stop_timeout_seconds
            .get_or_insert(STOP_TIMEOUT_SECONDS);
        if self.is_container() {
            let names = Self::SERVER_CAPABILITIES.into_iter();
            let allowed = names.filter(|name| is_allowed(name));
            let capabilities = &mut self.sandbox.get_or_insert_default().capabilities;
            capabilities.get_or_insert_with(|| allowed.map(str::to_owned).collect());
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

    fn filled(fields: Value) -> (u32, Option<u64>, usize) {
        let mut function = function(fields);
        function.fill_server_defaults(|name| name != "KILL");
        let stop = function.stop_timeout().map(|timeout| timeout.as_secs());
        (
            function.limits().memory_mb,
            stop,
            function.sandbox().capabilities.len(),
        )
    }

    #[test]
    fn only_absent_values_get_the_defaults() {
        let own = json!({"limits": {"memoryMb": 64, "stopTimeoutSeconds": 3}, "sandbox": {"capabilities": []}});
        assert_eq!(filled(json!({})), (512, Some(10), 8));
        assert_eq!(filled(own), (64, Some(3), 0));
    }

    #[test]
    fn default_capabilities_work_in_a_user_namespace() {
        let mut function = function(json!({}));
        function.fill_server_defaults(|_| true);
        assert_eq!(function.host_capability(), None);
    }
}
