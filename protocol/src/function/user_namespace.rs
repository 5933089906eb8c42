//! `sandbox.userNamespace`. See docs/adr/0045.

use super::Function;

/// The capabilities that act on a container's own files and processes, plus `NET_BIND_SERVICE`, which it does not need.
/// The kernel checks the others against the host's user namespace, which also owns the container's network and mounts.
const NAMESPACED_CAPABILITIES: [&str; 13] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
    "SYS_PTRACE",
];

impl Function {
    /// `sandbox.userNamespace`, if it is set. Other types than `container` ignore it.
    pub fn user_namespace(&self) -> Option<bool> {
        let sandbox = self.sandbox.as_ref().filter(|_| self.is_container())?;
        sandbox.user_namespace
    }

    /// Whether containers run in a user namespace, on nodes that can create one.
    pub fn has_user_namespace(&self) -> bool {
        self.user_namespace() == Some(true)
    }

    /// Whether the user namespace is explicitly disabled.
    pub fn disables_user_namespace(&self) -> bool {
        self.user_namespace() == Some(false)
    }

    /// The first configured capability that only works without a user namespace.
    pub fn host_capability(&self) -> Option<&str> {
        let capabilities = self.sandbox.as_ref()?.capabilities.as_ref()?;
        let mut names = capabilities.iter().map(String::as_str);
        names.find(|name| !NAMESPACED_CAPABILITIES.contains(&name.trim_start_matches("CAP_")))
    }

    /// The first configured capability that has no effect, because the function has a user namespace.
    pub fn ineffective_capability(&self) -> Option<&str> {
        self.host_capability().filter(|_| self.has_user_namespace())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(record: &Value) -> Function {
        Function::parse("default", Some("f"), record.to_string().as_bytes()).unwrap()
    }

    fn container(value: Option<bool>) -> Function {
        let sandbox = json!({"userNamespace": value, "capabilities": ["CAP_CHOWN", "NET_RAW"]});
        parse(&json!({"type": "container", "provider": {"image": "a"}, "sandbox": sandbox}))
    }

    #[test]
    fn only_true_changes_instances_and_capabilities() {
        let [absent, off, on] = [None, Some(false), Some(true)].map(container);
        assert_eq!(absent.instance_key(|_| None), off.instance_key(|_| None));
        assert_ne!(absent.instance_key(|_| None), on.instance_key(|_| None));
        assert_eq!(absent.ineffective_capability(), None);
        assert_eq!(on.ineffective_capability(), Some("NET_RAW"));
    }
}
