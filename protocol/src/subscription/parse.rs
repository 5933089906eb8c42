//! Reads a subscription from a client's JSON, with the steps, checks and messages that Event Gateway's clients know.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::{
    Cors, DeliverySpec, EventType, HTTP_REQUEST, Method, OneOrMany, Subscription, SubscriptionId,
    WhenFull,
};
use crate::domain::restriction;
use crate::function::{check_delivery, check_retry_on};
use crate::id::{AliasName, FunctionId, InvalidId, Space};
use crate::json::{self, UnknownField};
use crate::jwt::JwtRequirement;

mod typed;

/// Maximum length of a path. A request with a longer one would be rejected anyway.
pub const PATH_BYTES_MAX: usize = 8192;

/// Why a subscription is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// Validation failed. Holds the text after `Validation error: `.
    #[error("{0}")]
    Validation(String),
    /// The function's id is not valid, so no function has it.
    #[error("Function \"{0}\" not found.")]
    UnknownFunction(String),
    /// The authorizer's id is not valid, so no function has it.
    #[error("authorizerId is \"{0}\", expected a function that is registered in the space")]
    UnknownAuthorizer(String),
}

/// A record as a client sends it; its space and its id are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawSubscription {
    event: Option<String>,
    #[serde(rename = "type")]
    mode: Option<Value>,
    event_type: Option<String>,
    function_id: Option<String>,
    alias: Option<String>,
    method: Option<String>,
    path: Option<String>,
    cors: Option<RawCors>,
    authorizer_id: Option<String>,
    jwt: Option<Box<JwtRequirement>>,
    metadata: Option<BTreeMap<String, String>>,
    filter: Option<BTreeMap<String, OneOrMany>>,
    delivery: Option<RawDelivery>,
    requires: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawCors {
    origins: Option<Vec<String>>,
    methods: Option<Vec<String>>,
    headers: Option<Vec<String>>,
    allow_credentials: Option<bool>,
}

/// Event Gateway's clients never send `delivery`, so its unknown fields can be rejected as mistakes.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawDelivery {
    attempts: Option<u32>,
    max_age_seconds: Option<u32>,
    retry_on: Option<Vec<u16>>,
    when_full: Option<WhenFull>,
}

impl Subscription {
    /// Reads, normalises and checks a record. One with an `eventType`, or with a `type` and no `event`, is typed.
    ///
    /// # Errors
    /// [`Invalid`], with one line for each invalid field.
    pub fn parse(space: &str, body: &[u8]) -> Result<Self, Invalid> {
        let sections = ["cors", "metadata", "filter", "delivery", "jwt"];
        let record = json::read_object(body, &sections).map_err(Invalid::Validation)?;
        json::reject_mistakes(&Self::unknown_fields(&record)).map_err(Invalid::Validation)?;
        let mut sent: RawSubscription =
            json::read_fields(json::LenientJson(&record)).map_err(Invalid::Validation)?;
        let requires = sent.requires.take().unwrap_or_default();
        let mut subscription = match (&sent.event_type, &sent.mode, &sent.event) {
            (Some(_), ..) | (None, Some(_), None) => Self::parse_typed(space, sent),
            _ => Self::parse_untyped(space, sent),
        }?;
        subscription.unmet = restriction::find_unmet(&subscription, requires);
        restriction::check_met(&subscription).map_err(Invalid::Validation)?;
        subscription.check_authorizer()?;
        subscription.check_jwt()?;
        subscription.check_delivery()?;
        Ok(subscription)
    }

    /// Lists the fields of a request that a subscription does not have. [`Subscription::parse`] tolerates some of them.
    pub fn unknown_fields(sent: &Value) -> Vec<UnknownField> {
        let mut unknown = UnknownField::all::<Self>(sent, "");
        unknown.extend(UnknownField::all::<Cors>(&sent["cors"], "cors."));
        unknown
    }

    fn check_authorizer(&self) -> Result<(), Invalid> {
        if self.authorizer_id.is_none() || self.is_http() {
            return Ok(());
        }
        let event = &self.event;
        let why = match self.mode {
            None => format!(
                "authorizerId is set, but authorizers apply only to the event http, not to {event}"
            ),
            Some(_) => format!(
                "authorizerId is set, but is supported only for sync subscriptions to {HTTP_REQUEST}; set it \
                 on the event type {event} to cover all its subscriptions"
            ),
        };
        Err(Invalid::Validation(why))
    }

    fn check_jwt(&self) -> Result<(), Invalid> {
        let checked = match &self.jwt {
            None => Ok(()),
            Some(jwt) if self.is_http() => jwt.check().map_err(|why| format!("jwt.{why}")),
            Some(_) => Err(format!(
                "jwt is set, but is supported only for subscriptions to http and sync subscriptions to {HTTP_REQUEST}"
            )),
        };
        checked.map_err(Invalid::Validation)
    }

    fn check_delivery(&self) -> Result<(), Invalid> {
        let Some(delivery) = &self.delivery else {
            return Ok(());
        };
        let event = &self.event;
        if self.answers() || event.is_invoke() {
            let why = "delivery is set, but this subscription is synchronous, so nothing is queued";
            return Err(Invalid::Validation(why.to_owned()));
        }
        if self.is_system() {
            let why = format!(
                "delivery is set, but {event} refers to system events, which are not retried"
            );
            return Err(Invalid::Validation(why));
        }
        check_delivery(delivery.attempts, delivery.max_age_seconds)
            .and_then(|()| check_retry_on(delivery.retry_on.as_deref()))
            .map_err(|error| Invalid::Validation(error.to_string()))
    }

