//! Builds requests: an [`ApiPath`] and a method make a [`Call`], which [`Api`](super::Api) sends.

use std::fmt::Display;
use std::marker::PhantomData;
use std::time::Duration;

use reqwest::Method;
use reqwest::header::HeaderValue;
use serde::Serialize;
use serde_json::Value;
use url::Url;

/// An API path whose successful responses parse as `T`. Commands get one from [`paths`](super::paths).
pub(crate) struct ApiPath<T = Value> {
    segments: Vec<String>,
    /// A final segment that is already percent-encoded.
    escaped: Option<String>,
    response: PhantomData<fn() -> T>,
}

/// A request whose successful response parses as `T`.
pub(crate) struct Call<T = Value>(pub(super) Box<Request>, PhantomData<fn() -> T>);

/// A [`Call`] without its response type, so that the transport code is compiled only once.
pub(super) struct Request {
    pub(super) method: Method,
    /// Whether another node may receive the request after one that may have carried it out.
    pub(super) is_repeatable: bool,
    path: ApiPath,
    query: String,
    pub(super) headers: Vec<(&'static str, HeaderValue)>,
    /// The content type and the content.
    pub(super) body: Option<(&'static str, reqwest::Body)>,
    pub(super) timeout: Duration,
}

impl<T> ApiPath<T> {
    pub(super) fn new(segments: Vec<String>) -> Self {
        Self {
            segments,
            escaped: None,
            response: PhantomData,
        }
    }

    pub(super) fn join<U>(mut self, segments: &[&dyn Display]) -> ApiPath<U> {
        self.segments
            .extend(segments.iter().map(ToString::to_string));
        ApiPath::new(self.segments)
    }

    pub(super) fn ending_with_escaped(mut self, segment: &str) -> Self {
        self.escaped = Some(segment.to_owned());
        self
    }

    pub(crate) fn get(&self) -> Call<T> {
        self.method(Method::GET)
    }

    pub(crate) fn post(&self) -> Call<T> {
        self.method(Method::POST)
    }

    pub(crate) fn put(&self) -> Call<T> {
        self.method(Method::PUT)
    }

    pub(crate) fn patch(&self) -> Call<T> {
        self.method(Method::PATCH)
    }

    pub(crate) fn delete(&self) -> Call<T> {
        self.method(Method::DELETE)
    }

    pub(crate) fn method(&self, method: Method) -> Call<T> {
        let request = Request {
            is_repeatable: method == Method::GET,
            method,
            path: ApiPath {
                escaped: self.escaped.clone(),
                ..ApiPath::new(self.segments.clone())
            },
            query: String::new(),
            headers: Vec::new(),
            body: None,
            timeout: super::RESPONSE_TIMEOUT,
        };
        Call(Box::new(request), PhantomData)
    }
}

impl<T> Call<T> {
    pub(crate) fn json(self, body: &impl Serialize) -> Self {
        self.raw_json(serde_json::to_vec(body).expect("request bodies have only string keys"))
    }

    /// Sets a JSON body that is already serialized.
    pub(crate) fn raw_json(self, body: Vec<u8>) -> Self {
        self.body("application/json", body.into())
    }

    pub(crate) fn body(mut self, content_type: &'static str, body: reqwest::Body) -> Self {
        self.0.body = Some((content_type, body));
        self
    }

    /// Sets the query string, which must already be encoded. An empty string sends no query.
    pub(crate) fn query(mut self, query: &str) -> Self {
        query.clone_into(&mut self.0.query);
        self
    }

    /// Adds the parameter that says whether new instances start before a change takes effect.
    pub(crate) fn graceful(self, is_graceful: bool) -> Self {
        self.with_parameter(&format!("graceful={is_graceful}"))
    }

    /// Sets the query string for a command's `--force` flag.
    pub(crate) fn force(self, force: bool) -> Self {
        self.query(if force { "force=true" } else { "" })
    }

    /// Adds the parameter that allows a change that destroys or exposes something.
    pub(crate) fn confirmed(self) -> Self {
        self.with_parameter("confirm=true")
    }

    fn with_parameter(mut self, parameter: &str) -> Self {
        if !self.0.query.is_empty() {
            self.0.query.push('&');
        }
        self.0.query.push_str(parameter);
        self
    }

    pub(crate) fn header(mut self, name: &'static str, value: &HeaderValue) -> Self {
        self.0.headers.push((name, value.clone()));
        self
    }

    /// Marks a request that has no second effect, so that it fails over like a `GET`.
    pub(crate) fn repeatable(mut self) -> Self {
        self.0.is_repeatable = true;
        self
    }

    /// Sets the default timeout, which `--timeout` overrides.
    pub(crate) fn timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = timeout;
        self
    }
}

impl Request {
    /// Whether the body or the response may hold a password or a token. All such requests that need no token themselves,
    /// such as a login, belong to the users API.
    pub(super) fn exchanges_credentials(&self) -> bool {
        self.method != Method::GET && self.path.segments.first().is_some_and(|root| root == "api")
    }

    pub(super) fn url(&self, base: &Url) -> Url {
        let mut url = base.clone();
        url.path_segments_mut()
            .expect("Options accepts only http and https URLs, which have a path")
            .pop_if_empty()
            .extend(&self.path.segments);
        if let Some(segment) = &self.path.escaped {
            let path = format!("{}/{segment}", url.path());
            url.set_path(&path);
        }
        url.set_query(Some(self.query.as_str()).filter(|query| !query.is_empty()));
        url
    }
}
