//! The JSON Schema for `hearth.toml`, which the documentation site also publishes.

/// The schema as JSON.
pub const SCHEMA: &str = include_str!("../../../../docs/hearth.schema.json");

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use protocol::function::{
        AlertingSpec, BackoffSpec, Contract, DeliverySpec, DurableSpec, EventFormat, LimitsSpec,
        SandboxSpec, ScalingSpec,
    };
    use protocol::json::fields;
    use protocol::{RateSpec, SecretUse};
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use crate::manifest::application::{Root, Route, SCHEDULE_FIELDS};
    use crate::manifest::image::BuildSecret;
    use crate::manifest::steps::StepSpec;
    use crate::manifest::{APPLICATION_FIELDS, File, Image, Process, Volume};

    fn definitions() -> Value {
        let schema: Value = serde_json::from_str(super::SCHEMA).unwrap();
        schema["definitions"].clone()
    }

    fn without(all: &[&'static str], left_out: &[&str]) -> Vec<&'static str> {
        let names = all.iter().copied();
        names.filter(|name| !left_out.contains(name)).collect()
    }

    #[test]
    fn no_route_ignores_a_field_of_the_manifest() {
        for name in fields::<File>() {
            let field = protocol::json::UnknownField::new(name, &[]);
            assert!(field.is_mistake(), "add {name} to OWN_NAMES in protocol");
        }
    }

    #[test]
    fn schema_has_the_fields_of_the_parser() {
        let definitions = definitions();
        let check = |name: &str, parsed: &[&str]| {
            let properties = definitions[name]["properties"].as_object().unwrap();
            let described: BTreeSet<_> = properties.keys().map(String::as_str).collect();
            let parsed: BTreeSet<_> = parsed.iter().copied().collect();
            assert_eq!(described, parsed, "{name} in docs/hearth.schema.json");
            assert_eq!(definitions[name]["additionalProperties"], false, "{name}");
        };
        // The parser drops `edition` before it reads the other fields.
        let with_edition = |names: &[&'static str]| [names, &["edition"]].concat();
        check("application", &with_edition(fields::<Root>()));
        check("environment", &without(fields::<Root>(), &["environments"]));
        check("function", &without(fields::<File>(), &["functionId"]));
        check(
            "singleFunction",
            &with_edition(&without(fields::<File>(), &APPLICATION_FIELDS)),
        );
        check("image", fields::<Image>());
        check("buildSecret", fields::<BuildSecret>());
        check("step", fields::<StepSpec>());
        check("process", fields::<Process>());
        check("volume", fields::<Volume>());
        check("route", fields::<Route>());
        check("schedule", &SCHEDULE_FIELDS);
        check("secret", fields::<SecretUse>());
        check("limits", fields::<LimitsSpec>());
        check("rate", fields::<RateSpec>());
        check("scaling", fields::<ScalingSpec>());
        check("delivery", fields::<DeliverySpec>());
        check("backoff", fields::<BackoffSpec>());
        check("durable", fields::<DurableSpec>());
        check("alerting", fields::<AlertingSpec>());
        check("sandbox", fields::<SandboxSpec>());
    }

    /// The variants of an enum, which serde lists when it rejects another one.
    fn variants<T: DeserializeOwned>() -> Value {
        let error = serde_json::from_value::<T>(json!("?")).err().unwrap();
        let error = error.to_string();
        error.split('`').skip(3).step_by(2).collect()
    }

    #[test]
    fn schema_has_the_variants_of_the_parser() {
        let definitions = definitions();
        assert_eq!(definitions["contract"]["enum"], variants::<Contract>());
        assert_eq!(
            definitions["eventFormat"]["enum"],
            variants::<EventFormat>()
        );
    }
}
