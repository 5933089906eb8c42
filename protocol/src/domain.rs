//! The record of a domain: a host name, or a path below one, whose requests go to a function as the client sent them.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::id::{AliasName, FunctionId, SecretName, Space};
use crate::jwt::JwtRequirement;
use crate::record::Record;

pub mod hosted;
mod name;
pub mod pattern;
mod public;
pub mod restriction;
mod spec;
pub(crate) mod stored;

pub use name::DomainName;
pub use public::{PublicPath, may_ascend};
use restriction::Restricted;

const PUBLIC_PATHS_MAX: usize = 32;
const USER_LEN_MAX: usize = 64;

/// A domain of a function or alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", from = "stored::RawDomain")]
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
    /// The user and password that each request must carry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basic_auth: Option<BasicAuth>,
    /// Path prefixes that skip `jwt`, `basicAuth` and the authorizer. They include the domain's own prefix.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public: Vec<PublicPath>,
    /// Whether text responses are compressed with gzip or zstd.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    /// Whether nodes collect a request's body before they call the function, and read its response ahead of a slow client.
    /// Defaults to `true`. An update without the field keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buffer: Option<bool>,
    /// What the function's `limits.timeoutMs` covers. Defaults to `headers`. An update without the field keeps the
    /// stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_scope: Option<TimeoutScope>,
    /// A domain of the same space to which all requests are redirected. The function is then never called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect_to: Option<DomainName>,
    /// Whether responses include headers with the node, route and timings. Defaults to `false`. An update without the
    /// field keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub debug_headers: Option<bool>,
    /// Restrictions that the stored record requires, but that the responding node cannot enforce. The node responds to the
    /// domain's requests with 503.
    #[serde(rename = "requires", default, skip_serializing_if = "Vec::is_empty")]
    pub unmet: Vec<String>,
}

/// The part of a response to a domain's request that must arrive within the function's `limits.timeoutMs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum TimeoutScope {
    /// The status and headers. The body can take as long as it keeps arriving.
    Headers,
    /// The whole response, if the function sets `limits.timeoutMs`. Otherwise, the status and headers.
    Response,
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
}

