//! Writes and reads the target of an alias, whose `version` may be `$LATEST`.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;
use utoipa::PartialSchema;
use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder, Schema, Type};

use super::{LATEST, Target, Version};

pub(super) fn serialize<S: Serializer>(
    target: &Option<Target>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match target {
        Some(target) => target.serialize(serializer),
        None => serializer.collect_map([("version", LATEST)]),
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Target>, D::Error> {
    let members = Value::deserialize(deserializer)?;
    if members["version"] == LATEST {
        return Ok(None);
    }
    serde_json::from_value::<Target>(members)
        .map(Some)
        .map_err(de::Error::custom)
}

/// The schema of `version`.
pub(super) fn schema() -> Schema {
    let latest = ObjectBuilder::new()
        .schema_type(Type::String)
        .enum_values(Some([LATEST]));
    let description = "The version that receives all remaining calls, or `$LATEST` for the current, unpublished record.";
    let both = OneOfBuilder::new().item(Version::schema()).item(latest);
    Schema::OneOf(both.description(Some(description)).build())
}
