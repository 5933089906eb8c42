//! The record of a domain: a host name, or a path below one, whose requests go to a function as the client sent them.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::feature::Feature;
use crate::id::{AliasName, FunctionId, SecretName, Space};
use crate::jwt::JwtRequirement;
use crate::record::Record;

pub mod hosted;
mod name;
pub mod pattern;

pub use name::DomainName;

/// A domain of a function or alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Domain {
    /// The space of the function. All domains of a host belong to one space.
    #[schema(required = false)]
    pub space: Space,
    /// The host name, with a path prefix if it has one: `shop.example.com` or `shop.example.com/api`.
    pub name: DomainName,
    /// The function that receives the requests.
    pub function_id: FunctionId,
    /// The alias to call. Defaults to the function's current record (`$LATEST`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<AliasName>,
    /// The function of the same space that authorizes each request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorizer_id: Option<FunctionId>,
    /// The JWT that each request must carry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwt: Option<JwtRequirement>,
    /// Whether responses include headers with the node, route and timings. Defaults to `false` for a new domain, and to
    /// the stored value in an update. A stored domain without this field counts as `true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub debug_headers: Option<bool>,
}

/// The user and password of HTTP basic authentication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "an object with user and secret")]
pub struct BasicAuth {
    /// The user name.
    pub user: String,
    /// The secret of the domain's space that holds the password.
    pub secret: SecretName,
}

impl Record for Domain {
    const PREFIX: &'static str = "domains/";
    const NOUN: &'static str = "Domain";
    type Id = DomainName;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> DomainName {
        self.name.clone()
    }

    fn features(&self) -> Vec<Feature> {
        let jwt = self.jwt.as_ref().map(|_| Feature::Oidc);
        [Feature::Domains].into_iter().chain(jwt).collect()
    }
}

/// A domain in responses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DomainView {
    /// The record.
    #[serde(flatten)]
    pub domain: Domain,
    /// The domain's URLs, with the ports of the responding node.
    pub urls: Vec<String>,
}

/// The domains of a space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Domains {
    /// The domains, sorted by name.
    pub domains: Vec<DomainView>,
}

impl From<Vec<DomainView>> for Domains {
    fn from(domains: Vec<DomainView>) -> Self {
        Self { domains }
    }
}

impl Domain {
    /// Parses and validates a domain. `name` comes from the URL of an update, and overrides the name in the body.
    ///
    /// # Errors
    /// Names the invalid field. Unknown fields are rejected, because a misspelled `authorizerId` would leave the domain
    /// unprotected.
    pub fn parse(space: &str, name: Option<&str>, body: &[u8]) -> Result<Self, String> {
        let mut sent: Map<String, Value> =
            serde_json::from_slice(body).map_err(|error| error.to_string())?;
        sent.remove("urls");
        sent.insert("space".to_owned(), space.into());
        sent.extend(name.map(|name| ("name".to_owned(), Value::from(name))));
        let known = crate::json::fields::<Self>();
        if let Some(field) = sent.keys().find(|field| !known.contains(&field.as_str())) {
            return Err(format!(
                "unknown field {field:?}, expected only {}",
                known.join(", ")
            ));
        }
        let domain: Self = serde_path_to_error::deserialize(Value::Object(sent))
            .map_err(|error| error.to_string())?;
        if let Some(jwt) = &domain.jwt {
            jwt.check().map_err(|why| format!("jwt.{why}"))?;
        }
        Ok(domain)
    }

    /// Whether a request must pass an authorizer or have a token.
    pub fn is_guarded(&self) -> bool {
        self.authorizer_id.is_some() || self.jwt.is_some()
    }

    /// Whether both domains admit the same requests.
    pub fn has_guards_of(&self, other: &Self) -> bool {
        self.authorizer_id == other.authorizer_id && self.jwt == other.jwt
    }

    /// Sets an absent `debugHeaders`, given the record that this one replaces.
    pub fn fill_debug_headers(&mut self, previous: Option<&Self>) {
        let default = previous.map_or(Some(false), |previous| previous.debug_headers);
        self.debug_headers = self.debug_headers.or(default);
    }

    /// Whether responses name the node, the route and the timings.
    pub fn has_debug_headers(&self) -> bool {
        self.debug_headers.unwrap_or(true)
    }

    /// Whether a path equals the domain's prefix or lies below it.
    pub fn covers(&self, path: &str) -> bool {
        let prefix = self.name.prefix();
        let rest = path.strip_prefix(prefix);
        prefix.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(body: &str) -> Result<Domain, String> {
        Domain::parse("default", None, body.as_bytes())
    }

    #[test]
    fn response_is_accepted_as_an_update() {
        let body = br#"{"space":"other","name":"a.example","functionId":"f","urls":[]}"#;
        let domain = Domain::parse("default", Some("b.example/api"), body).unwrap();
        assert_eq!(domain.key(), "domains/default/b.example/api");
    }

    #[test]
    fn invalid_domain_names_the_field() {
        for (body, expected) in [
            (r#"{"name":"a.example"}"#, "missing field `functionId`"),
            (r#"{"name":"a","functionId":"f"}"#, "name: a domain is"),
            (r#"{"authorizer":"f"}"#, "unknown field \"authorizer\""),
        ] {
            let error = parse(body).unwrap_err();
            assert!(error.contains(expected), "{body}: {error}");
        }
    }

    #[test]
    fn prefix_covers_whole_segments() {
        let api = parse(r#"{"name":"a.example/api","functionId":"f"}"#).unwrap();
        let covered =
            ["/api", "/api/", "/api/x", "/apis", "/API", "/"].map(|path| api.covers(path));
        assert_eq!(covered, [true, true, true, false, false, false]);
    }
}
