//! One caller of a load, which has one request in flight at most.

use std::collections::VecDeque;
use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::header::HOST;
use http::{Response, StatusCode, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::rt::Executor;
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::http::{Client, discard_body, read_body};
use super::load::Subject;
use super::stream::Stream;

/// The callers that share an HTTP/2 connection, as the requests for a page do.
const STREAMS: usize = 8;

/// How callers use connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    /// A persistent HTTP/1.1 connection for each caller.
    Http1,
    /// A persistent HTTP/2 connection for several callers.
    Http2,
    /// A new HTTP/1.1 connection for each request.
    Reconnect,
}

/// What each response must be.
#[derive(Debug, Clone)]
pub(super) enum Expected {
    /// Any response with a status of 2xx.
    Success,
    /// A success whose body has this length.
    Len(usize),
    /// A success with exactly this body, and these values of headers.
    Exact {
        body: Bytes,
        headers: &'static [(&'static str, &'static str)],
    },
}

pub(super) enum Caller {
    /// The servers in the order of their turns. A connection is opened for its first request, since servers close unused ones.
    Http1(VecDeque<(SocketAddr, Option<Box<Client<Stream>>>)>),
    Http2(http2::SendRequest<Full<Bytes>>, Uri),
    Reconnect,
}

impl Caller {
    /// Creates `count` callers, and opens the connections that they share.
    pub(super) async fn connect(subject: &Subject, count: usize) -> anyhow::Result<Vec<Self>> {
        match subject.transport {
            Transport::Http1 => Ok((0..count)
                .map(|index| Self::http1(subject, index))
                .collect()),
            Transport::Http2 => {
                let uri: Uri = format!("https://{}{}", subject.host, subject.path).parse()?;
                let senders =
                    try_join_all((0..count.div_ceil(STREAMS)).map(|_| connect_http2(subject)))
                        .await?;
                Ok((0..count)
                    .map(|at| Self::Http2(senders[at / STREAMS].clone(), uri.clone()))
                    .collect())
            }
            Transport::Reconnect => Ok((0..count).map(|_| Self::Reconnect).collect()),
        }
    }

    /// Makes one call; returns whether it succeeded. Only a full queue of events is no error.
    pub(super) async fn call(&mut self, subject: &Subject) -> anyhow::Result<bool> {
        let called = self.exchange(subject).await;
        called.with_context(|| match self {
            Self::Http1(servers) => format!("call {}", servers[0].0),
            Self::Http2(..) | Self::Reconnect => format!("call {}", subject.address),
        })
    }

    /// Callers start at different servers, by their index.
    fn http1(subject: &Subject, index: usize) -> Self {
        let addresses = std::iter::once(&subject.address).chain(&subject.other_addresses);
        let mut servers: VecDeque<_> = addresses.map(|&address| (address, None)).collect();
        servers.rotate_left(index % servers.len());
        Self::Http1(servers)
    }

    async fn exchange(&mut self, subject: &Subject) -> anyhow::Result<bool> {
        let mut request = subject.request();
        let read = |response| check(response, subject);
        match self {
            Self::Http1(servers) => {
                servers.rotate_left(1);
                let (address, slot) = &mut servers[0];
                let client = match slot {
                    Some(client) => client,
                    None => slot.insert(connect_http1(*address, subject).await?),
                };
                client.exchange(request, read).await
            }
            Self::Http2(sender, uri) => {
                request.headers_mut().remove(HOST);
                request.uri_mut().clone_from(uri);
                read(sender.send_request(request).await?).await
            }
            Self::Reconnect => {
                request
                    .headers_mut()
                    .insert("connection", "close".try_into()?);
                let mut client = connect_http1(subject.address, subject).await?;
                client.exchange(request, read).await
            }
        }
    }
}

/// Reads a response and checks it. Returns false for an event that a full queue rejected.
async fn check(response: Response<Incoming>, subject: &Subject) -> anyhow::Result<bool> {
    let status = response.status();
    if !status.is_success() {
        let (_, body) = read_body(response).await?;
        if subject.event.is_some() && status == StatusCode::SERVICE_UNAVAILABLE {
            return Ok(false);
        }
        bail!(
            "the response is {status}: {}",
            String::from_utf8_lossy(&body)
        );
    }
    match &subject.expected {
        Expected::Success => {
            discard_body(response).await?;
        }
        Expected::Len(expected) => {
            let len = discard_body(response).await?;
            ensure!(
                len == *expected,
                "the response has {len} bytes, expected {expected}"
            );
        }
        Expected::Exact {
            body: expected,
            headers,
        } => {
            let (head, body) = read_body(response).await?;
            ensure!(
                body == expected,
                "the response is {body:?}, expected {expected:?}"
            );
            for &(name, expected) in *headers {
                let value = head.headers.get(name);
                ensure!(
                    value.is_some_and(|value| value == expected),
                    "the header {name} is {value:?}, expected {expected}"
                );
            }
        }
    }
    Ok(true)
}

async fn connect_http1(
    address: SocketAddr,
    subject: &Subject,
) -> anyhow::Result<Box<Client<Stream>>> {
    let client = Box::pin(Client::connect(address, subject.tls.as_ref())).await?;
    Ok(Box::new(client))
}

async fn connect_http2(subject: &Subject) -> anyhow::Result<http2::SendRequest<Full<Bytes>>> {
    let stream = Stream::connect(subject.address, subject.tls.as_ref()).await?;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    // It ends with its last sender, and the senders get its errors.
    TokioExecutor::new().execute(connection);
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::webhook::Webhook;

    /// A server with empty responses, a request to it, and the number of its calls.
    async fn server() -> (Webhook, Subject, Arc<AtomicU32>) {
        let count = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&count);
        let webhook = Webhook::start(move || {
            counted.fetch_add(1, Ordering::Relaxed);
            std::future::ready(())
        });
        let webhook = webhook.await.unwrap();
        let uri: Uri = webhook.url.parse().unwrap();
        let address = uri.authority().unwrap().as_str().parse().unwrap();
        (webhook, Subject::new(address, "/", Bytes::new()), count)
    }

    #[tokio::test]
    async fn caller_uses_all_servers_in_turn() {
        let (_first, mut subject, first_count) = server().await;
        let (_second, other, second_count) = server().await;
        subject.other_addresses.push(other.address);
        let mut callers = Caller::connect(&subject, 1).await.unwrap();
        for _ in 0..4 {
            assert!(callers[0].call(&subject).await.unwrap());
        }
        let counts = [first_count, second_count].map(|count| count.load(Ordering::Relaxed));
        assert_eq!(counts, [2, 2]);
    }

    #[tokio::test]
    async fn wrong_response_fails_the_call() {
        let (_server, mut subject, _) = server().await;
        let exact = |body: &'static str, headers: &'static [(&str, &str)]| Expected::Exact {
            body: body.into(),
            headers,
        };
        for (expected, message) in [
            (Expected::Len(3), "has 0 bytes, expected 3"),
            (exact("ok", &[]), r#"expected b"ok""#),
            (
                exact("", &[("x-hearth-node", "n1")]),
                "x-hearth-node is None, expected n1",
            ),
        ] {
            subject.expected = expected;
            let mut callers = Caller::connect(&subject, 1).await.unwrap();
            let error = format!("{:#}", callers[0].call(&subject).await.unwrap_err());
            assert!(error.contains(message), "{error}");
        }
    }
}
