//! The body of `POST /invoke`.

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::id::Space;

/// Maximum number of unknown field names to keep, because a client can send any number.
const UNKNOWN_FIELDS_MAX: usize = 32;

/// The body of `POST /invoke`. Field names are also accepted in camelCase. Ignored fields are reported in `x-hearth-warning`.
// The options stay unparsed, because a synchronous call succeeds whatever their types are.
#[derive(Debug, ToSchema)]
pub struct InvokeRequest<'a> {
    /// The function's id, or `id:qualifier`: the number of a version, the name of an alias, or `$LATEST`.
    pub function_name: Cow<'a, str>,
    /// The function's space. Defaults to the `Space` header, then to the space of the calling function, then to `default`.
    pub space: Option<Space>,
    /// Any JSON value, passed to the function unchanged. Defaults to `null`.
    #[schema(value_type = Option<serde_json::Value>)]
    pub payload: Option<&'a RawValue>,
    /// Whether to queue the call and respond at once, without waiting for the function.
    #[schema(rename = "async", required = false)]
    pub is_async: bool,
    /// Asynchronous calls with the same key share one execution. The `Idempotency-Key` header takes precedence.
    #[schema(value_type = Option<String>)]
    pub idempotency_key: Option<&'a RawValue>,
    /// The earliest start, in seconds from now. A positive delay requires an asynchronous call.
    #[schema(value_type = Option<f64>)]
    pub delay_seconds: Option<&'a RawValue>,
    /// The earliest start, in milliseconds since 1970. A time in the future requires an asynchronous call.
    #[schema(value_type = Option<u64>)]
    pub not_before_ms: Option<&'a RawValue>,
    /// A URL that is notified when an asynchronous call finishes.
    #[schema(value_type = Option<String>)]
    pub callback: Option<&'a RawValue>,
    /// The group of an asynchronous call. The calls of a group start in order.
    #[schema(value_type = Option<String>)]
    pub group: Option<&'a RawValue>,
}

impl InvokeRequest<'_> {
    /// The JSON field names.
    pub const FIELDS: [&'static str; 9] = [
        "function_name",
        "space",
        "payload",
        "async",
        "idempotency_key",
        "delay_seconds",
        "not_before_ms",
        "callback",
        "group",
    ];
}

/// An [`InvokeRequest`], and the fields of the body that are not part of it.
#[derive(Debug)]
pub struct InvokeBody<'a> {
    /// The request.
    pub request: InvokeRequest<'a>,
    /// The first unknown fields.
    pub unknown: Vec<Cow<'a, str>>,
    /// The camelCase fields that were ignored because the body also has them in snake case.
    pub shadowed: Vec<&'static str>,
}

// Derived code can report unknown fields only by allocating for every field, and this runs on the warm path.
impl<'de> Deserialize<'de> for InvokeBody<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(BodyVisitor)
    }
}

struct BodyVisitor;

