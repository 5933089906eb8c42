//! Functions of type `http`: webhooks that invocations are posted to. Functions of other clouds that have a URL are called the
//! same way, with a header that identifies the caller.

pub(crate) mod client;
pub(crate) mod endpoints;
mod outlier;
mod plain;
mod post;
mod record_headers;
mod resetting_client;
mod stream;
mod target;

use std::fmt;
use std::sync::Arc;

use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::CloudSettings;
use config::settings::HttpSettings;
use futures_util::FutureExt;
use http_client::{ForbiddenAddress, USER_AGENT};
use http1::{AnswerOptions, RequestTimeouts, RetryHints};
use protocol::function::Provider;
use protocol::invocation::{AnswerRule, Body, Call, Headers, RedirectRule};
use protocol::{Function, FunctionId, Invocation, Reply, Space, shown_origin};
use providers::headers::{EventHeaders, call_failure, timeout_error};
use providers::{HeaderSecrets, RemoteStartGate};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use url::Url;

use self::client::{Client, Credential};
use self::endpoints::{Attempt, Endpoint, Endpoints};
use self::plain::{Hosts, PlainRoute};
use self::record_headers::record_headers;
use self::stream::{Rest, Streaming};
use self::target::Target;
use crate::cloud::RetryPolicy;
use crate::{AnswerLimits, Error, Remote};

pub use self::client::BuildError;
pub use self::post::{Notification, NotificationClient};
pub use http_client::OutboundPolicy;

/// Authenticates calls of a platform's webhooks, and recognizes the platform's refusals.
#[boxed_async]
pub(crate) trait Authorize: Send + Sync + fmt::Debug + 'static {
    /// Validates a payload.
    ///
    /// # Errors
    /// Fails if the platform would reject it.
    fn check(&self, payload: &Bytes) -> Result<(), Error>;

    /// The header that authenticates a call of the function; `None` if it needs none. This runs within the call's time limit.
    ///
    /// # Errors
    /// When there is no credential; the function is not called then.
    async fn credential(&self, function: &Function) -> Result<Option<Credential>, Error>;

    /// Returns an error if the platform rejected the call, or `None` if the response came from the function.
    fn refusal(&self, function: &Function, answer: &Answer) -> Option<Error>;

    /// Drops the state of a function.
    fn forget(&self, space: &Space, function_id: &FunctionId);
}

/// Calls webhooks.
#[derive(Debug)]
pub struct Webhook {
    hosts: Arc<Hosts>,
    client: Client,
    settings: HttpSettings,
    limits: AnswerLimits,
    authorize: Option<CloudAccess>,
    endpoints: Endpoints<WebhookRoute>,
}

/// How calls to another cloud are authorized and retried.
#[derive(Debug, Clone)]
struct CloudAccess {
    authorize: Arc<dyn Authorize>,
    retry_policy: RetryPolicy,
}

/// How to call one function's endpoint.
#[derive(Debug)]
pub(crate) struct WebhookRoute {
    url: Url,
    /// Set where the URL needs neither TLS nor a credential.
    plain: Option<PlainRoute>,
    events: EventHeaders,
}

/// The answer of an endpoint.
#[derive(Debug)]
pub(crate) struct Answer {
    status: u16,
    content_type: Option<String>,
    /// The other headers, if they were requested.
    headers: Headers,
    retry_hints: Option<Box<RetryHints>>,
    /// `www-authenticate`; only [`Client`] reads it, which also sends the credentials.
    challenge: Option<String>,
    body: Content,
}

impl Answer {
    pub(crate) fn status(&self) -> u16 {
        self.status
    }

    /// Whether it has no body.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(&self.body, Content::Whole(body) if body.is_empty())
    }

    /// The value of `www-authenticate`.
    pub(crate) fn challenge(&self) -> Option<&str> {
        self.challenge.as_deref()
    }
}

/// The body of an answer.
#[derive(Debug)]
enum Content {
    Whole(Bytes),
    /// The body is streamed.
    Rest(Box<Rest>),
}

impl Webhook {
    /// Makes the provider. Without a guard it calls any URL. Certificates are checked with the machine's store, or with Mozilla's
    /// list if the machine has none.
    ///
    /// # Errors
    /// When neither can be used.
    ///
    /// # Panics
    /// When the process has not installed its rustls provider.
    pub fn new(
        settings: &HttpSettings,
        limits: AnswerLimits,
        guard: Option<Arc<OutboundPolicy>>,
    ) -> Result<Self, BuildError> {
        Ok(Self {
            hosts: Arc::new(Hosts::new(settings, guard.clone())),
            client: Client::new(settings, guard)?,
            settings: settings.clone(),
            limits,
            authorize: None,
            endpoints: Endpoints::new(settings),
        })
    }

