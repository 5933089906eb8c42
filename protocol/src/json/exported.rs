//! Reads a record of an export, which a person or a tool may have edited, and which an import stores as JSON.

use serde::de::value::MapDeserializer;
use serde::de::{DeserializeOwned, Deserializer};
use serde_json::{Error, Value};
use serde_path_to_error::Segment;

use super::with_integer;
use crate::function::{AwsCredentials, Provider};
use crate::version::Target;

/// Reads a record, and rewrites numbers such as `256.0` in its integer fields, so that nodes can read it from the store. Unknown
/// fields, and those that hold any JSON, stay as they are.
///
/// # Errors
/// A message that begins with the path of the invalid field.
pub fn read_exported<T: DeserializeOwned>(record: &mut Value) -> Result<T, String> {
    if let Ok(read) = T::deserialize(&*record) {
        return Ok(read);
    }
    let sent = record.clone();
    make_integers(record);
    let read = serde_path_to_error::deserialize::<_, T>(&*record);
    read.map_err(|error| describe(record, &error))?;
    restore_fractions::<T>(record, "", &sent);
    T::deserialize(&*record).map_err(|error| error.to_string())
}

fn make_integers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(make_integers),
        Value::Object(fields) => fields.values_mut().for_each(make_integers),
        Value::Number(_) => *value = with_integer(value),
        _ => {}
    }
}

/// Restores the original numbers below `pointer` wherever the record still deserializes. [`super::LenientJson`] cannot
/// find those places, because serde reads flattened fields from a buffered copy.
fn restore_fractions<T: DeserializeOwned>(record: &mut Value, pointer: &str, sent: &Value) {
    let Some(place) = record.pointer_mut(pointer).filter(|place| **place != *sent) else {
        return;
    };
    let with_integers = std::mem::replace(place, sent.clone());
    if T::deserialize(&*record).is_ok() {
        return;
    }
    *record.pointer_mut(pointer).expect("it was just set") = with_integers;
    for (name, sent) in sent.as_object().into_iter().flatten() {
        let name = name.replace('~', "~0").replace('/', "~1");
        restore_fractions::<T>(record, &format!("{pointer}/{name}"), sent);
    }
    for (index, sent) in sent.as_array().into_iter().flatten().enumerate() {
        restore_fractions::<T>(record, &format!("{pointer}/{index}"), sent);
    }
}

/// Formats an error with its full path. serde's path stops at flattened fields, so those are deserialized again
/// separately.
fn describe(record: &Value, error: &serde_path_to_error::Error<Error>) -> String {
    let why = error.inner().to_string();
    let outer = error.path().iter();
    let at = outer.fold(record, |value, segment| match segment {
        Segment::Map { key } => &value[key],
        Segment::Seq { index } => &value[*index],
        Segment::Enum { .. } | Segment::Unknown => value,
    });
    // With the tag first, serde does not buffer the provider, which would lose the path.
    let provider = ["type", "provider"].map(|name| (name, &at[name]));
    let credentials = path_of::<AwsCredentials>(&at["provider"], &why);
    let inner = credentials
        .map(|path| format!("provider.{path}"))
        .or_else(|| path_of::<Provider>(MapDeserializer::new(provider.into_iter()), &why))
        .or_else(|| path_of::<Target>(at, &why));
    let outer = Some(error.path().to_string()).filter(|path| path != ".");
    let path: Vec<_> = outer.into_iter().chain(inner).collect();
    if path.is_empty() {
        return why;
    }
    format!("{}: {why}", path.join("."))
}

/// The field at which reading a `T` fails for this reason.
fn path_of<'de, T: DeserializeOwned>(
    value: impl Deserializer<'de, Error = Error>,
    why: &str,
) -> Option<String> {
    let error = serde_path_to_error::deserialize::<_, T>(value).err()?;
    let path = error.path().to_string();
    (path != "." && error.inner().to_string() == why).then_some(path)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Alias, Function, PublishedVersion};

    fn function(provider: &Value, limits: &Value) -> Value {
        json!({"space": "default", "functionId": "f", "type": "container", "provider": provider, "limits": limits})
    }

    #[test]
    fn whole_numbers_become_integers_only_in_integer_fields() {
        let with = |port: Value, memory: Value| {
            let provider = json!({"image": "a", "port": port, "later/field": [1.0]});
            function(&provider, &json!({"memoryMb": memory, "cpus": 2.0}))
        };
        let mut record = with(json!(9000.0), json!(256.0));
        read_exported::<Function>(&mut record).unwrap();
        assert_eq!(record, with(json!(9000), json!(256)));
    }

    #[track_caller]
    fn check<T: DeserializeOwned>(mut record: Value, start: &str) {
        let why = read_exported::<T>(&mut record).err().unwrap();
        assert!(why.starts_with(start), "{why}");
    }

    #[test]
    fn errors_name_the_field_and_its_value() {
        let image = json!({"image": "a"});
        let none = json!({});
        let fraction = function(&image, &json!({"memoryMb": 1.5}));
        check::<Function>(
            fraction,
            "limits.memoryMb: invalid type: floating point `1.5`",
        );
        let port = function(&json!({"image": "a", "port": "80"}), &none);
        check::<Function>(port.clone(), "provider.port: invalid type: string \"80\"");
        check::<PublishedVersion>(json!({"function": port}), "function.provider.port: ");
        check::<Function>(function(&none, &none), "provider: missing field `image`");
        let mut other = function(
            &json!({"arn": "a", "region": "r", "awsAccessKeyId": 7}),
            &none,
        );
        other["type"] = json!("awslambda");
        check::<Function>(other.clone(), "provider.awsAccessKeyId: ");
        other["type"] = json!("none");
        check::<Function>(other, "type: unknown variant `none`");
        let alias = json!({"space": "default", "functionId": "f", "name": "live", "version": 1, "weights": {"2": "half"}});
        check::<Alias>(alias, "weights.2: ");
        check::<Function>(json!({"space": "default"}), "missing field `functionId`");
    }
}
