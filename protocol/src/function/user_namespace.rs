//! `sandbox.userNamespace` and its default. See docs/adr/0045.
//!
//! The default is written into new records, so that older records without the field still run without a user namespace.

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

    /// The first configured capability that has no effect inside a user namespace.
    pub fn ineffective_capability(&self) -> Option<&str> {
        let sandbox = self
            .sandbox
            .as_ref()
            .filter(|_| self.has_user_namespace())?;
        let mut names = sandbox.capabilities.iter().flatten().map(String::as_str);
        names.find(|name| !NAMESPACED_CAPABILITIES.contains(&name.trim_start_matches("CAP_")))
    }

    /// Defaults `sandbox.userNamespace` to true. An existing container function is affected only if its previous record
    /// has the field.
    pub fn fill_user_namespace(&mut self, previous: Option<&Self>) {
        let previous = previous.filter(|previous| previous.is_container());
        if self.is_container()
            && previous.is_none_or(|previous| previous.user_namespace().is_some())
        {
            let sandbox = self.sandbox.get_or_insert_default();
            sandbox.user_namespace.get_or_insert(true);
        }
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
    fn default_applies_unless_the_stored_container_lacks_the_field() {
        let webhook = parse(&json!({"type": "http", "provider": {"url": "https://example.com"}}));
        let on = Some(true);
        let off = Some(false);
        for (sent, previous, expected) in [
            (None, None, on),
            (off, None, off),
            (None, Some(webhook), on),
            (None, Some(container(None)), None),
            (on, Some(container(None)), on),
            (None, Some(container(on)), on),
            (None, Some(container(off)), on),
        ] {
            let mut function = container(sent);
            function.fill_user_namespace(previous.as_ref());
            assert_eq!(function.user_namespace(), expected, "{sent:?} {previous:?}");
        }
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
