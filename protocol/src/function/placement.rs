//! `placement`: the labels that a node must have to run a function.

use std::collections::BTreeMap;

use super::{Function, Invalid};
use crate::label::{self, InvalidLabels};

impl Function {
    /// Whether a node with these labels may run the function, which requires a matching value for every label in
    /// `placement`.
    pub fn may_run_on(&self, labels: &BTreeMap<String, String>) -> bool {
        let mut required = self.placement.iter();
        required.all(|(name, value)| labels.get(name) == Some(value))
    }

    pub(super) fn check_placement(&self) -> Result<(), Invalid> {
        if self.contract().is_none() && !self.placement.is_empty() {
            return Err(Invalid(format!(
                "placement is {:?}, but functions of type {} have no instances to place",
                self.placement,
                self.type_name()
            )));
        }
        label::check(&self.placement).map_err(|InvalidLabels { found, expected }| {
            Invalid(format!("placement is {found}, expected {expected}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(type_name: &str, placement: &Value) -> Result<Function, Invalid> {
        let provider = match type_name {
            "http" => json!({"url": "http://a.example/"}),
            _ => json!({"command": ["a"]}),
        };
        let body = json!({"type": type_name, "provider": provider, "placement": placement});
        Function::parse("default", Some("f"), body.to_string().as_bytes())
    }

    #[test]
    fn node_needs_all_labels_of_the_placement() {
        let placed = parse("process", &json!({"disk": "ssd", "gpu": "1"})).unwrap();
        let unplaced = parse("process", &Value::Null).unwrap();
        for (labels, expected) in [
            (json!({"disk": "ssd", "gpu": "1"}), true),
            (json!({"disk": "ssd", "gpu": "1", "rack": "a"}), true),
            (json!({"disk": "ssd", "gpu": "2"}), false),
            (json!({"disk": "ssd"}), false),
            (json!({}), false),
        ] {
            let labels: BTreeMap<String, String> = serde_json::from_value(labels).unwrap();
            assert_eq!(placed.may_run_on(&labels), expected, "{labels:?}");
            assert!(unplaced.may_run_on(&labels));
        }
    }

    #[test]
    fn only_a_set_placement_needs_new_instances() {
        let [absent, empty, ssd, hdd] = [
            Value::Null,
            json!({}),
            json!({"disk": "ssd"}),
            json!({"disk": "hdd"}),
        ]
        .map(|placement| parse("process", &placement).unwrap());
        let key = |function: &Function| function.instance_key(|_| None);
        assert_eq!(absent, empty);
        assert_eq!(json!(empty).get("placement"), None);
        assert_ne!(key(&ssd), key(&absent));
        assert_ne!(key(&ssd), key(&hdd));
    }

    #[test]
    fn malformed_placement_and_placement_of_a_webhook_are_refused() {
        for (type_name, placement, expected) in [
            ("http", json!({"a": "b"}), "type http have no instances"),
            (
                "process",
                json!({"a": ""}),
                "\"a\" = \"\", expected a value",
            ),
            ("process", json!({"a": true}), "placement.a"),
            ("process", json!(["a"]), "expected an object"),
        ] {
            let Invalid(why) = parse(type_name, &placement).unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }
}
