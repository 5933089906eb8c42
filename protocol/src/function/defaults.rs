//! The defaults that are written into a function's record when it is stored.

use super::Function;

impl Function {
    /// Fills in the fields that a client left out. `previous` is the record that this one replaces, from which
    /// `delivery.hopsMax`, `delivery.retryInWorkflows` and `scaling.freeze` keep their values.
    pub fn apply_defaults(&mut self, previous: Option<&Self>) {
        self.fill_hops_max(previous);
        self.fill_retry_in_workflows(previous);
        self.fill_freeze(previous);
        if self.is_container() {
            let sandbox = self.sandbox.get_or_insert_default();
            sandbox.user_namespace.get_or_insert(true);
            sandbox.short_names.get_or_insert(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn container(sandbox: &Value) -> Function {
        let body = json!({"type": "container", "provider": {"image": "a"}, "sandbox": sandbox});
        Function::parse("default", Some("f"), body.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn sandbox_defaults_do_not_depend_on_the_previous_record() {
        let absent = json!({});
        let off = json!({"userNamespace": false, "shortNames": false});
        for previous in [None, Some(container(&absent)), Some(container(&off))] {
            for (sent, expected) in [(&absent, true), (&off, false)] {
                let mut function = container(sent);
                function.apply_defaults(previous.as_ref());
                assert_eq!(function.has_user_namespace(), expected, "{previous:?}");
                assert_eq!(function.has_short_names(), expected, "{previous:?}");
            }
        }
    }
}
