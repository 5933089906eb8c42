//! Sends a request to the first node of a context that accepts the connection.

use std::sync::Arc;

use parking_lot::Mutex;
use reqwest::Response;
use reqwest::header::CONTENT_TYPE;
use url::Url;

use super::{Api, Endpoint, Request, WARNING, is_loopback, paths, token};
use crate::context::Node;
use crate::failure::Failure;

/// The failover order for one command. If it is empty, the command uses the addresses in its options.
#[derive(Debug, Clone, Default)]
pub(crate) struct Nodes(Arc<Mutex<Vec<Node>>>);

impl Nodes {
    pub(crate) fn new(nodes: Vec<Node>) -> Self {
        Self(Arc::new(Mutex::new(nodes)))
    }

    /// The node that is tried first.
    pub(crate) fn first(&self) -> Option<Node> {
        self.0.lock().first().cloned()
    }

    /// Returns the addresses to try for the API at `configured`. Never empty.
    pub(super) fn bases(&self, endpoint: Endpoint, configured: &Url) -> Vec<Url> {
        let nodes = self.0.lock();
        let urls = nodes.iter().map(|node| node.url(endpoint));
        let mut urls: Vec<_> = urls
            .filter(|url| may_replace(configured, url))
            .cloned()
            .collect();
        if urls.is_empty() {
            urls.push(configured.clone());
        }
        urls
    }

    /// Moves the node with this address to the end.
    pub(super) fn demote(&self, endpoint: Endpoint, base: &Url) {
        self.0.lock().sort_by_key(|node| node.url(endpoint) == base);
    }
}

/// Whether a request for `configured` may fail over to `other`. Failover must not downgrade TLS, or follow a remote node's
/// loopback address.
pub(crate) fn may_replace(configured: &Url, other: &Url) -> bool {
    (configured.scheme() == "http" || other.scheme() == "https")
        && (is_loopback(configured) || !is_loopback(other))
}

impl Api {
    /// The address that the next request tries first.
    pub(crate) fn base(&self) -> Url {
        self.bases().swap_remove(0)
    }

    fn bases(&self) -> Vec<Url> {
        self.nodes.bases(self.endpoint, &self.configured)
    }

    pub(super) async fn send(&self, mut call: Box<Request>) -> Result<Response, Failure> {
        let is_stream = matches!(&call.body, Some((_, body)) if body.as_bytes().is_none());
        if is_stream && self.bases().len() > 1 {
            // A streamed body cannot be replayed, so find a reachable node with a `GET` first.
            Box::pin(self.send_in_turn(paths::status().get().0)).await?;
        }
        if let Some(session) = &self.session {
            let value = token::of_login(&session.token().await?)?;
            call.headers.push(("authorization", value));
            return Box::pin(self.send_in_turn(call)).await;
        }
        let Some((job, options)) = &self.ci_job else {
            return Box::pin(self.send_in_turn(call)).await;
        };
        match job.authorization(options).await {
            Ok(value) => {
                call.headers.push(("authorization", value));
                Box::pin(self.send_in_turn(call)).await
            }
            // The node, or this request, may need no credential.
            Err(failure) => match Box::pin(self.send_in_turn(call)).await? {
                response if response.status() == reqwest::StatusCode::UNAUTHORIZED => Err(failure),
                response => Ok(response),
            },
        }
    }

    async fn send_in_turn(&self, mut call: Box<Request>) -> Result<Response, Failure> {
        let mut bases = self.bases();
        if self.has_token || call.exchanges_credentials() {
            self.plain_http.check(&bases[0])?;
            bases.retain(|base| self.plain_http.check(base).is_ok());
        }
        let mut request = self.http.request(call.method.clone(), call.url(&bases[0]));
        if let Some((content_type, body)) = call.body.take() {
            request = request.header(CONTENT_TYPE, content_type).body(body);
        }
        for (name, value) in &call.headers {
            request = request.header(*name, value);
        }
        let request = request.build();
        let mut next = Some(request.map_err(|error| self.unreachable(&bases[0], &error))?);
        let mut failures = Vec::new();
        for base in &bases {
            let Some(mut request) = next.take() else {
                break;
            };
            next = request.try_clone();
            *request.url_mut() = call.url(base);
            match self.http.execute(request).await {
                Ok(response) => {
                    self.collect_warnings(&response, base, &failures);
                    return Ok(response);
                }
                // Only these are safe to retry: the node may already have executed any other request.
                Err(error) if error.is_connect() || call.is_repeatable => {
                    self.nodes.demote(self.endpoint, base);
                    failures.push(self.unreachable(base, &error));
                }
                Err(error) => return Err(self.unreachable(base, &error)),
            }
        }
        let mut first = failures.remove(0);
        let others = failures.into_iter().map(|other| other.message);
        first.hints = others.chain(std::mem::take(&mut first.hints)).collect();
        Err(first)
    }

    fn collect_warnings(&self, response: &Response, base: &Url, failures: &[Failure]) {
        for Failure { message, .. } in failures {
            self.warnings.add(&format!("{message}; using {base}"));
        }
        for warning in response.headers().get_all(WARNING) {
            self.warnings
                .add(&String::from_utf8_lossy(warning.as_bytes()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_address_neither_drops_tls_nor_leads_to_loopback() {
        for (configured, other, expected) in [
            ("https://a", "https://b", true),
            ("https://a", "http://b", false),
            ("http://a", "http://b", true),
            ("http://a", "https://b", true),
            ("http://a", "http://127.0.0.1", false),
            ("https://a", "https://localhost", false),
            ("http://localhost", "http://127.0.0.2", true),
        ] {
            let found = may_replace(&configured.parse().unwrap(), &other.parse().unwrap());
            assert_eq!(found, expected, "{configured} {other}");
        }
    }
}
