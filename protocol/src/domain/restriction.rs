//! Stores the restrictions of domains and routes so that a node which cannot enforce them denies access. See
//! docs/adr/0068.
//!
//! A stored record lists its restrictions in `requires`. Nodes of version 0.2 also write a placeholder into `jwt`, and the
//! real requirement into `effectiveJwt`, which a migration reverses.

use serde::{Serialize, Serializer, ser};
use serde_json::Value;

use crate::jwt::JwtRequirement;

/// The issuer of the placeholder. It is not an HTTP URL, so no node can fetch keys for it.
pub const PLACEHOLDER_ISSUER: &str = "urn:hearth:upgrade-required";

/// A record that can restrict who reaches a function.
pub trait Restricted: Serialize {
    /// The names of the record's restrictions, except those that every release enforces. A released name never changes.
    fn restrictions(&self) -> Vec<&'static str>;

    /// The restrictions that the stored record requires, but that this version cannot enforce.
    fn unmet(&self) -> &[String];
}

/// Serializes a record for the store. The record's own `Serialize` produces the form that the API shows.
#[derive(Debug)]
pub struct StoredForm<'a, R>(pub &'a R);

impl<R: Restricted> Serialize for StoredForm<'_, R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut names: Vec<&str> = self.0.restrictions();
        names.extend(self.0.unmet().iter().map(String::as_str));
        if names.is_empty() {
            return self.0.serialize(serializer);
        }
        let mut record = serde_json::to_value(self.0).map_err(ser::Error::custom)?;
        record["requires"] = names.into();
        record.serialize(serializer)
    }
}

/// Serializes a list of records inside another stored record.
///
/// # Errors
/// Fails if the serializer fails.
pub fn serialize_stored<R: Restricted, S: Serializer>(
    records: &[R],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(records.iter().map(StoredForm))
}

/// Returns the real JWT requirement of a record that a node of version 0.2 has written, and adds to `requires` what was
/// lost or is unreadable.
pub(crate) fn restore_jwt(
    jwt: Option<JwtRequirement>,
    effective: Option<Value>,
    requires: &mut Vec<String>,
) -> Option<JwtRequirement> {
    let placeholder = match jwt {
        Some(jwt) if jwt.issuer == PLACEHOLDER_ISSUER => jwt,
        other => return other,
    };
    // An earlier release that rewrites the record keeps only the placeholder.
    if requires.is_empty() {
        requires.extend(placeholder.audience.split(' ').map(str::to_owned));
    }
    let restored = serde_json::from_value(effective?).ok();
    if restored.is_none() {
        requires.push("jwt".to_owned());
    }
    restored
}

/// Returns the names in `requires` that the record, as this version has read it, does not enforce.
pub(crate) fn find_unmet(record: &impl Restricted, mut requires: Vec<String>) -> Vec<String> {
    let enforced = record.restrictions();
    requires.retain(|name| !enforced.contains(&name.as_str()));
    requires
}

/// Rejects a record from a client that requires a restriction which it does not set.
pub(crate) fn check_met(record: &impl Restricted) -> Result<(), String> {
    match record.unmet().first() {
        None => Ok(()),
        Some(name) => Err(format!(
            "requires has {name:?}, expected only restrictions that the record sets and that this version of Hearth knows"
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::*;
    use crate::stored::{encode, keep_unknown};
    use crate::{Domain, Subscription};

    fn with(mut record: Value, fields: &Value) -> Value {
        for (name, value) in fields.as_object().unwrap() {
            record[name] = value.clone();
        }
        record
    }

    fn domain(fields: &Value) -> Domain {
        let record = json!({"space": "default", "name": "a.example", "functionId": "f"});
        serde_json::from_value(with(record, fields)).unwrap()
    }

    fn route(fields: &Value) -> Subscription {
        let record = json!({"event": "http", "method": "GET", "path": "/", "functionId": "f"});
        Subscription::parse("default", &encode(&with(record, fields))).unwrap()
    }

    fn jwt() -> Value {
        json!({"issuer": "https://id.example", "audience": "shop"})
    }

    fn jwt_with_claims() -> Value {
        json!({"jwt": with(jwt(), &json!({"claims": {"hd": "example.com"}}))})
    }

    fn password() -> Value {
        json!({"basicAuth": {"user": "team", "secret": "password"}})
    }

    fn check_round_trip<R>(record: &R, name: &str)
    where
        R: Restricted + DeserializeOwned + PartialEq + std::fmt::Debug,
    {
        let stored = json!(StoredForm(record));
        assert_eq!(stored["jwt"], json!(record)["jwt"]);
        assert_eq!(stored["requires"], json!([name]));
        assert_eq!(&serde_json::from_value::<R>(stored).unwrap(), record);
        assert_eq!(json!(record).get("requires"), None);
    }

    #[test]
    fn restrictions_are_listed_in_the_stored_record() {
        check_round_trip(&domain(&password()), "basicAuth");
        check_round_trip(&domain(&json!({"redirectTo": "b.example"})), "redirectTo");
        check_round_trip(&domain(&jwt_with_claims()), "jwt.claims");
        check_round_trip(&route(&jwt_with_claims()), "jwt.claims");
    }

    #[test]
    fn placeholder_is_read_as_the_real_requirement() {
        let placeholder = json!({"issuer": PLACEHOLDER_ISSUER, "audience": "jwt.claims"});
        let real = jwt_with_claims();
        let stored =
            json!({"jwt": placeholder, "effectiveJwt": real["jwt"], "requires": ["jwt.claims"]});
        assert_eq!(domain(&stored), domain(&real));
    }

    #[test]
    fn other_records_are_stored_as_the_api_shows_them() {
        let domain = domain(&json!({"jwt": jwt(), "public": ["/a"], "compress": true}));
        assert_eq!(encode(&StoredForm(&domain)), encode(&domain));
        let route = route(&json!({"jwt": jwt()}));
        assert_eq!(encode(&StoredForm(&route)), encode(&route));
    }

    #[test]
    fn unknown_unreadable_and_lost_restrictions_are_unmet() {
        let placeholder = json!({"issuer": PLACEHOLDER_ISSUER, "audience": "basicAuth"});
        let later_jwt = with(jwt(), &json!({"later": 1}));
        #[rustfmt::skip]
        let cases = [
            (with(password(), &json!({"requires": ["basicAuth", "later"]})), vec!["later"]),
            (json!({"jwt": placeholder}), vec!["basicAuth"]),
            (json!({"jwt": placeholder, "requires": ["jwt.later"], "effectiveJwt": later_jwt}), vec!["jwt.later", "jwt"]),
        ];
        for (fields, unmet) in cases {
            let read = domain(&fields);
            assert_eq!(read.unmet, unmet, "{fields}");
            assert_eq!(domain(&json!(StoredForm(&read))), read, "{fields}");
        }
    }

    #[test]
    fn removed_restriction_leaves_nothing_behind() {
        let open = encode(&domain(&json!({})));
        for fields in [password(), jwt_with_claims()] {
            let stored = encode(&StoredForm(&domain(&fields)));
            assert_eq!(keep_unknown::<Domain>(&stored, open.clone()), open);
        }
    }
}
