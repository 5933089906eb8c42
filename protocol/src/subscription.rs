//! The record of a subscription: the rule that binds an event to a function.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::domain::restriction::Restricted;
use crate::event::{SYSTEM_PREFIX, TYPED_SYSTEM_PREFIX};
use crate::id::{AliasName, FunctionId, InvalidId, Space};
use crate::jwt::JwtRequirement;
use crate::record::Record;

mod id;
mod parse;
mod record;
#[cfg(test)]
mod tests;

pub use id::{SubscriptionId, escape_segment};
pub(crate) use parse::METHOD_TAG;
pub use parse::{Invalid, PATH_BYTES_MAX};

/// A registered subscription, serialized in the dialect that it was created in. A *typed* subscription has a mode, and
/// uses `type` and `eventType` like Event Gateway's last versions. Others use `event`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// The space of the subscription and of its function.
    pub space: Space,
    /// The ID within the space, derived from the other fields.
    pub subscription_id: SubscriptionId,
    /// Whether the client waits for the function; only for a typed subscription.
    pub mode: Option<Mode>,
    /// The name of the event, or a pattern that ends with `*`; for a typed subscription, the name of a registered event type.
    pub event: EventType,
    /// The function that receives the event.
    pub function_id: FunctionId,
    /// The alias to call; defaults to the function's current record. The alias is not part of the ID.
    pub alias: Option<AliasName>,
    /// The method of an `http` or a typed subscription; others ignore it.
    pub method: Option<Method>,
    /// The path that the event must be sent to; a pattern for `http`, and for typed ones that are sync.
    pub path: String,
    /// The CORS settings, for `http`.
    pub cors: Option<Cors>,
    /// The function of the same space that authorizes each request before `function_id` is called, where
    /// [`Subscription::is_http`].
    pub authorizer_id: Option<FunctionId>,
    /// The JWT that each request must carry. Only if [`Subscription::is_http`].
    pub jwt: Option<Box<JwtRequirement>>,
    /// User-defined key-value pairs.
    pub metadata: Option<BTreeMap<String, String>>,
    /// The attributes that an event must have, by name, with their allowed values.
    pub filter: Option<BTreeMap<String, OneOrMany>>,
    /// Overrides the function's `delivery` for this subscription's events.
    pub delivery: Option<DeliverySpec>,
    /// Restrictions that the stored route requires, but that this version cannot enforce.
    pub unmet: Vec<String>,
}

/// Whether a typed subscription is synchronous or queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The client waits for the function's response. Only one subscription can exist per method, path and event type.
    Sync,
    /// The event is queued, for any number of functions.
    Async,
}

/// A filter value: a string, or a list of strings of which one must match.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum OneOrMany {
    /// A single value.
    One(String),
    /// A non-empty list of alternatives.
    Many(Vec<String>),
}

/// A subscription's retry settings. Absent fields default to the function's `delivery`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = SubscriptionDelivery)]
pub struct DeliverySpec {
    /// Maximum number of attempts per event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Seconds after which the function is no longer called for an event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// Additional response statuses to retry: at most 32, each from 300 to 599.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_on: Option<Vec<u16>>,
    /// What happens to an event while the function is failing and its share of the queue is full. Defaults to
    /// `deadLetter`. An update without the field keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when_full: Option<WhenFull>,
}

/// What happens to an event for a subscriber that fails and whose share of the queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum WhenFull {
    /// The event is rejected for all its subscribers.
    Refuse,
    /// The other subscribers get the event, and the delivery to this one becomes a dead letter.
    DeadLetter,
}

/// The CORS settings of an `http` subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = SubscriptionCors)]
pub struct Cors {
    /// The origins that may call; `*` allows any, and one `*` within an origin matches any characters.
    pub origins: Vec<String>,
    /// The methods that may be used.
    pub methods: Vec<String>,
    /// The headers that may be sent; `*` allows any.
    pub headers: Vec<String>,
    /// Whether credentials may be sent.
    pub allow_credentials: bool,
}

/// The event type of plain requests for typed subscriptions.
pub const HTTP_REQUEST: &str = "http.request";

