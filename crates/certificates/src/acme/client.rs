//! The HTTP client for a CA. Honors `Retry-After` (RFC 8555, section 6.6).

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use http_client::{UrlSource, proxy_for};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use protocol::certificate::AcmeSettings;

use super::other;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The retry budget per client. The total delay must fit within the order timeout.
const REPEATS_MAX: u32 = 5;
const REPEAT_PAUSE_MIN: Duration = Duration::from_secs(1);
const REPEAT_PAUSE_MAX: Duration = Duration::from_secs(20);

/// The client of one order or one lookup.
#[derive(Clone)]
pub(super) struct Client {
    http: reqwest::Client,
    throttling: Arc<Mutex<Throttling>>,
}

impl Client {
    pub(super) fn new(settings: &AcmeSettings) -> Result<Self, Error> {
        let built = http_client::build(&UrlSource::Operator, |mut builder| {
            if let Some(pem) = &settings.directory_ca {
                let roots = reqwest::Certificate::from_pem_bundle(pem.as_bytes())?;
                builder = builder.tls_certs_only(roots);
            }
            builder.https_only(true).timeout(REQUEST_TIMEOUT).build()
        });
        Ok(Self {
            http: built.map_err(failed_request)?,
            throttling: Arc::default(),
        })
    }

    /// The pause that the last response asked for, if that was a 429 or 503.
    pub(super) fn requested_pause(&self) -> Option<Duration> {
        self.throttling.lock().requested_pause
    }

    /// Sends a request without a signature.
    pub(super) async fn get(&self, url: &str) -> Result<BytesResponse, Error> {
        let (parts, ()) = http::Request::get(url).body(())?.into_parts();
        Box::pin(self.send(parts, None)).await
    }

    /// Sends a request, retrying if throttled. If the nonce was already consumed, the CA responds with `badNonce` and
    /// `instant_acme` signs again.
    async fn send(
        &self,
        parts: http::request::Parts,
        body: Option<Bytes>,
    ) -> Result<BytesResponse, Error> {
        loop {
            let builder = self
                .http
                .request(parts.method.clone(), parts.uri.to_string());
            let mut builder = builder.headers(parts.headers.clone());
            if let Some(bytes) = &body {
                builder = builder.body(bytes.clone());
            }
            let response = builder.send().await.map_err(failed_request)?;
            let requested = retry_after(response.headers(), support::clock::now());
            let pause = self.throttling.lock().observe(response.status(), requested);
            let Some(pause) = pause else {
                let response = http::Response::<reqwest::Body>::from(response);
                let response = response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX));
                return Ok(BytesResponse::from(response));
            };
            drop(response);
            tokio::time::sleep(pause).await;
        }
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.clone();
        let (parts, mut body) = request.into_parts();
        Box::pin(async move {
            // The body has at most one frame.
            let frame = body.frame().await.and_then(Result::ok);
            let bytes = frame.and_then(|frame| frame.into_data().ok());
            client.send(parts, bytes).await
        })
    }
}

#[derive(Debug, Default)]
struct Throttling {
    repeats: u32,
    requested_pause: Option<Duration>,
}

impl Throttling {
    /// Records a response, and returns the delay if the request should be retried.
    fn observe(&mut self, status: StatusCode, retry_after: Option<Duration>) -> Option<Duration> {
        let is_busy = matches!(
            status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        );
        self.requested_pause = retry_after.filter(|_| is_busy);
        let pause = self.requested_pause?;
        if pause > REPEAT_PAUSE_MAX || self.repeats >= REPEATS_MAX {
            return None;
        }
        self.repeats += 1;
        Some(pause.max(REPEAT_PAUSE_MIN))
    }
}

/// Parses `Retry-After` as seconds or a date.
pub(super) fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until = httpdate::parse_http_date(value).ok()?;
    Some(until.duration_since(now).unwrap_or_default())
}

/// Includes the whole error chain, because only the root cause says what to fix.
fn failed_request(error: reqwest::Error) -> Error {
    let causes = support::error_chain(&error);
    let text = match error.url().and_then(proxy_for) {
        Some(proxy) => {
            format!("the authority cannot be reached through the proxy {proxy}: {causes}")
        }
        None => format!("the authority cannot be reached: {causes}"),
    };
    other(text)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        for (value, expected) in [
            ("120", Some(120)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(50)),
            ("Thu, 01 Jan 1970 00:00:01 GMT", Some(0)),
            ("-1", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, http::HeaderValue::from_static(value));
            let pause = retry_after(&headers, UNIX_EPOCH + Duration::from_secs(10));
            assert_eq!(pause, expected.map(Duration::from_secs), "{value}");
        }
    }

    #[test]
    fn only_short_pauses_repeat_a_request_and_not_for_ever() {
        let mut state = Throttling::default();
        let busy = StatusCode::SERVICE_UNAVAILABLE;
        let short = Some(REPEAT_PAUSE_MAX);
        let long = Some(REPEAT_PAUSE_MAX * 2);
        assert_eq!(state.observe(StatusCode::TOO_MANY_REQUESTS, long), None);
        assert_eq!(state.requested_pause, long);
        assert_eq!(state.observe(StatusCode::OK, short), None);
        assert_eq!(state.requested_pause, None);
        assert_eq!(state.observe(busy, None), None);
        for _ in 0..REPEATS_MAX {
            assert_eq!(state.observe(busy, short), short);
        }
        assert_eq!(state.observe(busy, short), None);
        assert_eq!(state.requested_pause, short);
    }
}
