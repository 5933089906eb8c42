//! Parses AWS request bodies. Each member takes effect, is stored, or is rejected by name.

use std::collections::BTreeMap;

use axum::body::Bytes;
use gateway_core::{AwsKind, Error};
use serde_json::{Map, Value};

use crate::name::invalid;

/// The members of a request body that have not been consumed yet.
#[derive(Debug)]
pub(crate) struct RequestBody(Map<String, Value>);

/// Whether a member asks for what Hearth does anyway.
fn is_default(name: &str, value: &Value) -> bool {
    is_empty(value) || (name == "S3ObjectStorageMode" && value == "COPY")
}

/// Whether a member has no content: clients send empty lists to remove something.
pub(crate) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_empty),
        Value::Bool(true) | Value::Number(_) => false,
    }
}

impl RequestBody {
    /// Reads a body; an empty one has no members.
    ///
    /// # Errors
    /// When it is not a JSON object.
    pub(crate) fn read(body: &Bytes) -> Result<Self, Error> {
        if body.is_empty() {
            return Ok(Self::empty());
        }
        serde_json::from_slice(body).map(Self).map_err(|error| {
            Error::aws(
                AwsKind::InvalidRequestContent,
                format!("Could not parse request body into json: {error}"),
            )
        })
    }

    /// A body without members.
    pub(crate) fn empty() -> Self {
        Self(Map::new())
    }

    /// Takes a member; null counts as absent.
    pub(crate) fn take(&mut self, name: &str) -> Option<Value> {
        self.0.remove(name).filter(|value| !value.is_null())
    }

    /// Takes a string, and rejects other types.
    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, Error> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(other) => Err(mismatch(name, &other, "a string")),
        }
    }

    /// Takes a string of at most `len_max` characters, and rejects other values.
    pub(crate) fn short_text(
        &mut self,
        name: &str,
        len_max: usize,
    ) -> Result<Option<String>, Error> {
        match self.text(name)? {
            Some(text) if text.chars().count() > len_max => Err(mismatch(
                name,
                &text.into(),
                &format!("a string of at most {len_max} characters"),
            )),
            text => Ok(text),
        }
    }

    /// Takes a boolean that defaults to false, and rejects other types.
    pub(crate) fn flag(&mut self, name: &str) -> Result<bool, Error> {
        match self.take(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(other) => Err(mismatch(name, &other, "true or false")),
        }
    }

    /// Takes an integer in an inclusive range, and rejects other values.
    pub(crate) fn number(
        &mut self,
        name: &str,
        (min, max): (u32, u32),
    ) -> Result<Option<u32>, Error> {
        let Some(value) = self.take(name) else {
            return Ok(None);
        };
        let number = value.as_u64().and_then(|number| u32::try_from(number).ok());
        match number.filter(|number| (min..=max).contains(number)) {
            Some(number) => Ok(Some(number)),
            None => Err(mismatch(name, &value, &format!("{min} to {max}"))),
        }
    }

    /// Takes an object of strings, and rejects other types.
    pub(crate) fn texts(&mut self, name: &str) -> Result<Option<BTreeMap<String, String>>, Error> {
        let Some(value) = self.take(name) else {
            return Ok(None);
        };
        let texts = serde_json::from_value(value.clone());
        let texts = texts.map_err(|_| mismatch(name, &value, "an object of strings"));
        texts.map(Some)
    }

    /// Takes a list of strings, and rejects other types.
    pub(crate) fn list(&mut self, name: &str) -> Result<Option<Vec<String>>, Error> {
        let Some(value) = self.take(name) else {
            return Ok(None);
        };
        let texts = serde_json::from_value(value.clone());
        let texts = texts.map_err(|_| mismatch(name, &value, "a list of strings"));
        texts.map(Some)
    }

    /// Takes a nested object, and rejects other types.
    pub(crate) fn object(&mut self, name: &str) -> Result<Option<Self>, Error> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::Object(members)) => Ok(Some(Self(members))),
            Some(other) => Err(mismatch(name, &other, "an object")),
        }
    }

    /// Rejects leftover members with non-default values, because the client would assume that they took effect.
    ///
    /// # Errors
    /// Names the first such member.
    pub(crate) fn finish(self, within: &str) -> Result<(), Error> {
        let mut left = self.0.iter();
        match left.find(|(name, value)| !is_default(name, value)) {
            None => Ok(()),
            Some((name, value)) => Err(Error::aws(
                AwsKind::InvalidParameterValue,
                format!("{within}{name} is {value}, which is not supported here: leave it out"),
            )),
        }
    }
}

/// The error for members that are well-formed, but cannot be used.
pub(crate) fn refuse(message: impl Into<String>) -> Error {
    Error::aws(AwsKind::InvalidParameterValue, message)
}

/// The error for a member whose value is not as expected.
pub(crate) fn mismatch(name: &str, value: &Value, expected: &str) -> Error {
    let mut letters = name.chars();
    let first = letters.next().map(|first| first.to_ascii_lowercase());
    let field: String = first.into_iter().chain(letters).collect();
    let shown = match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    invalid(&field, &shown, expected)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sent(value: Value) -> RequestBody {
        RequestBody::read(&Bytes::from(value.to_string())).unwrap()
    }

    #[test]
    fn unsupported_members_are_refused_by_name() {
        let nothing = json!({
            "Layers": [], "VpcConfig": {"SubnetIds": [], "SecurityGroupIds": []}, "KMSKeyArn": "",
            "S3ObjectStorageMode": "COPY",
        });
        sent(nothing).finish("").unwrap();
        for (name, value) in [
            ("FileSystemConfigs", json!([{"Arn": "a"}])),
            ("S3ObjectStorageMode", json!("REFERENCE")),
            ("Surprise", json!(1)),
        ] {
            let error = sent(json!({name: value})).finish("").unwrap_err();
            assert!(format!("{error:?}").contains(name), "{error:?}");
        }
    }

    #[test]
    fn invalid_member_is_named_with_value_and_expectation() {
        let check = |error: Error, expected: &str| {
            assert!(format!("{error:?}").contains(expected), "{error:?}");
        };
        let mut body =
            sent(json!({"Timeout": 901, "Role": 7, "Publish": "yes", "Environment": []}));
        check(
            body.number("Timeout", (1, 900)).unwrap_err(),
            "Value '901' at 'timeout'",
        );
        check(body.text("Role").unwrap_err(), "Value '7' at 'role'");
        check(
            body.flag("Publish").unwrap_err(),
            "Value 'yes' at 'publish'",
        );
        check(body.object("Environment").unwrap_err(), "at 'environment'");
        assert_eq!(body.number("Timeout", (1, 900)).unwrap(), None);
    }
}
