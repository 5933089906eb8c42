//! Parses a request to subscribe to telemetry, with AWS's defaults and limits.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use url::{Position, Url};

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(super) schema: Schema,
    pub(super) types: Vec<Source>,
    pub(super) items_max: usize,
    pub(super) bytes_max: usize,
    pub(super) delay_max: Duration,
    /// A port of the instance. Events go to no other host.
    pub(super) port: u16,
    /// The method and the path; none for lines over TCP.
    pub(super) request: Option<String>,
}

/// The set of events that a subscriber knows. Some extensions abort at others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Schema {
    Telemetry,
    /// The Logs API in its first version, 2020-08-15.
    Logs,
    /// The Logs API from 2021-03-18 on.
    LogsWithRuntimeDone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Source {
    Platform,
    Function,
    Extension,
}

#[derive(Deserialize)]
struct Body {
    types: Vec<Source>,
    buffering: Option<Buffering>,
    destination: Destination,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Buffering {
    max_items: Option<usize>,
    max_bytes: Option<usize>,
    timeout_ms: Option<usize>,
}

#[derive(Deserialize)]
#[serde(tag = "protocol", rename_all = "UPPERCASE")]
enum Destination {
    Http {
        #[serde(rename = "URI")]
        uri: String,
        method: Option<String>,
    },
    Tcp {
        port: u16,
    },
}

impl Subscription {
    /// Parses a request to the Logs API, which has the same members.
    pub(crate) fn parse_logs(body: &[u8]) -> Result<Self, String> {
        let members: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let schema = match members["schemaVersion"].as_str() {
            None | Some("" | "2020-08-15") => Schema::Logs,
            Some(_) => Schema::LogsWithRuntimeDone,
        };
        Self::parse(body).map(|parsed| Self { schema, ..parsed })
    }

    pub(crate) fn parse(body: &[u8]) -> Result<Self, String> {
        let body: Body = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        if !(1..=3).contains(&body.types.len()) {
            return Err(format!(
                "types has {} entries, expected 1 to 3 of platform, function and extension",
                body.types.len()
            ));
        }
        let (port, request) = body.destination.parse()?;
        let buffering = body.buffering.unwrap_or_default();
        let delay_ms = in_range(
            "timeoutMs",
            buffering.timeout_ms.unwrap_or(1_000),
            25,
            30_000,
        )?;
        Ok(Self {
            schema: Schema::Telemetry,
            types: body.types,
            items_max: in_range(
                "maxItems",
                buffering.max_items.unwrap_or(10_000),
                1_000,
                10_000,
            )?,
            bytes_max: in_range(
                "maxBytes",
                buffering.max_bytes.unwrap_or(262_144),
                262_144,
                1_048_576,
            )?,
            delay_max: Duration::from_millis(delay_ms as u64),
            port,
            request,
        })
    }
}

impl Schema {
    pub(super) fn has(self, event_type: &str) -> bool {
        match event_type {
            "platform.initStart"
            | "platform.initRuntimeDone"
            | "platform.initReport"
            | "platform.telemetrySubscription" => self == Self::Telemetry,
            "platform.end" | "platform.logsSubscription" => self != Self::Telemetry,
            "platform.runtimeDone" => self != Self::Logs,
            _ => true,
        }
    }

    /// The type of the event that announces a subscription.
    pub(super) fn subscription_event(self) -> &'static str {
        match self {
            Self::Telemetry => "platform.telemetrySubscription",
            Self::Logs | Self::LogsWithRuntimeDone => "platform.logsSubscription",
        }
    }
}

impl Destination {
    fn parse(self) -> Result<(u16, Option<String>), String> {
        let (uri, method) = match self {
            Self::Tcp { port } => return Ok((port, None)),
            Self::Http { uri, method } => (uri, method),
        };
        let method = method.as_deref().unwrap_or("POST");
        if !matches!(method, "POST" | "PUT") {
            return Err(format!(
                "destination.method is {method:?}, expected POST or PUT"
            ));
        }
        let is_instance = |url: &Url| {
            url.scheme() == "http"
                && matches!(url.host_str(), Some("sandbox" | "sandbox.localdomain"))
        };
        let url = Url::parse(&uri).ok().filter(is_instance);
        let url = url.ok_or_else(|| {
            format!("destination.URI is {uri:?}, expected http://sandbox.localdomain:PORT")
        })?;
        let path = &url[Position::BeforePath..Position::AfterQuery];
        Ok((url.port().unwrap_or(80), Some(format!("{method} {path}"))))
    }
}

fn in_range(field: &str, value: usize, min: usize, max: usize) -> Result<usize, String> {
    if (min..=max).contains(&value) {
        Ok(value)
    } else {
        Err(format!(
            "buffering.{field} is {value}, expected {min} to {max}"
        ))
    }
}
