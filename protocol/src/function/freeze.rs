//! Validation and defaults of `scaling.freeze`.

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
        if !self.scaling().freeze || self.can_freeze() {
            return Ok(());
        }
        let kind = match self.provider {
            Provider::Container(_) => "the stdio contract".to_owned(),
            _ => format!("type {}", self.type_name()),
        };
        Err(Invalid(format!(
            "scaling.freeze is true, expected false for {kind}: only containers of the http and lambda contracts can be frozen"
        )))
    }

    fn can_freeze(&self) -> bool {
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
