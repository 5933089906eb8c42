//! Parses a request to subscribe to telemetry, with AWS's defaults and limits.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use url::{Position, Url};

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(super) types: Vec<Source>,
    pub(super) items_max: usize,
    pub(super) bytes_max: usize,
    pub(super) delay_max: Duration,
    /// A port of the instance. Events go to no other host.
    pub(super) port: u16,
    /// The method and the path; none for lines over TCP.
    pub(super) request: Option<String>,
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
    match (min..=max).contains(&value) {
        true => Ok(value),
        false => Err(format!(
            "buffering.{field} is {value}, expected {min} to {max}"
        )),
    }
}
