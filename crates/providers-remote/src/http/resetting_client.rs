//! Makes connection reuse in `reqwest` safe. The library closes a connection on which unexpected data has arrived. But
//! if a response must have no body and the server sends one late, it would be read as the response to the next call.

use std::collections::HashSet;

use config::settings::HttpSettings;
use http_client::UrlSource;
use http1::answer::has_no_body;
use parking_lot::Mutex;
use reqwest::header::{CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderValue, TRANSFER_ENCODING};
use reqwest::{Client, Response};
use url::{Origin, Url};

use super::client::BuildError;

/// A client that drops all its connections when it cannot trust one, as the library cannot close a single one.
#[derive(Debug)]
pub(super) struct ResettingClient {
    settings: HttpSettings,
    chosen_by: UrlSource,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// `None` from a reset until the next call.
    client: Option<Client>,
    /// Servers that announced a body where none is allowed; each of their connections takes one call.
    distrusted: HashSet<Origin>,
}

/// At this number of distrusted servers, all are forgotten.
const DISTRUSTED_MAX: usize = 4096;

impl ResettingClient {
    pub(super) fn new(settings: &HttpSettings, chosen_by: UrlSource) -> Result<Self, BuildError> {
        let state = State {
            client: Some(build(settings, &chosen_by)?),
            distrusted: HashSet::new(),
        };
        Ok(Self {
            settings: settings.clone(),
            chosen_by,
            state: Mutex::new(state),
        })
    }

    /// The client for a call of this URL. If the connection must not be reused, this sets `connection: close` in `headers`.
    ///
    /// # Errors
    /// When a new one is needed and cannot be made.
    pub(super) fn client(&self, url: &Url, headers: &mut HeaderMap) -> Result<Client, BuildError> {
        let mut state = self.state.lock();
        if !state.distrusted.is_empty() && state.distrusted.contains(&url.origin()) {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if let Some(client) = &state.client {
            return Ok(client.clone());
        }
        let client = build(&self.settings, &self.chosen_by)?;
        Ok(state.client.insert(client).clone())
    }

    /// Resets the client if the answer announces a body that it must not have. Call this for every answer, before anything else
    /// is done.
    pub(super) fn check_response(&self, url: &Url, response: &Response) {
        let fields = response.headers();
        let length = fields.get(CONTENT_LENGTH);
        let is_announced = length.is_some_and(|length| length.as_bytes() != b"0")
            || fields.contains_key(TRANSFER_ENCODING);
        if !has_no_body(response.status().as_u16()) || !is_announced {
            return;
        }
        let mut state = self.state.lock();
        if state.distrusted.len() >= DISTRUSTED_MAX {
            state.distrusted.clear();
        }
        if state.distrusted.insert(url.origin()) {
            state.client = None;
        }
    }
}

fn build(settings: &HttpSettings, chosen_by: &UrlSource) -> reqwest::Result<Client> {
    http_client::build(chosen_by, |builder| {
        builder
            .connect_timeout(settings.connect_timeout)
            .pool_max_idle_per_host(settings.idle_connections_max)
            .pool_idle_timeout(settings.idle_timeout)
            .tcp_nodelay(true)
            .build()
    })
}
