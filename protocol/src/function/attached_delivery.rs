//! Delivery settings that only the Lambda API has: settings per version or alias, a dead-letter target, and a reserved
//! concurrency of 0. They are stored in the metadata of the function's current record, and are not copied to versions.
//!
//! Clients can write any metadata, so values are validated when they are read.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::{DeliverySpec, Function, check_delivery};
use crate::destination::MessageArn;
use crate::version::Qualifier;

/// A metadata key prefix, followed by the qualifier.
const QUALIFIED: &str = "aws:attached:delivery:";
const DEAD_LETTERS: &str = "aws:attached:deadLetters:";
const ZERO_RESERVED: &str = "aws:attached:zeroReserved:";

/// AWS's default: one attempt and two retries.
const QUALIFIED_ATTEMPTS: u32 = 3;

/// How the asynchronous invocations of a version or an alias are delivered.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QualifiedDelivery {
    /// The attempts, maximum age and destinations.
    pub delivery: DeliverySpec,
    /// When the settings last changed, in milliseconds since 1970.
    pub modified_at_ms: u64,
}

impl Function {
    /// The effective `delivery` for a qualifier, falling back to the function's settings.
    pub fn delivery_of(&self, qualifier: Option<&Qualifier>) -> Option<Cow<'_, DeliverySpec>> {
        let Some(own) = qualifier.and_then(|qualifier| self.qualified_delivery(qualifier)) else {
            return self.delivery.as_ref().map(Cow::Borrowed);
        };
        Some(Cow::Owned(DeliverySpec {
            attempts: Some(own.delivery.attempts.unwrap_or(QUALIFIED_ATTEMPTS)),
            max_age_seconds: own.delivery.max_age_seconds,
            on_success: own.delivery.on_success,
            on_failure: own.delivery.on_failure,
            ..self.delivery.clone().unwrap_or_default()
        }))
    }

    /// The settings of a version or an alias, if it has valid ones.
    pub fn qualified_delivery(&self, qualifier: &Qualifier) -> Option<QualifiedDelivery> {
        let text = self.entry(&format!("{QUALIFIED}{qualifier}"))?;
        let own: QualifiedDelivery = serde_json::from_str(text).ok()?;
        check_delivery(own.delivery.attempts, own.delivery.max_age_seconds).ok()?;
        for (field, destination) in own.delivery.destinations() {
            destination.check(field).ok()?;
        }
        Some(own)
    }

    /// Stores or removes the settings of a version or an alias.
    pub fn set_qualified_delivery(
        &mut self,
        qualifier: &Qualifier,
        own: Option<&QualifiedDelivery>,
    ) {
        let text = own.map(|own| serde_json::json!(own).to_string());
        self.set_entry(&format!("{QUALIFIED}{qualifier}"), text.as_deref());
    }

    /// The versions and aliases that have settings, sorted by their text.
    pub fn delivery_qualifiers(&self) -> impl Iterator<Item = Qualifier> {
        let names = self.metadata.iter().flat_map(|metadata| metadata.keys());
        names.filter_map(|name| name.strip_prefix(QUALIFIED)?.parse::<Qualifier>().ok())
    }

    /// The queue or topic that gets the payloads of failed asynchronous invocations.
    pub fn dead_letter_target(&self) -> Option<MessageArn> {
        self.entry(DEAD_LETTERS)?.parse().ok()
    }

    /// Sets or removes the dead-letter target.
    pub fn set_dead_letter_target(&mut self, target: Option<&MessageArn>) {
        self.set_entry(DEAD_LETTERS, target.map(MessageArn::as_str));
    }

    /// Whether the reserved concurrency is 0, which makes queued work fail. A plain `limits.concurrent` of 0 makes it
    /// wait instead.
    pub fn has_zero_reserved(&self) -> bool {
        let concurrent = self.limits.as_ref().and_then(|limits| limits.concurrent);
        concurrent == Some(0) && self.entry(ZERO_RESERVED).is_some()
    }

    /// Marks a `limits.concurrent` of 0 as reserved concurrency, or removes the mark.
    pub fn set_zero_reserved(&mut self, is_zero: bool) {
        self.set_entry(ZERO_RESERVED, is_zero.then_some("true"));
    }

    fn entry(&self, name: &str) -> Option<&str> {
        self.metadata.as_ref()?.get(name).map(String::as_str)
    }

    fn set_entry(&mut self, name: &str, value: Option<&str>) {
        if let Some(value) = value {
            let metadata = self.metadata.get_or_insert_default();
            metadata.insert(name.to_owned(), value.to_owned());
        } else if let Some(metadata) = &mut self.metadata {
            metadata.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn function(delivery: &Value, metadata: &Value) -> Function {
        let record = json!({"type": "http", "provider": {"url": "http://a.example/"}, "delivery": delivery, "metadata": metadata});
        Function::parse("default", Some("f"), record.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn settings_of_an_alias_apply_only_if_they_are_valid() {
        let live: Qualifier = "live".parse().unwrap();
        for (own, expected) in [
            (json!({"attempts": 2}), 2),
            (json!({}), 3),
            (json!({"attempts": 5000}), 7),
            (json!({"onFailure": {"url": "file:///a"}}), 7),
        ] {
            let text = json!({"delivery": own, "modifiedAtMs": 1}).to_string();
            let metadata = json!({"aws:attached:delivery:live": text});
            let function = function(&json!({"attempts": 7}), &metadata);
            let attempts = function.delivery_of(Some(&live)).unwrap().attempts;
            assert_eq!(attempts, Some(expected), "{own}");
            assert_eq!(function.delivery_of(None).unwrap().attempts, Some(7));
        }
    }
}