impl Restricted for Domain {
    /// A redirect counts as a restriction, because a node that ignored it would serve the function without the target's
    /// protection.
    fn restrictions(&self) -> Vec<&'static str> {
        let mut names = Vec::from_iter(self.jwt.iter().flat_map(JwtRequirement::restrictions));
        names.extend(self.basic_auth.as_ref().map(|_| "basicAuth"));
        names.extend(self.redirect_to.as_ref().map(|_| "redirectTo"));
        names
    }

    fn unmet(&self) -> &[String] {
        &self.unmet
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
    /// Creates a domain that passes every request to the function's current record.
    pub fn new(space: Space, name: DomainName, function_id: FunctionId) -> Self {
        Self {
            space,
            name,
            function_id,
            alias: None,
            authorizer_id: None,
            jwt: None,
            basic_auth: None,
            public: Vec::new(),
            compress: false,
            buffer: None,
            timeout_scope: None,
            redirect_to: None,
            debug_headers: None,
            unmet: Vec::new(),
        }
    }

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
        let mut known = crate::json::fields::<Self>().to_vec();
        known.retain(|field| *field != stored::HIDDEN_FIELD);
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
        let checks = [
            ("redirectTo", domain.check_redirect()),
            ("basicAuth", domain.check_password()),
            ("public", domain.check_public()),
        ];
        for (field, checked) in checks {
            checked.map_err(|why| format!("{field}: {why}"))?;
        }
        restriction::check_met(&domain)?;
        Ok(domain)
    }

    fn check_redirect(&self) -> Result<(), String> {
        let Some(target) = &self.redirect_to else {
            return Ok(());
        };
        let name = &self.name;
        if !name.prefix().is_empty() {
            return Err(format!(
                "{name} has a path, expected a host name: only whole hosts redirect"
            ));
        }
        if name.host() == target.host() {
            return Err(format!(
                "{name} would redirect to itself, expected another host than {target}"
            ));
        }
        if self.is_guarded() || self.compress || !self.public.is_empty() {
            return Err(format!(
                "a redirect has no authorizerId, jwt, basicAuth, public or compress: set them on {target}"
            ));
        }
        Ok(())
    }

    fn check_password(&self) -> Result<(), String> {
        let Some(BasicAuth { user, .. }) = &self.basic_auth else {
            return Ok(());
        };
        // RFC 7617, section 2.
        if !(1..=USER_LEN_MAX).contains(&user.len())
            || user.contains(|c: char| c == ':' || c.is_control())
        {
            return Err(format!(
                "user is {user:?}, expected 1 to {USER_LEN_MAX} bytes without colons or control characters"
            ));
        }
        if self.jwt.as_ref().is_some_and(|jwt| jwt.from.is_none()) {
            let why = "the password and the token of jwt would both use the Authorization header: remove one of them, or \
                       set jwt.from to a cookie or another header";
            return Err(why.to_owned());
        }
        Ok(())
    }

    fn check_public(&self) -> Result<(), String> {
        let count = self.public.len();
        if count > PUBLIC_PATHS_MAX {
            return Err(format!(
                "the list has {count} paths, expected at most {PUBLIC_PATHS_MAX}"
            ));
        }
        match self.public.iter().find(|path| !self.covers(path.as_str())) {
            None => Ok(()),
            Some(path) => Err(format!(
                "{path} is outside {}, expected a full path such as {}{path}",
                self.name,
                self.name.prefix()
            )),
        }
    }

    /// Whether the domain rejects some requests, for example those without a token.
    pub fn is_guarded(&self) -> bool {
        self.authorizer_id.is_some()
            || self.jwt.is_some()
            || self.basic_auth.is_some()
            || !self.unmet.is_empty()
    }

    /// Whether a request's path needs no credentials.
    pub fn is_public(&self, path: &str) -> bool {
        self.public.iter().any(|prefix| prefix.covers(path))
    }

    /// Whether both domains admit the same requests.
    pub fn has_guards_of(&self, other: &Self) -> bool {
        self.authorizer_id == other.authorizer_id
            && self.jwt == other.jwt
            && self.basic_auth == other.basic_auth
            && self.public == other.public
            && self.unmet == other.unmet
    }

    /// Fills in an absent `buffer`, `timeoutScope` and `debugHeaders` from the record that this one replaces, or else
    /// with their defaults.
    pub fn apply_defaults(&mut self, previous: Option<&Self>) {
        if let Some(previous) = previous {
            self.buffer = self.buffer.or(previous.buffer);
            self.timeout_scope = self.timeout_scope.or(previous.timeout_scope);
            self.debug_headers = self.debug_headers.or(previous.debug_headers);
        }
        self.buffer.get_or_insert(true);
        self.timeout_scope.get_or_insert(TimeoutScope::Headers);
        self.debug_headers.get_or_insert(false);
    }

    /// Whether nodes shield the function from slow clients.
    pub fn is_buffered(&self) -> bool {
        self.buffer != Some(false)
    }

    /// Whether the function's timeout never applies to the body of a response.
    pub fn is_body_untimed(&self) -> bool {
        self.timeout_scope != Some(TimeoutScope::Response)
    }

    /// Whether responses name the node, the route and the timings.
    pub fn has_debug_headers(&self) -> bool {
        self.debug_headers == Some(true)
    }

    /// Whether a path equals the domain's prefix or lies below it.
    pub fn covers(&self, path: &str) -> bool {
        self.name.covers(path)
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
    fn invalid_option_names_the_field() {
        let password = r#""basicAuth":{"user":"team","secret":"s"}"#;
        let jwt = r#""jwt":{"issuer":"https://id.example","audience":"a"}"#;
        let placeholder = r#""jwt":{"issuer":"urn:hearth:upgrade-required","audience":"a"}"#;
        #[rustfmt::skip]
        let cases = [
            ("a.example", r#""public":["hooks"]"#, "public[0]: the path is \"hooks\""),
            ("a.example/api", r#""public":["/hooks"]"#, "such as /api/hooks"),
            ("a.example", r#""redirectTo":"a.example/api""#, "redirectTo: a.example would redirect to itself"),
            ("a.example", r#""redirectTo":"https://b.example""#, "neither a scheme nor a port"),
            ("a.example", &format!(r#""redirectTo":"b.example",{password}"#), "set them on b.example"),
            ("a.example", &format!("{password},{jwt}"), "set jwt.from"),
            ("a.example", r#""requires":["later"]"#, "requires has \"later\""),
            ("a.example", r#""effectiveJwt":{}"#, "unknown field"),
            ("a.example", placeholder, "requires has \"a\""),
        ];
        for (name, fields, expected) in cases {
            let body = format!(r#"{{"name":"{name}","functionId":"f",{fields}}}"#);
            let error = parse(&body).unwrap_err();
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
