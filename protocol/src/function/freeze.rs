//! Validation and defaults of `scaling.freeze` and `scaling.sleep`.

use super::{Contract, Function, Invalid, Provider};

impl Function {
    /// Whether `scaling.freeze` defaults to true.
    pub fn freezes_by_default(&self) -> bool {
        self.can_freeze() && self.contract() == Some(Contract::Lambda)
    }

    /// Fills in an absent `scaling.freeze` from the previous record if that has the same contract, or else with the
    /// default.
    pub(crate) fn fill_freeze(&mut self, previous: Option<&Self>) {
        let kept = previous
            .filter(|previous| self.can_freeze() && previous.contract() == self.contract())
            .and_then(|previous| previous.scaling.as_ref()?.freeze);
        if let Some(freeze) = kept.or_else(|| self.freezes_by_default().then_some(true)) {
            let scaling = self.scaling.get_or_insert_default();
            scaling.freeze.get_or_insert(freeze);
        }
    }

    pub(super) fn check_freeze(&self) -> Result<(), Invalid> {
        let field = match &self.scaling {
            _ if self.can_freeze() => return Ok(()),
            Some(spec) if spec.freeze == Some(true) => "freeze",
            // `hearth dev` can run a container function as a process, which is stopped instead.
            Some(spec) if spec.sleep == Some(true) && !self.is_pooled() => "sleep",
            _ => return Ok(()),
        };
        let kind = match self.contract() {
            Some(Contract::Stdio) => "the stdio contract".to_owned(),
            _ => format!("type {}", self.type_name()),
        };
        Err(Invalid(format!(
            "scaling.{field} is true, expected false for {kind}: only containers of the http and lambda contracts can be frozen"
        )))
    }

    pub(super) fn can_freeze(&self) -> bool {
        matches!(self.provider, Provider::Container(_)) && self.is_pooled()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(type_name: &str, contract: &str, freeze: Option<bool>) -> Result<Function, Invalid> {
        let provider = match type_name {
            "container" => json!({"image": "hello", "contract": contract}),
            _ => json!({"command": ["hello"], "contract": contract}),
        };
        let body = json!({"type": type_name, "provider": provider, "scaling": {"freeze": freeze}});
        Function::parse("default", Some("f"), body.to_string().as_bytes())
    }

    #[test]
    fn only_lambda_containers_freeze_by_default() {
        for (type_name, contract, sent, expected) in [
            ("container", "lambda", None, true),
            ("container", "lambda", Some(false), false),
            ("container", "http", None, false),
            ("container", "http", Some(true), true),
            ("process", "lambda", None, false),
        ] {
            let mut function = parse(type_name, contract, sent).unwrap();
            let key = function.instance_key(|_| None);
            function.fill_freeze(None);
            assert_eq!(function.scaling().freeze, expected, "{function:?}");
            assert_eq!(function.instance_key(|_| None), key);
        }
    }

    #[test]
    fn update_without_the_field_keeps_the_stored_value() {
        for (stored, type_name, contract, sent, expected) in [
            (Some(false), "container", "lambda", None, false),
            (Some(true), "container", "lambda", None, true),
            (Some(true), "container", "lambda", Some(false), false),
            (Some(true), "container", "http", None, false),
            (Some(true), "process", "lambda", None, false),
        ] {
            let mut function = parse(type_name, contract, sent).unwrap();
            function.fill_freeze(Some(&parse("container", "lambda", stored).unwrap()));
            assert_eq!(function.scaling().freeze, expected, "{function:?}");
        }
    }

    #[test]
    fn sleep_follows_freeze_and_needs_an_instance_that_could_be_stopped() {
        for (mut body, expected) in [
            (json!({}), false),
            (json!({"scaling": {"sleep": true}}), true),
            (json!({"scaling": {"freeze": true}}), true),
            (json!({"scaling": {"freeze": true, "sleep": false}}), false),
            (json!({"scaling": {"sleep": true, "idleSeconds": 9}}), false),
            (json!({"scaling": {"sleep": true}, "worker": true}), false),
            (
                json!({"scaling": {"sleep": true}, "volumes": {"data": {"path": "/data", "sizeMb": 100}}}),
                false,
            ),
        ] {
            body["type"] = json!("container");
            body["provider"] = json!({"image": "hello", "contract": "http"});
            let function = Function::parse("default", Some("f"), body.to_string().as_bytes());
            assert_eq!(function.unwrap().scaling().sleep, expected, "{body}");
        }
    }

    #[test]
    fn sleep_has_no_effect_on_a_process_and_is_rejected_without_instances() {
        let parse = |contract: &str| {
            let provider = json!({"command": ["a"], "contract": contract});
            let body = json!({"type": "process", "provider": provider, "scaling": {"sleep": true}});
            Function::parse("default", Some("f"), body.to_string().as_bytes())
        };
        assert!(!parse("http").unwrap().scaling().sleep);
        let Invalid(why) = parse("stdio").unwrap_err();
        let expected = "scaling.sleep is true, expected false for the stdio contract";
        assert!(why.starts_with(expected), "{why}");
    }

    #[test]
    fn functions_that_cannot_freeze_are_refused() {
        for (type_name, contract, named) in [
            ("container", "stdio", "the stdio contract"),
            ("process", "http", "type process"),
        ] {
            let Invalid(why) = parse(type_name, contract, Some(true)).unwrap_err();
            let expected = format!("scaling.freeze is true, expected false for {named}");
            assert!(why.starts_with(&expected), "{why}");
            assert!(parse(type_name, contract, Some(false)).is_ok());
        }
    }
}
