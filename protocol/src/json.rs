//! Reads records from JSON that a client or a person wrote.

use std::iter::once;

use serde::de::value::{self, MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Error, Value};

mod exported;
mod unknown;
mod validate;

pub use exported::read_exported;
pub(crate) use unknown::{UNKNOWN_FIELDS_MAX, check_unknown_count};
pub use unknown::{UnknownField, reject_mistakes};
pub use validate::{split_member, validate};

/// A JSON value to deserialize into a record. JSON has one kind of number, so integer fields accept `4000.0` as 4000. Fields that
/// store JSON as it was sent are not affected.
#[derive(Debug, Clone, Copy)]
pub struct LenientJson<'a>(pub &'a Value);

/// Deserializes integers.
macro_rules! deserialize_integers {
    ($($method:ident)+) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match as_integer(self.0) {
                Some(Integer::Positive(number)) => visitor.visit_u64(number),
                Some(Integer::Negative(number)) => visitor.visit_i64(number),
                None => self.deserialize_any(visitor),
            }
        })+
    };
}

enum Integer {
    Positive(u64),
    Negative(i64),
}

/// Converts a floating-point number to an integer, if it is whole and small enough to be exact.
fn as_integer(value: &Value) -> Option<Integer> {
    /// 2^53
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    let number = value.as_f64().filter(|_| value.is_f64())?;
    if number.fract() != 0.0 || number.abs() > EXACT_MAX {
        return None;
    }
    #[expect(
        clippy::cast_possible_truncation,
        reason = "it is whole, and no larger than 2^53"
    )]
    let number = number as i64;
    Some(u64::try_from(number).map_or(Integer::Negative(number), Integer::Positive))
}

/// The same value, with a number such as `4.0` replaced by the integer.
pub(crate) fn with_integer(value: &Value) -> Value {
    match as_integer(value) {
        Some(Integer::Positive(number)) => number.into(),
        Some(Integer::Negative(number)) => number.into(),
        None => value.clone(),
    }
}

impl<'de> Deserializer<'de> for LenientJson<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => {
                let mut items = SeqDeserializer::new(items.iter().map(LenientJson));
                let read = visitor.visit_seq(&mut items)?;
                items.end().map(|()| read)
            }
            Value::Object(fields) => {
                let fields = fields
                    .iter()
                    .map(|(name, value)| (name.as_str(), LenientJson(value)));
                let mut fields = MapDeserializer::new(fields);
                let read = visitor.visit_map(&mut fields)?;
                fields.end().map(|()| read)
            }
            value => value.deserialize_any(visitor),
        }
    }

    deserialize_integers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Value::Object(fields) if fields.len() == 1 => {
                let fields = fields
                    .iter()
                    .map(|(name, value)| (name.as_str(), LenientJson(value)));
                visitor.visit_enum(MapAccessDeserializer::new(MapDeserializer::new(fields)))
            }
            // The name of a variant, or an error that says what was expected.
            value => value.deserialize_enum(name, variants, visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i128 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier
        ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Error> for LenientJson<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The names of the fields that a type reads.
pub fn fields<T: DeserializeOwned>() -> &'static [&'static str] {
    fields_at::<T>(&[])
}

/// The names of the fields that a type reads in the object at a path. Empty unless that object is read as a struct.
fn fields_at<T: DeserializeOwned>(path: &[&str]) -> &'static [&'static str] {
    let mut names: &[&str] = &[];
    // Derived code passes its field names to `deserialize_struct`. The error that follows is expected.
    let _ = T::deserialize(Fields {
        path,
        names: &mut names,
    });
    names
}

/// A document that contains only one path, and records the fields of the struct at its end.
struct Fields<'a> {
    path: &'a [&'a str],
    names: &'a mut &'static [&'static str],
}

