//! The bodies of `POST /invoke/batch`.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::execution::{self, ExecutionId};
use crate::id::Space;

/// Maximum number of items in a batch.
pub const BATCH_ITEMS_MAX: usize = 1_000;

/// The body of `POST /invoke/batch`. Field names are also accepted in camelCase.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchRequest {
    /// The function's id, or `id:qualifier`: the number of a version, the name of an alias, or `$LATEST`.
    #[serde(alias = "functionName")]
    pub function_name: String,
    /// The function's space. Defaults to the `Space` header, then to the space of the calling function, then to `default`.
    #[serde(default)]
    pub space: Option<Space>,
    /// The asynchronous invocations, 1 to 1,000.
    #[serde(deserialize_with = "items")]
    pub items: Vec<BatchItem>,
}

/// One asynchronous invocation of a batch.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchItem {
    /// Any JSON value, passed to the function unchanged. Defaults to `null`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub payload: Option<Box<RawValue>>,
    /// Invocations with the same key share one execution, as with the header `Idempotency-Key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(alias = "idempotencyKey")]
    pub idempotency_key: Option<String>,
    /// The earliest start, in seconds from now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(alias = "delaySeconds")]
    pub delay_seconds: Option<f64>,
    /// The earliest start, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(alias = "notBeforeMs")]
    pub not_before_ms: Option<u64>,
    /// A URL that is notified when the execution finishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback: Option<String>,
    /// The item's group. Items of the same group are accepted in request order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// The response to `POST /invoke/batch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BatchResults {
    /// One result for each item, in the order of the request.
    pub results: Vec<BatchResult>,
}

/// The result of an item: its execution, or an error.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BatchResult {
    /// The execution's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub execution: Option<ExecutionId>,
    /// The execution's status. Absent if it has finished and is no longer stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<execution::Status>,
    /// Why the item was not accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<BatchError>,
}

/// The error that the item would have received as a single call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BatchError {
    /// The HTTP status.
    pub status: u16,
    /// The error code.
    pub code: String,
    /// What went wrong.
    pub message: String,
    /// Seconds to wait before retrying the item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_seconds: Option<u64>,
}

/// Deserializes the items without buffering any beyond the limit.
fn items<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<BatchItem>, D::Error> {
    deserializer.deserialize_seq(ItemsVisitor)
}

struct ItemsVisitor;

impl<'de> Visitor<'de> for ItemsVisitor {
    type Value = Vec<BatchItem>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of 1 to {BATCH_ITEMS_MAX} items")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while items.len() < BATCH_ITEMS_MAX {
            match list.next_element_seed(ItemVisitor)? {
                Some(item) => items.push(item),
                None if items.is_empty() => return Err(de::Error::invalid_length(0, &self)),
                None => return Ok(items),
            }
        }
        let mut len = items.len();
        while list.next_element::<IgnoredAny>()?.is_some() {
            len += 1;
        }
        if len > BATCH_ITEMS_MAX {
            return Err(de::Error::invalid_length(len, &self));
        }
        Ok(items)
    }
}

/// Reads an item from an object only. The derived code would also take an array for the values of its fields.
struct ItemVisitor;

impl<'de> de::DeserializeSeed<'de> for ItemVisitor {
    type Value = BatchItem;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<BatchItem, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for ItemVisitor {
    type Value = BatchItem;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"an object such as {"payload": ...}"#)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<BatchItem, A::Error> {
        BatchItem::deserialize(MapAccessDeserializer::new(map))
    }
}