const ESCAPED_SLASH: &str = "%2F";

/// A method that can be subscribed to.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "UPPERCASE")]
#[expect(missing_docs, reason = "the names explain themselves")]
pub enum Method {
    Get,
    Post,
    Delete,
    Put,
    Patch,
    Head,
    Options,
}

/// The name of an event, `^[a-zA-Z0-9.\-_:/]+$`, or a pattern: such a name whose last segment is `*`, or `*` alone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
pub struct EventType(Arc<str>);

impl Record for Subscription {
    const PREFIX: &'static str = "subscriptions/";
    const NOUN: &'static str = "Subscription";
    type Id = SubscriptionId;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> SubscriptionId {
        self.subscription_id.clone()
    }

    fn has_derived_id(&self) -> bool {
        let derived = match (self.mode, self.method) {
            (None, method) => {
                SubscriptionId::of(&self.event, method, &self.function_id, &self.path)
            }
            (Some(mode), Some(method)) => {
                let event = &self.event;
                let function = &self.function_id;
                SubscriptionId::of_typed(mode, event, function, &self.path, method)
            }
            (Some(_), None) => return false,
        };
        self.subscription_id == derived
    }

    fn key_of(space: &str, id: &str) -> String {
        let id = SubscriptionId::from_url(id);
        format!("{}{space}/{}", Self::PREFIX, id.key())
    }
}

impl Restricted for Subscription {
    fn restrictions(&self) -> Vec<&'static str> {
        self.jwt.iter().flat_map(|jwt| jwt.restrictions()).collect()
    }

    fn unmet(&self) -> &[String] {
        &self.unmet
    }
}

impl Subscription {
    /// Whether an event with these attributes passes the filter; `attribute` looks one up by name. Without a filter, all events
    /// pass.
    pub fn accepts<'a>(&self, attribute: impl Fn(&str) -> Option<&'a str>) -> bool {
        let filter = self.filter.iter().flatten();
        filter.into_iter().all(|(name, wanted)| {
            attribute(name).is_some_and(|value| match wanted {
                OneOrMany::One(wanted) => wanted == value,
                OneOrMany::Many(wanted) => wanted.iter().any(|wanted| wanted == value),
            })
        })
    }

    /// Whether `delivery.whenFull` applies, because the subscription's events wait in the queue.
    pub fn has_backlog(&self) -> bool {
        !(self.answers() || self.event.is_invoke() || self.is_system())
    }

    /// Fills in an absent `delivery.whenFull` from the previous record, or else with the default.
    pub fn fill_when_full(&mut self, previous: Option<&Self>) {
        if self.has_backlog() {
            let kept = previous.and_then(|previous| previous.delivery.as_ref()?.when_full);
            let when_full = &mut self.delivery.get_or_insert_default().when_full;
            when_full.get_or_insert(kept.unwrap_or(WhenFull::DeadLetter));
        }
    }

    /// The target function and the authorizer, without duplicates.
    pub fn functions(&self) -> impl Iterator<Item = &FunctionId> {
        let authorizer = self.authorizer_id.as_ref();
        let authorizer = authorizer.filter(|authorizer| **authorizer != self.function_id);
        std::iter::once(&self.function_id).chain(authorizer)
    }

    /// Whether the subscription uses the dialect of Event Gateway's last versions.
    pub fn is_typed(&self) -> bool {
        self.mode.is_some()
    }

    /// Whether the client receives the function's response, so that only one subscription can use the path.
    pub fn answers(&self) -> bool {
        self.is_http() || self.mode == Some(Mode::Sync)
    }

    /// Whether the subscription is for system events, which are queued separately from client events.
    pub fn is_system(&self) -> bool {
        let name = self.event.as_str();
        name.starts_with(SYSTEM_PREFIX) || name.starts_with(TYPED_SYSTEM_PREFIX)
    }

    /// The request method, if [`Subscription::is_http`].
    pub fn http_method(&self) -> Option<Method> {
        self.method.filter(|_| self.is_http())
    }

    /// Whether the subscription routes plain HTTP requests by method and path.
    pub fn is_http(&self) -> bool {
        match self.mode {
            None => self.event.is_http(),
            Some(mode) => mode == Mode::Sync && self.event.as_str() == HTTP_REQUEST,
        }
    }
}