impl<'de> Visitor<'de> for BodyVisitor {
    type Value = InvokeBody<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut function = Spellings::<Text<'de>>::new();
        let mut key = Spellings::<Nullable<'de>>::new();
        let mut delay = Spellings::<Nullable<'de>>::new();
        let mut not_before = Spellings::<Nullable<'de>>::new();
        let mut space: Option<Option<Space>> = None;
        let mut payload: Option<Nullable<'de>> = None;
        let mut is_async = None;
        let mut callback: Option<Nullable<'de>> = None;
        let mut group: Option<Nullable<'de>> = None;
        let mut unknown = Vec::new();
        while let Some(Text(name)) = map.next_key()? {
            let is_duplicate = match &*name {
                "function_name" => function.snake.replace(map.next_value()?).is_some(),
                "functionName" => function.camel.replace(map.next_value()?).is_some(),
                "space" => space.replace(map.next_value()?).is_some(),
                "payload" => payload.replace(map.next_value()?).is_some(),
                "async" => is_async.replace(map.next_value()?).is_some(),
                "idempotency_key" => key.snake.replace(map.next_value()?).is_some(),
                "idempotencyKey" => key.camel.replace(map.next_value()?).is_some(),
                "delay_seconds" => delay.snake.replace(map.next_value()?).is_some(),
                "delaySeconds" => delay.camel.replace(map.next_value()?).is_some(),
                "not_before_ms" => not_before.snake.replace(map.next_value()?).is_some(),
                "notBeforeMs" => not_before.camel.replace(map.next_value()?).is_some(),
                "callback" => callback.replace(map.next_value()?).is_some(),
                "group" => group.replace(map.next_value()?).is_some(),
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    if unknown.len() < UNKNOWN_FIELDS_MAX {
                        unknown.push(name);
                    }
                    continue;
                }
            };
            if is_duplicate {
                return Err(de::Error::custom(format_args!("duplicate field `{name}`")));
            }
        }
        let mut shadowed = Vec::new();
        let Some(Text(function_name)) = function.choose("functionName", &mut shadowed) else {
            return Err(de::Error::missing_field("function_name"));
        };
        let request = InvokeRequest {
            function_name,
            space: space.flatten(),
            payload: payload.flatten(),
            is_async: is_async.unwrap_or(false),
            idempotency_key: key.choose("idempotencyKey", &mut shadowed).flatten(),
            delay_seconds: delay.choose("delaySeconds", &mut shadowed).flatten(),
            not_before_ms: not_before.choose("notBeforeMs", &mut shadowed).flatten(),
            callback: callback.flatten(),
            group: group.flatten(),
        };
        Ok(InvokeBody {
            request,
            unknown,
            shadowed,
        })
    }
}

/// An unparsed value; `None` for `null`.
type Nullable<'a> = Option<&'a RawValue>;

/// A string that borrows from the body unless it has escapes. It is transparent so that errors can name their field.
#[derive(Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// The values of a field that has two spellings.
struct Spellings<T> {
    snake: Option<T>,
    camel: Option<T>,
}

impl<T> Spellings<T> {
    fn new() -> Self {
        Self {
            snake: None,
            camel: None,
        }
    }

    /// Prefers snake case if the request has both spellings.
    fn choose(self, camel_name: &'static str, shadowed: &mut Vec<&'static str>) -> Option<T> {
        if self.snake.is_some() && self.camel.is_some() {
            shadowed.push(camel_name);
        }
        self.snake.or(self.camel)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;
    use utoipa::PartialSchema;

    use super::*;

    #[test]
    fn schema_and_parser_have_the_same_fields() {
        let schema = serde_json::to_value(InvokeRequest::schema()).unwrap();
        assert_eq!(schema["required"], json!(["function_name"]));
        let described = schema["properties"].as_object().unwrap();
        assert_eq!(described.len(), InvokeRequest::FIELDS.len());
        let mut body = json!({"function_name": "f", "async": true});
        for name in InvokeRequest::FIELDS {
            assert!(described.contains_key(name), "{name}");
            body.as_object_mut()
                .unwrap()
                .entry(name)
                .or_insert(json!(null));
        }
        let text = body.to_string();
        let parsed: InvokeBody<'_> = serde_json::from_str(&text).unwrap();
        assert!(parsed.unknown.is_empty(), "{parsed:?}");
        assert!(parsed.request.group.is_none());
        assert_matches!(parsed.request.function_name, Cow::Borrowed("f"));
    }

    #[test]
    fn snake_case_wins_over_camel_case() {
        let text = r#"{"functionName":"f","delay_seconds":1,"delaySeconds":2,"notBeforeMs":3}"#;
        let parsed: InvokeBody<'_> = serde_json::from_str(text).unwrap();
        assert_eq!(parsed.request.delay_seconds.unwrap().get(), "1");
        assert_eq!(parsed.request.not_before_ms.unwrap().get(), "3");
        assert_eq!(parsed.shadowed, ["delaySeconds"]);
    }
}