impl<'de> Deserializer<'de> for Fields<'_> {
    type Error = value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
        let Some((name, path)) = self.path.split_first() else {
            return Err(value::Error::custom("there is no value"));
        };
        let value = Fields { path, ..self };
        if name.parse::<usize>().is_ok() {
            visitor.visit_seq(SeqDeserializer::new(once(value)))
        } else {
            visitor.visit_map(MapDeserializer::new(once((*name, value))))
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
        visitor.visit_some(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, value::Error> {
        if self.path.is_empty() {
            *self.names = fields;
        }
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl IntoDeserializer<'_> for Fields<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Parses a record as an object, since serde would accept arrays for structs. Each of `sections` must be an object too, or null.
pub(crate) fn read_object(body: &[u8], sections: &[&str]) -> Result<Value, String> {
    let record: serde_json::Map<String, Value> =
        serde_json::from_slice(body).map_err(|error| error.to_string())?;
    for &section in sections {
        if let Some(value) = record.get(section)
            && !value.is_object()
            && !value.is_null()
        {
            return Err(format!("{section} is {value}, expected an object"));
        }
    }
    Ok(Value::Object(record))
}

/// Deserializes a record. An error starts with the path of the field.
pub(crate) fn read_fields<'de, T: DeserializeOwned>(
    record: impl Deserializer<'de>,
) -> Result<T, String> {
    serde_path_to_error::deserialize(record)
        .map_err(|error| format!("{}: {}", error.path(), error.inner()))
}

/// Escapes all characters of compact JSON that are not printable ASCII. These can only occur inside strings.
pub fn escape_non_ascii(json: &str) -> String {
    let mut written = String::with_capacity(json.len());
    for char in json.chars() {
        if matches!(char, ' '..='~') {
            written.push(char);
            continue;
        }
        for unit in char.encode_utf16(&mut [0; 2]) {
            written.push_str(&format!("\\u{unit:04x}"));
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Record {
        whole: Option<u32>,
        #[serde(default)]
        negative: i64,
        #[serde(default)]
        fraction: f64,
        #[serde(default)]
        many: BTreeMap<String, Vec<u16>>,
        #[serde(default)]
        kept: Value,
        choice: Option<Choice>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "camelCase")]
    enum Choice {
        Plain,
        Number(u8),
    }

    fn read(value: &Value) -> Result<Record, String> {
        Record::deserialize(LenientJson(value)).map_err(|error| error.to_string())
    }

    #[test]
    fn nested_integer_may_be_written_as_a_fraction() {
        let sent = json!({
            "whole": 4000.0, "negative": -3.0, "fraction": 2.0, "many": {"a": [1, 2.0]}, "kept": {"a": 4.0},
            "choice": {"number": 7.0},
        });
        let record = read(&sent).unwrap();
        assert_eq!((record.whole, record.negative), (Some(4000), -3));
        assert_eq!(record.fraction, 2.0);
        assert_eq!(record.many["a"], [1, 2]);
        assert_eq!(record.kept.to_string(), r#"{"a":4.0}"#);
        assert_eq!(record.choice, Some(Choice::Number(7)));
        let record = read(&json!({"whole": null, "choice": "plain"})).unwrap();
        assert_eq!((record.whole, record.choice), (None, Some(Choice::Plain)));
    }

    #[test]
    fn fields_are_named_as_they_are_sent() {
        let names = ["whole", "negative", "fraction", "many", "kept", "choice"];
        assert_eq!(fields::<Record>(), names);
        assert!(fields::<u32>().is_empty());
    }

    #[test]
    fn other_numbers_are_refused_as_written() {
        for (value, expected) in [
            (json!(1.5), "floating point `1.5`, expected u32"),
            (json!(-1.0), "integer `-1`, expected u32"),
            (json!(5e9), "integer `5000000000`, expected u32"),
            (json!("1"), "string \"1\", expected u32"),
        ] {
            let why = read(&json!({ "whole": value })).unwrap_err();
            assert!(why.contains(expected), "{value}: {why}");
        }
    }
}
