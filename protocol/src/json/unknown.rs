//! Fields of a request that its route does not have, and which of them are mistakes even where others are tolerated.

use std::fmt;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{fields, fields_at};
use crate::domain::stored::HIDDEN_FIELD;

/// Names from the manifest, the libraries and other records. A client that sends one expects it to take effect.
const OWN_NAMES: &str = "affinity alerting aliases allowedHeaders allowedMethods allowedOrigins args attempts auth authorizer \
    authorizerId basicAuth buffer command compress concurrency contract cors delay delayMs delivery dir \
    domains durable entrypoint env eventFormat events files function functionId group headers health image \
    jwt key limits logOutput memoryMb metadata methods needs origins payload placement port ports \
    portVariable process public redirects release releaseEntrypoint routes sandbox scaling schedules \
    secretFiles secrets temporary timeout timeoutMs timeoutScope trial volumes workdir worker";

/// The most unknown fields that a request may have. Each costs a search for a suggestion.
pub(crate) const UNKNOWN_FIELDS_MAX: usize = 1_000;

/// A field that a request's type does not have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownField {
    /// The field's path, such as `provider.regoin`.
    pub path: String,
    /// The field that was probably meant.
    pub nearest: Option<&'static str>,
    /// The fields that its object can have, if they are known.
    known: &'static [&'static str],
}

impl UnknownField {
    /// Describes the field at a path, whose object can have the `known` fields.
    pub fn new(path: &str, known: &'static [&'static str]) -> Self {
        let name = last_segment(path);
        let nearest = crate::nearest(name, known.iter().copied());
        Self {
            path: format!("{path:.200}"),
            nearest: nearest.or_else(|| other_spelling(name, known)),
            known,
        }
    }

    /// Describes the field at a path within a `T`.
    pub fn within<T: DeserializeOwned>(path: &str) -> Self {
        let mut parents: Vec<_> = path.split('.').collect();
        parents.pop();
        Self::new(path, fields_at::<T>(&parents))
    }

    /// Lists the unknown fields of an object that is read as a `T`. `prefix` precedes their names, such as `cors.`. The list
    /// ends once it is too long for [`reject_mistakes`].
    pub fn all<T: DeserializeOwned>(sent: &Value, prefix: &str) -> Vec<Self> {
        let known = fields::<T>();
        let names = sent.as_object().into_iter().flat_map(|sent| sent.keys());
        names
            .filter(|name| !known.contains(&name.as_str()))
            .take(UNKNOWN_FIELDS_MAX + 1)
            .map(|name| Self::new(&format!("{prefix}{name}"), known))
            .collect()
    }

    /// Whether the sender evidently expects the field to take effect. The APIs of other products reject only such fields,
    /// because their clients may send any others.
    pub fn is_mistake(&self) -> bool {
        self.nearest.is_some() || is_own_name(last_segment(&self.path))
    }

    /// The error message for a request with this field.
    pub fn rejection(&self) -> String {
        format!("unknown field {:?}{}", self.path, self.hint())
    }

    /// The end of an error message, which says what was expected instead.
    pub fn hint(&self) -> String {
        match (self.nearest, self.known) {
            (Some(nearest), _) => format!("; the nearest is {nearest:?}"),
            (None, []) => String::new(),
            (None, known) => {
                let shown = known.iter().copied().filter(|name| *name != HIDDEN_FIELD);
                format!(", expected one of {}", Vec::from_iter(shown).join(", "))
            }
        }
    }
}

/// The quoted path.
impl fmt::Display for UnknownField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.path)
    }
}

/// Checks the unknown fields of a request to another product's API.
///
/// # Errors
/// Names the first field that is a mistake. Also fails if there are too many fields.
pub fn reject_mistakes(unknown: &[UnknownField]) -> Result<(), String> {
    check_unknown_count(unknown)?;
    let mistake = unknown.iter().find(|field| field.is_mistake());
    mistake.map_or(Ok(()), |field| Err(field.rejection()))
}

/// Rejects a list of unknown fields that may be incomplete.
pub(crate) fn check_unknown_count(unknown: &[UnknownField]) -> Result<(), String> {
    match unknown.get(UNKNOWN_FIELDS_MAX) {
        None => Ok(()),
        Some(field) => Err(format!(
            "too many unknown fields, such as {field}, expected at most {UNKNOWN_FIELDS_MAX}"
        )),
    }
}

fn last_segment(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

fn is_own_name(name: &str) -> bool {
    let name = name.replace(['_', '-'], "");
    let mut names = OWN_NAMES.split_ascii_whitespace();
    names.any(|own| own.eq_ignore_ascii_case(&name))
}

/// For one of our own names, the known field that abbreviates or extends it, such as `delay_seconds` for `delay`.
fn other_spelling(name: &str, known: &[&'static str]) -> Option<&'static str> {
    if !is_own_name(name) {
        return None;
    }
    let name = name.trim_end_matches("Ms").to_ascii_lowercase();
    known.iter().copied().find(|field| {
        let field = field.to_ascii_lowercase();
        field.starts_with(&name) || field.ends_with(&name) || name.ends_with(&field)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::InvokeRequest;
    use crate::application::ApplicationSpec;
    use crate::{CorsRecord, Subscription};

    #[test]
    fn near_misses_and_own_names_are_mistakes() {
        let route = fields::<Subscription>();
        let invoke = &InvokeRequest::FIELDS[..];
        for (name, known, is_mistake, nearest) in [
            ("authorizer", route, true, Some("authorizerId")),
            ("authorizer_id", route, true, Some("authorizerId")),
            ("auth", route, true, Some("authorizerId")),
            ("JWT", route, true, Some("jwt")),
            ("basicAuth", route, true, None),
            ("basic_auth", route, true, None),
            ("description", route, false, None),
            (
                "origins",
                fields::<CorsRecord>(),
                true,
                Some("allowedOrigins"),
            ),
            ("delay", invoke, true, Some("delay_seconds")),
            ("delayMs", invoke, true, Some("delay_seconds")),
            ("key", invoke, true, Some("idempotency_key")),
            ("timeout", invoke, true, None),
            ("request_id", invoke, false, None),
            ("", invoke, false, None),
        ] {
            let field = UnknownField::new(name, known);
            assert_eq!(
                (field.is_mistake(), field.nearest),
                (is_mistake, nearest),
                "{name}"
            );
        }
    }

    #[test]
    fn flood_of_unknown_fields_is_rejected_without_examining_all() {
        let names = (0..5_000).map(|number| (format!("x{number}"), Value::Null));
        let mut record = Value::Object(names.collect());
        let unknown = UnknownField::all::<CorsRecord>(&record, "");
        assert_eq!(unknown.len(), UNKNOWN_FIELDS_MAX + 1);
        let of_cors = reject_mistakes(&unknown).unwrap_err();
        record["type"] = "http".into();
        record["provider"] = serde_json::json!({"url": "http://a.example/"});
        let body = record.to_string();
        let of_function = crate::Function::parse("default", Some("f"), body.as_bytes());
        for message in [of_cors, of_function.unwrap_err().to_string()] {
            assert!(message.contains("expected at most 1000"), "{message}");
        }
    }

    #[test]
    fn nested_field_gets_a_suggestion_from_its_own_object() {
        let field = UnknownField::within::<ApplicationSpec>("functions.web.jwt.isuer");
        assert_eq!(field.nearest, Some("issuer"));
        let field = UnknownField::within::<ApplicationSpec>("secrets.key.x");
        assert_eq!(
            field.rejection(),
            r#"unknown field "secrets.key.x", expected one of generate"#
        );
    }
}
