//! Sends one HTTP request to a target.

use std::fmt::Debug;
use std::time::Duration;

use boxed_async::boxed_async;
use http_client::UrlSource;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Response, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use url::Url;

mod reason;

/// The statuses with which services reject the size or the content of a body.
const REJECTIONS: [StatusCode; 3] = [
    StatusCode::BAD_REQUEST,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNPROCESSABLE_ENTITY,
];
const RESPONSE_BYTES_MAX: usize = 8 * 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The time limit of a whole request.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const _: () = assert!(SEND_TIMEOUT.as_secs() < peer_requests::Kind::RelayAlert.timeout().as_secs());

/// The body of a `POST` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    Json(String),
    Text(String),
}

/// Sends requests to targets.
#[boxed_async]
pub trait Transport: Debug + Send + Sync {
    /// Posts a body, or sends a `GET` request if there is none.
    ///
    /// # Errors
    /// Fails unless the target responds with 2xx in time.
    async fn send(&self, url: Url, body: Option<Body>) -> Result<(), SendError>;
}

/// Why a request failed. The text contains no part of the URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum SendError {
    /// Nothing was sent, so another node can try without causing a duplicate.
    #[error("{0}")]
    NotSent(String),
    /// The target rejected the body, so a smaller or different one may succeed.
    #[error("{0}")]
    Rejected(String),
    /// The target responded with another error, or did not respond.
    #[error("{0}")]
    Failed(String),
}

/// A transport that uses the outgoing proxy and follows no redirects.
#[derive(Debug, Default)]
pub struct HttpTransport(OnceCell<Client>);

#[boxed_async]
impl Transport for HttpTransport {
    async fn send(&self, url: Url, body: Option<Body>) -> Result<(), SendError> {
        let host = url.host_str().unwrap_or_default().to_owned();
        let client = self.0.get_or_try_init(|| async { build_client() }).await;
        let client = client.map_err(|error| SendError::NotSent(support::root_cause(&error)))?;
        let post = |content_type: &str| client.post(url.clone()).header(CONTENT_TYPE, content_type);
        let request = match body {
            Some(Body::Json(json)) => post("application/json").body(json),
            Some(Body::Text(text)) => post("text/plain; charset=utf-8").body(text),
            None => client.get(url.clone()),
        };
        let response = request.send().await;
        let response = response.map_err(|error| classify_failure(error, &host))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let mut why = format!("the server responded with {status}");
        if status.is_redirection() {
            why.push_str(", and redirects are not followed");
        } else if let Some(reason) = reason::extract(&read_start(response).await, &url) {
            why = format!("{why}: {reason}");
        }
        Err(if REJECTIONS.contains(&status) {
            SendError::Rejected(why)
        } else {
            SendError::Failed(why)
        })
    }
}

/// Reads the start of a response's body, or as much of it as arrives in time.
async fn read_start(mut response: Response) -> String {
    let mut bytes = Vec::new();
    while bytes.len() < RESPONSE_BYTES_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        bytes.extend(chunk.iter().take(RESPONSE_BYTES_MAX - bytes.len()));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn build_client() -> reqwest::Result<Client> {
    http_client::build(&UrlSource::Operator, |builder| {
        builder
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(SEND_TIMEOUT)
            // Requests are rare, and a firewall may have dropped an idle connection in the meantime.
            .pool_max_idle_per_host(0)
            .build()
    })
}

fn classify_failure(error: reqwest::Error, host: &str) -> SendError {
    let error = error.without_url();
    // TLS errors name the host.
    let cause = support::root_cause(&error).replace(host, "HOST");
    if error.is_connect() {
        SendError::NotSent(format!("cannot connect: {cause}"))
    } else if error.is_timeout() {
        let seconds = SEND_TIMEOUT.as_secs();
        SendError::Failed(format!("the server did not respond within {seconds} s"))
    } else {
        SendError::Failed(cause)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    async fn send(address: std::net::SocketAddr, body: Option<&str>) -> Result<(), SendError> {
        support::tls::install_provider();
        let url = format!("http://user:pass@{address}/s3cret");
        let transport = HttpTransport::default();
        let body = body.map(|body| Body::Json(body.to_owned()));
        transport.send(url.parse().unwrap(), body).await
    }

    /// Returns the head of the request, and the result of sending it to a server that responds with `status`.
    async fn exchange(body: Option<&str>, status: &str) -> (String, Result<(), SendError>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(body.unwrap_or("\r\n\r\n").as_bytes()) {
                request.push(stream.read_u8().await.unwrap());
            }
            let response = format!(
                "HTTP/1.1 {status}\r\nlocation: /s3cret\r\ncontent-length: 16\r\n\r\ntoo long /s3cret"
            );
            stream.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        };
        tokio::join!(serve, send(listener.local_addr().unwrap(), body))
    }

    #[tokio::test]
    async fn alerts_use_post_and_heartbeats_use_get() {
        for (body, start) in [(Some("{}"), "POST /s3cret "), (None, "GET /s3cret ")] {
            let (request, result) = exchange(body, "202 Accepted").await;
            assert_eq!(result, Ok(()));
            assert!(request.starts_with(start), "{request}");
            assert!(request.contains("Basic dXNlcjpwYXNz"), "{request}");
        }
    }

    #[tokio::test]
    async fn rejection_has_the_reason_of_the_service() {
        let (_, result) = exchange(Some("{}"), "400 Bad Request").await;
        let why = "the server responded with 400 Bad Request: too long /…";
        assert_eq!(result, Err(SendError::Rejected(why.to_owned())));
    }

    #[tokio::test]
    async fn failures_do_not_reveal_the_url() {
        for status in ["302 Found", "404 Not Found", "429 Too Many Requests"] {
            let (_, result) = exchange(Some("{}"), status).await;
            let Err(SendError::Failed(why)) = result else {
                panic!("{result:?}");
            };
            assert!(why.contains(status) && !why.contains("s3cret"), "{why}");
        }
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let result = send(closed.local_addr().unwrap(), None).await;
        let Err(SendError::NotSent(why)) = result else {
            panic!("{result:?}");
        };
        assert!(!why.contains("s3cret") && !why.contains("127.0"), "{why}");
    }
}
