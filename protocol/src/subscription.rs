//! The record of a subscription: the rule that binds an event to a function.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::event::{SYSTEM_PREFIX, TYPED_SYSTEM_PREFIX};
use crate::feature::Feature;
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

/// A registered subscription. It is written in the dialect that it was created in: a *typed* one, which has a mode, in that of
/// Event Gateway's last versions, with `type` and `eventType`; any other with `event`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// The space of the subscription and of its function.
    pub space: Space,
    /// Its id within the space, derived from its other fields.
    pub subscription_id: SubscriptionId,
    /// Whether the client waits for the function; only for a typed subscription.
    pub mode: Option<Mode>,
    /// The name of the event, or a pattern that ends with `*`; for a typed subscription, the name of a registered event type.
    pub event: EventType,
    /// The function that gets the event.
    pub function_id: FunctionId,
    /// The alias that selects the version to call; without one, the function's current record is called. It is no part of the id.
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
    /// The token that each request needs, where [`Subscription::is_http`].
    pub jwt: Option<Box<JwtRequirement>>,
    /// Names and values that the owner attaches.
    pub metadata: Option<BTreeMap<String, String>>,
    /// The attributes that an event must have, by name, with their allowed values.
    pub filter: Option<BTreeMap<String, OneOrMany>>,
    /// How its queued events are delivered, where that differs from the function's `delivery`.
    pub delivery: Option<DeliverySpec>,
}

/// How a typed subscription gets its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The client waits for the function's answer; one subscription for each method, path and event type.
    Sync,
    /// The event is queued, for any number of functions.
    Async,
}

/// A value of a filter: a text, or several of which one must match.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum OneOrMany {
    /// The one value.
    One(String),
    /// The values; at least one.
    Many(Vec<String>),
}

/// `delivery` as it was set; the function's own applies where a field is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = SubscriptionDelivery)]
pub struct DeliverySpec {
    /// How often an event is tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Seconds after which the function is no longer called for an event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// Statuses of the function's answer that are retried, besides those that always are: at most 32, each from 300 to 599.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_on: Option<Vec<u16>>,
    /// What happens to an event while the function fails and its share of the queue is full; `refuse` when absent. A new subscription
    /// gets `deadLetter`. An update without the field keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when_full: Option<WhenFull>,
}

/// What happens to an event for a subscriber that fails and whose share of the queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum WhenFull {
    /// The event is refused, for all its subscribers.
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

    /// `delivery.whenFull` is none: subscriptions get it without asking for it, and earlier nodes refuse events as they did.
    fn features(&self) -> Vec<Feature> {
        let delivery = self.delivery.as_ref();
        let retry_on = delivery.and_then(|delivery| delivery.retry_on.as_ref());
        let retry_on = retry_on.map(|_| Feature::RetryOn);
        let alias = self.alias.as_ref().map(|_| Feature::AliasTargets);
        let jwt = self.jwt.as_ref().map(|_| Feature::Oidc);
        let features = [retry_on, self.event.feature(), alias, jwt];
        features.into_iter().flatten().collect()
    }

    fn key_of(space: &str, id: &str) -> String {
        let id = SubscriptionId::from_url(id);
        format!("{}{space}/{}", Self::PREFIX, id.key())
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

    /// Sets an absent `delivery.whenFull` to that of the record that this one replaces, or to the default of new records.
    pub fn fill_when_full(&mut self, previous: Option<&Self>) {
        if self.answers() || self.event.is_invoke() || self.is_system() {
            return;
        }
        let of = |subscription: &Self| subscription.delivery.as_ref()?.when_full;
        let default = previous.map_or(Some(WhenFull::DeadLetter), of);
        if let Some(when_full) = of(self).or(default) {
            self.delivery.get_or_insert_default().when_full = Some(when_full);
        }
    }

    /// The functions that it needs, each once.
    pub fn functions(&self) -> impl Iterator<Item = &FunctionId> {
        let authorizer = self.authorizer_id.as_ref();
        let authorizer = authorizer.filter(|authorizer| **authorizer != self.function_id);
        std::iter::once(&self.function_id).chain(authorizer)
    }

    /// Whether it is of the dialect of Event Gateway's last versions.
    pub fn is_typed(&self) -> bool {
        self.mode.is_some()
    }

    /// Whether the client gets the function's answer, so that only one subscription can have the path.
    pub fn answers(&self) -> bool {
        self.is_http() || self.mode == Some(Mode::Sync)
    }

    /// Whether it is for system events of the gateway, which are queued separately from the events of clients.
    pub fn is_system(&self) -> bool {
        let name = self.event.as_str();
        name.starts_with(SYSTEM_PREFIX) || name.starts_with(TYPED_SYSTEM_PREFIX)
    }

    /// The method of the requests that it is for, where [`Subscription::is_http`].
    pub fn http_method(&self) -> Option<Method> {
        self.method.filter(|_| self.is_http())
    }

    /// Whether it is for plain HTTP requests, by method and path.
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

    /// The method as HTTP writes it.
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

    /// The method of that name, as HTTP writes it.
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

    /// The name as ids of subscriptions have it, which are one segment of a URL.
    pub fn escaped(&self) -> String {
        self.0.replace('/', ESCAPED_SLASH)
    }

    /// The name that [`EventType::escaped`] was made of. No name has a `%`.
    pub fn unescape(escaped: &str) -> String {
        escaped.replace(ESCAPED_SLASH, "/")
    }

    /// The feature that a record with this name uses: earlier nodes cannot read one with `:` or `/`.
    pub(crate) fn feature(&self) -> Option<Feature> {
        let has_separator = self.0.contains([':', '/']);
        has_separator.then_some(Feature::EventTypeSeparators)
    }

    /// Whether it is the event of plain requests.
    pub fn is_http(&self) -> bool {
        self.as_str() == "http"
    }

    /// Whether it is the event of direct calls.
    pub fn is_invoke(&self) -> bool {
        self.as_str() == "invoke"
    }

    /// Checks whether a record may emit such an event.
    ///
    /// # Errors
    /// What is expected instead.
    pub fn check_emitted(&self) -> Result<(), &'static str> {
        let is_reserved = |prefix: &&str| self.as_str().starts_with(prefix);
        if self.pattern_prefix().is_some() {
            return Err("a name, not a pattern");
        }
        if self.is_http() || self.is_invoke() {
            return Err(
                "another: events of http and invoke need a caller that waits for the answer, and there is none",
            );
        }
        if [SYSTEM_PREFIX, TYPED_SYSTEM_PREFIX].iter().any(is_reserved) {
            return Err("another: events of that name belong to the gateway itself");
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
                "an event has only letters, digits, '.', '-', '_', ':' and '/', and may end with '.*'",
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
