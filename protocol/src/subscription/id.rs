//! The ids of subscriptions, and the keys that are derived from them.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::{EventType, HTTP_REQUEST, Method, Mode};
use crate::id::{FunctionId, ScheduleId};

/// A subscription's id within its space, exactly as in URLs: never decoded, never escaped again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SubscriptionId(Arc<str>);

crate::schema::text_schema!(SubscriptionId);

impl SubscriptionId {
    /// Wraps an ID from a URL, without checking that the subscription exists.
    pub fn from_url(segment: &str) -> Self {
        Self(segment.into())
    }

    /// The id of a subscription that is not typed: `http,METHOD,path` for `http`, else `event,function,path`, with event and
    /// path escaped.
    pub fn of(
        event: &EventType,
        method: Option<Method>,
        function: &FunctionId,
        path: &str,
    ) -> Self {
        let path = escape_segment(path);
        match method {
            Some(method) if event.is_http() => Self(format!("{event},{method},{path}").into()),
            _ => Self(format!("{},{function},{path}", event.escaped()).into()),
        }
    }

    /// The id of a typed subscription: `sync,event,path,METHOD` or `async,event,function,path,METHOD`, with event and path
    /// escaped, in unpadded base64 for URLs.
    pub fn of_typed(
        mode: Mode,
        event: &EventType,
        function: &FunctionId,
        path: &str,
        method: Method,
    ) -> Self {
        let event = event.escaped();
        let path = escape_segment(path);
        let text = match mode {
            Mode::Sync => format!("sync,{event},{path},{method}"),
            Mode::Async => format!("async,{event},{function},{path},{method}"),
        };
        Self(URL_SAFE_NO_PAD.encode(text).into())
    }

    /// The pseudo-ID under which a schedule calls its function. Unlike any real subscription ID, it contains exactly
    /// one comma.
    pub fn of_schedule(schedule: &ScheduleId) -> Self {
        Self(format!("schedule,{schedule}").into())
    }

    /// The id of the schedule, if [`SubscriptionId::of_schedule`] made this one.
    pub fn schedule_id(&self) -> Option<&str> {
        let id = self.0.strip_prefix("schedule,")?;
        (!id.contains(',')).then_some(id)
    }

    /// The text of the id.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is a typed subscription's ID. Other IDs contain commas, which base64 never does.
    pub fn is_typed(&self) -> bool {
        !self.0.contains(',')
    }

    /// The subscription's store key within its space. Keys begin with the event, because lookups are by event.
    ///
    /// An untyped ID is its own key. A typed one maps to `event,function,path,METHOD`, or to `event,,METHOD,path` if it
    /// is sync, which cannot collide because function IDs are never empty. A sync subscription to plain HTTP requests
    /// shares the key of the equivalent `http` subscription, so that only one of the two can exist.
    pub fn key(&self) -> Cow<'_, str> {
        self.typed_key().map_or(Cow::Borrowed(&*self.0), Cow::Owned)
    }

    fn typed_key(&self) -> Option<String> {
        let text = if self.is_typed() {
            URL_SAFE_NO_PAD.decode(self.as_str()).ok()?
        } else {
            return None;
        };
        let text = String::from_utf8(text).ok()?;
        let parts: Vec<&str> = text.split(',').collect();
        match parts[..] {
            ["sync", HTTP_REQUEST, path, method] => Some(format!("http,{method},{path}")),
            ["sync", event, path, method] => Some(format!("{event},,{method},{path}")),
            ["async", event, function, path, method] => {
                Some(format!("{event},{function},{path},{method}"))
            }
            _ => None,
        }
    }
}

impl std::borrow::Borrow<str> for SubscriptionId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SubscriptionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Escapes a text as Go does for one segment of a path: upper-case `%XX` for all but letters, digits and `-_.~$&+:=@`.
pub fn escape_segment(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~')
        .remove(b'$')
        .remove(b'&')
        .remove(b'+')
        .remove(b':')
        .remove(b'=')
        .remove(b'@');
    utf8_percent_encode(text, ESCAPED).to_string()
}