impl DeliverySpec {
    /// The maximum age of an event, where one was set.
    pub fn age_max(&self) -> Option<Duration> {
        let seconds = self.max_age_seconds?;
        Some(Duration::from_secs(seconds.into()))
    }
}

impl Method {
    /// All methods.
    pub const ALL: [Self; 7] = [
        Self::Get,
        Self::Post,
        Self::Delete,
        Self::Put,
        Self::Patch,
        Self::Head,
        Self::Options,
    ];

    /// The upper-case method name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Delete => "DELETE",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Head => "HEAD",
            Self::Options => "OPTIONS",
        }
    }

    /// Parses an upper-case method name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|method| method.as_str() == name)
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

crate::schema::text_schema!(EventType);

impl EventType {
    /// The name or pattern.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Escapes the name for use in a subscription ID, which must be a single URL segment.
    pub fn escaped(&self) -> String {
        self.0.replace('/', ESCAPED_SLASH)
    }

    /// Reverses [`EventType::escaped`]. This is unambiguous, because names cannot contain `%`.
    pub fn unescape(escaped: &str) -> String {
        escaped.replace(ESCAPED_SLASH, "/")
    }

    /// Whether this is the event type of plain HTTP requests.
    pub fn is_http(&self) -> bool {
        self.as_str() == "http"
    }

    /// Whether this is the event type of direct calls.
    pub fn is_invoke(&self) -> bool {
        self.as_str() == "invoke"
    }

    /// Checks that a schedule or destination may emit this event type.
    ///
    /// # Errors
    /// Describes what was expected instead.
    pub fn check_emitted(&self) -> Result<(), &'static str> {
        let is_reserved = |prefix: &&str| self.as_str().starts_with(prefix);
        if self.pattern_prefix().is_some() {
            return Err("a name, not a pattern");
        }
        if self.is_http() || self.is_invoke() {
            return Err(
                "another event type: http and invoke events need a caller that waits for the response",
            );
        }
        if [SYSTEM_PREFIX, TYPED_SYSTEM_PREFIX].iter().any(is_reserved) {
            return Err("another event type: this name is reserved for system events");
        }
        Ok(())
    }

    /// The text before the `*` of a pattern: empty, or ending with a dot.
    pub fn pattern_prefix(&self) -> Option<&str> {
        self.as_str().strip_suffix('*')
    }

    /// Whether an event of that name matches. A pattern matches all longer names with its prefix, but never `http` and `invoke`,
    /// and the gateway's own events (`gateway.…`) only if the pattern begins with `gateway.`, too.
    pub fn matches(&self, name: &str) -> bool {
        match self.pattern_prefix() {
            None => self.as_str() == name,
            Some(prefix) => {
                let is_after = name.len() > prefix.len() && name.starts_with(prefix);
                let is_system = |text: &str| text.starts_with(SYSTEM_PREFIX);
                let is_hidden = is_system(name) && !is_system(prefix);
                is_after && !is_hidden && !matches!(name, "http" | "invoke")
            }
        }
    }
}

impl FromStr for EventType {
    type Err = InvalidId;

    fn from_str(value: &str) -> Result<Self, InvalidId> {
        let is_name = |name: &str| {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-_:/".contains(&byte))
        };
        let name = match value.strip_suffix('*') {
            Some(prefix) if prefix.is_empty() || prefix.ends_with('.') => prefix,
            _ => value,
        };
        let refused = |tag, expected| InvalidId {
            value: value.to_owned(),
            tag,
            expected,
        };
        match value {
            "" => Err(refused("required", "an event is required")),
            _ if !is_name(name) => Err(refused(
                "eventtype",
                "an event name may contain only letters, digits, '.', '-', '_', ':' and '/', and may end with '.*'",
            )),
            _ => Ok(Self(value.into())),
        }
    }
}

impl<'de> Deserialize<'de> for EventType {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl std::borrow::Borrow<str> for EventType {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for EventType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