    /// Authenticates the calls, and retries those that were refused.
    pub(crate) fn with_authorization(
        self,
        authorize: Arc<dyn Authorize>,
        settings: &CloudSettings,
    ) -> Self {
        Self {
            authorize: Some(CloudAccess {
                authorize,
                retry_policy: RetryPolicy::new(settings),
            }),
            ..self
        }
    }

    /// Starts a task that closes connections that are idle for too long.
    #[must_use]
    pub fn with_idle_sweeper(self, tasks: &TaskTracker, stop: CancellationToken) -> Self {
        let hosts = Arc::clone(&self.hosts);
        tasks.spawn(
            stop.run_until_cancelled_owned(async move { hosts.sweep_idle_connections().await }),
        );
        self
    }

    /// # Errors
    /// When the record has no URL that can be called.
    fn endpoint(&self, function: &Function) -> Result<Arc<Endpoint<WebhookRoute>>, Error> {
        self.endpoints.find_or_create(function, || {
            let url = url_of(function)?;
            // Only the client adds credentials; it takes URLs of both schemes.
            let plain = match self.authorize {
                None => PlainRoute::new(&url, &self.hosts),
                Some(_) => None,
            };
            Ok(WebhookRoute {
                plain,
                url,
                events: EventHeaders::new(function),
            })
        })
    }

    /// Calls an endpoint with authorization, and retries refused calls.
    async fn call_with_retries(
        &self,
        function: &Function,
        invocation: &Invocation,
        endpoint: &Endpoint<WebhookRoute>,
        bounds: RequestTimeouts,
        cloud: &CloudAccess,
    ) -> Result<(Reply, Option<Box<Rest>>), Error> {
        let CloudAccess {
            authorize,
            retry_policy,
        } = cloud;
        authorize.check(&invocation.payload)?;
        let mut attempts = retry_policy.begin(function.type_name(), bounds.until);
        loop {
            match self.call(function, invocation, endpoint, &[], bounds).await {
                Err(error) => attempts.pause_before_retry(error).await?,
                outcome => return outcome,
            }
        }
    }

    /// Calls the endpoint once. If the answer's body is streamed, the reply has none, and its unread rest is returned too.
    async fn call(
        &self,
        function: &Function,
        invocation: &Invocation,
        endpoint: &Endpoint<WebhookRoute>,
        headers: &[Credential],
        bounds: RequestTimeouts,
    ) -> Result<(Reply, Option<Box<Rest>>), Error> {
        let credential = match &self.authorize {
            Some(CloudAccess { authorize, .. }) => authorize.credential(function).await?,
            None => None,
        };
        // Only webhooks have headers in their record, and only other clouds have a credential.
        let credentials = credential.as_ref().map_or(headers, std::slice::from_ref);
        let call = invocation.call.as_deref();
        let rule = call.map_or(AnswerRule::Success, |call| call.answer);
        let redirects = call.map_or(RedirectRule::Repeat, Call::redirect_rule);
        let is_whole = rule == AnswerRule::Whole;
        let may_stream = is_whole && call.is_some_and(|call| call.may_stream);
        let options = AnswerOptions {
            body_bytes_max: self.limits.whole,
            stream_bytes_max: may_stream.then_some(self.limits.stream_of(invocation)),
            has_headers: is_whole,
            is_of_head: call.is_some_and(|call| call.method == "HEAD"),
        };
        let mut answer = match &endpoint.plain {
            Some(plain) if credentials.is_empty() => {
                plain
                    .call(invocation, &endpoint.events, options, bounds)
                    .await?
            }
            _ => {
                let first = Target::initial(&endpoint.url, call);
                let events = (&endpoint.events, credentials);
                within(
                    bounds,
                    self.client.call(&first, invocation, events, options),
                )
                .await?
            }
        };
        if answer.retry_hints.is_some() && redirects != RedirectRule::Return {
            let events = (&endpoint.events, credentials);
            let target = (Target::initial(&endpoint.url, call), redirects);
            let followed = within(
                bounds,
                self.follow_redirects(answer, invocation, (target, events), options),
            );
            // The function has answered, so it is not called again if the target of the redirect is unreachable.
            answer = followed.await.map_err(|error| match error {
                Error::Unreachable { why, .. } => Error::Failed {
                    why: format!("it redirects to a URL that cannot be reached: {why}"),
                    answered: None,
                },
                error => error,
            })?;
        }
        if let Some(CloudAccess { authorize, .. }) = &self.authorize
            && let Some(refusal) = authorize.refusal(function, &answer)
        {
            return Err(refusal);
        }
        // Whatever else the rule accepts, a redirect that was not followed means that the payload was not delivered.
        let is_lost = redirects == RedirectRule::Repeat && target::is_redirect(answer.status);
        if !rule.accepts(answer.status) || is_lost {
            let body = match &answer.body {
                Content::Whole(body) => body,
                Content::Rest(_) => &Bytes::new(),
            };
            let retry_hints = answer.retry_hints.as_deref();
            return Err(call_failure(invocation, answer.status, retry_hints, body));
        }
        let (body, rest) = match answer.body {
            Content::Whole(body) => (body, None),
            Content::Rest(rest) => (Bytes::new(), Some(rest)),
        };
        let reply = Reply {
            status: answer.status,
            content_type: answer.content_type,
            headers: answer.headers,
            body: Body::Whole(body),
            ended: None,
        };
        Ok((reply, rest))
    }