    fn parse_untyped(space: &str, sent: RawSubscription) -> Result<Self, Invalid> {
        let mut lines = ValidationErrors::default();
        let name = sent.event.unwrap_or_default();
        let is_http = name == "http";
        let path = lines.path(sent.path);
        let mut method = sent.method.unwrap_or_default();
        if is_http {
            method = method.to_uppercase();
        }
        let cors = sent.cors.map(|cors| cors.filled(is_http));

        let space: Option<Space> = lines.parsed("Space", space.parse());
        let event: Option<EventType> = lines.parsed("Event", name.parse());
        let function_id = sent.function_id.unwrap_or_default();
        if function_id.is_empty() {
            lines.add("FunctionID", "required");
        }
        let method = match method.as_str() {
            "" => None,
            method => lines.method(method),
        };
        if let Some(cors) = &cors {
            for (field, list) in [
                ("Origins", &cors.origins),
                ("Methods", &cors.methods),
                ("Headers", &cors.headers),
            ] {
                if list.is_empty() {
                    lines.add_nested("CORS", field, "min");
                }
            }
        }
        if let Some(filter) = &sent.filter {
            lines.filter(filter);
        }
        let (Some(space), Some(event), true) = (space, event, lines.0.is_empty()) else {
            return Err(Invalid::Validation(lines.0.join("\n")));
        };
        if is_http && method.is_none() {
            let why = "Missing required fields (method, path) for HTTP event.";
            return Err(Invalid::Validation(why.to_owned()));
        }
        let function_id: FunctionId = function_id
            .parse()
            .map_err(|_| Invalid::UnknownFunction(function_id))?;
        let authorizer_id = authorizer(sent.authorizer_id)?;
        Ok(Self {
            subscription_id: SubscriptionId::of(&event, method, &function_id, &path),
            space,
            mode: None,
            event,
            function_id,
            alias: sent.alias.as_deref().map(alias).transpose()?,
            method,
            path,
            cors,
            authorizer_id,
            jwt: sent.jwt,
            metadata: sent.metadata.filter(|metadata| !metadata.is_empty()),
            filter: sent.filter.filter(|filter| !filter.is_empty()),
            delivery: sent.delivery.and_then(RawDelivery::spec),
            unmet: Vec::new(),
        })
    }
}

/// The tag of Event Gateway's validator for an unknown method.
pub(crate) const METHOD_TAG: &str = "eq=GET|eq=POST|eq=DELETE|eq=PUT|eq=PATCH|eq=HEAD|eq=OPTIONS";

/// One line for each invalid field, with the messages of Event Gateway's validator.
#[derive(Default)]
struct ValidationErrors(Vec<String>);

impl ValidationErrors {
    fn add(&mut self, field: &str, tag: &str) {
        self.0.push(format!(
            "Key: 'Subscription.{field}' Error:Field validation for '{field}' failed on the '{tag}' tag"
        ));
    }

    fn add_nested(&mut self, parent: &str, field: &str, tag: &str) {
        self.0.push(format!(
            "Key: 'Subscription.{parent}.{field}' Error:Field validation for '{field}' failed on the '{tag}' tag"
        ));
    }

    fn parsed<T>(&mut self, field: &str, parsed: Result<T, InvalidId>) -> Option<T> {
        parsed.map_err(|error| self.add(field, error.tag)).ok()
    }

    /// Adds a missing leading slash, and checks the path's length.
    fn path(&mut self, path: Option<String>) -> String {
        let mut path = path.unwrap_or_default();
        if !path.starts_with('/') {
            path.insert(0, '/');
        }
        if path.len() > PATH_BYTES_MAX {
            self.add("Path", "max");
        }
        path
    }

    fn method(&mut self, name: &str) -> Option<Method> {
        let method = Method::from_name(name);
        if method.is_none() {
            self.add("Method", METHOD_TAG);
        }
        method
    }

    /// Rejects filters that no event can match.
    fn filter(&mut self, filter: &BTreeMap<String, OneOrMany>) {
        let is_attribute =
            |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
        for (name, wanted) in filter {
            if !is_attribute(name) {
                self.add("Filter", "attribute");
            }
            if matches!(wanted, OneOrMany::Many(values) if values.is_empty()) {
                self.add("Filter", "min");
            }
        }
    }
}

impl RawCors {
    /// The settings, with the defaults where they apply.
    fn filled(self, has_defaults: bool) -> Cors {
        let list_or = |list: Option<Vec<String>>, default: &[&str]| {
            list.unwrap_or_else(|| {
                let default = default.iter().filter(|_| has_defaults);
                default.map(|&text| text.to_owned()).collect()
            })
        };
        Cors {
            origins: list_or(self.origins, &["*"]),
            methods: list_or(self.methods, &["HEAD", "GET", "POST"]),
            headers: list_or(self.headers, &["Origin", "Accept", "Content-Type"]),
            allow_credentials: self.allow_credentials.unwrap_or_default(),
        }
    }
}

impl RawDelivery {
    /// The settings; `None` when all are absent.
    fn spec(self) -> Option<DeliverySpec> {
        let spec = DeliverySpec {
            attempts: self.attempts,
            max_age_seconds: self.max_age_seconds,
            retry_on: self.retry_on,
            when_full: self.when_full,
        };
        (spec != DeliverySpec::default()).then_some(spec)
    }
}

fn alias(name: &str) -> Result<AliasName, Invalid> {
    name.parse().map_err(|error: InvalidId| {
        let why = error.expected;
        Invalid::Validation(format!("alias is {name:?}, expected an alias: {why}"))
    })
}

/// Parses the id of an authorizer.
fn authorizer(sent: Option<String>) -> Result<Option<FunctionId>, Invalid> {
    let parsed = sent.map(|id| id.parse().map_err(|_| Invalid::UnknownAuthorizer(id)));
    parsed.transpose()
}