    /// Follows redirects as far as the settings allow, and returns the first answer that is not to be followed.
    async fn follow_redirects(
        &self,
        mut answer: Answer,
        invocation: &Invocation,
        ((mut at, rule), events): ((Target, RedirectRule), (&EventHeaders, &[Credential])),
        options: AnswerOptions,
    ) -> Result<Answer, Error> {
        let mut followed = 0;
        while let Some(next) = at.redirected(answer.status, answer.retry_hints.as_deref(), rule)? {
            if followed == self.settings.redirects_max {
                let why = format!(
                    "too many redirects: {followed} were followed (http.redirects_max), the last one to {}",
                    shown_origin(at.url.as_str())
                );
                return Err(Error::Failed {
                    why,
                    answered: None,
                });
            }
            followed += 1;
            at = next;
            answer = self.client.call(&at, invocation, events, options).await?;
        }
        Ok(answer)
    }
}

impl Webhook {
    /// Makes a call that counts as one of its endpoint's calls in flight.
    async fn send(
        &self,
        secrets: Option<&HeaderSecrets>,
        start: Option<RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error> {
        let limits = function.limits();
        let headers = record_headers(function, secrets)?;
        let mut attempt = Attempt::begin(self.endpoint(function)?, limits.concurrency)?;
        if let Some(start) = start {
            start.await?;
        }
        let bounds = RequestTimeouts::new(limits.timeout, invocation.deadline);
        let endpoint = &*attempt.endpoint;
        let outcome = match &self.authorize {
            None => {
                self.call(function, invocation, endpoint, &headers, bounds)
                    .await
            }
            Some(authorization) => {
                within(
                    bounds,
                    self.call_with_retries(function, invocation, endpoint, bounds, authorization),
                )
                .await
            }
        };
        attempt.settle(outcome.as_ref().err());
        let (reply, rest) = outcome?;
        let Some(rest) = rest else {
            return Ok(reply);
        };
        let streaming = Streaming {
            rest,
            _attempt: attempt,
            limits: self.limits,
            bounds,
        };
        let body = Body::Stream(streaming.into_body());
        Ok(Reply { body, ..reply })
    }
}

#[boxed_async]
impl Remote for Webhook {
    async fn invoke_after(
        &self,
        start: Option<RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error> {
        self.send(None, start, function, invocation).await
    }

    async fn invoke_with_secrets(
        &self,
        secrets: &HeaderSecrets,
        start: Option<RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error> {
        self.send(Some(secrets), start, function, invocation).await
    }

    fn forget(&self, space: &Space, function_id: &FunctionId) {
        self.endpoints.forget(space, function_id);
        if let Some(CloudAccess { authorize, .. }) = &self.authorize {
            authorize.forget(space, function_id);
        }
    }
}

/// Limits a step that no connection's timer covers. It is boxed, to keep the future of plain calls small.
fn within<T>(
    bounds: RequestTimeouts,
    step: impl Future<Output = Result<T, Error>>,
) -> impl Future<Output = Result<T, Error>> {
    let step = tokio::time::timeout_at(bounds.until, step);
    Box::pin(
        step.map(move |outcome| outcome.unwrap_or_else(|_| Err(timeout_error(bounds.limit())))),
    )
}

/// # Errors
/// When the record has none, which is checked before it is stored.
fn url_of(function: &Function) -> Result<Url, Error> {
    let url = match &function.provider {
        Provider::Http(provider) => &provider.url,
        Provider::GcloudFunction(provider) => &provider.url,
        Provider::AzureFunction(provider) => &provider.url,
        _ => {
            let type_name = function.type_name();
            let why = format!("a function of type {type_name} has no url");
            return Err(unreachable(why));
        }
    };
    let parsed = Url::parse(url);
    parsed.map_err(|error| unreachable(format!("provider.url is invalid: {error}")))
}

fn forbidden(refusal: &ForbiddenAddress) -> Error {
    let why = refusal.to_string();
    Error::Forbidden { why }
}

/// The error of a call that was not sent.
pub(crate) fn unreachable(why: String) -> Error {
    Error::Unreachable {
        why,
        retry_after_ms: None,
    }
}

#[cfg(test)]
pub(crate) mod tests;
