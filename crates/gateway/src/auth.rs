//! Decides about every request before a handler sees it. [`Guard::admit`] is the only entry point, and the only source of a
//! [`Destination`].
//!
//! | entry point | credential | checks, in this order |
//! |---|---|---|
//! | client | bearer token | Origin, Host, token, access, drain, quota, share of the config API |
//! | plain URL | bearer token | the page that sent it, and then those of a client |
//! | instance | its token and address | token, address, space |
//! | endpoint of a durable instance | the key in its path, and its address | key, address, operation, in flight, body |
//! | Lambda's API | signature or bearer token | Origin, in flight, Host, key, body, signature, access, in flight, quota |
//! | function URL | none, signature or bearer token | URL, path, in flight, Host, key, body, signature, access, quota |
//! | route with `jwt` | token of its issuer | drain, token |
//! | domain | none | challenge, redirect, path |
//!
//! The Host is checked only without auth, and so is the local user who requests a change. Handlers check a space that the body names, the token of a download, and the JWT of
//! a domain.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use accounts::{Accounts, Caller, Scope};
use bytes::Bytes;
use catalog::quotas::QuotaPermit;
use config::settings::Secret;
use gateway_core::invoke::{self, CallerIdentity, batch};
use gateway_core::shares::{ShareOwner, SharePermit};
use gateway_core::{AnswerBody, CallingFunction, Error, GatewayState, Requester, body, headers};
use gateway_ingress::{DomainLookup, JwtRoute, Target, UrlCall, UrlLookup, plain_url};
use gateway_lambda::{self, DurableOperation, LambdaCaller};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, header};
use http1::server::Incoming;
use protocol::Domain;
use protocol::function_url::AuthType;

use crate::listener::Listener;

mod endpoint;
mod grant;
mod guard;
mod host;
mod instances;
mod local_users;
pub(crate) mod management;
mod required_access;
mod signed;

use grant::Grant;
pub(crate) use guard::Guard;
use instances::InnerApi;
pub use instances::{Callers, CallingInstance, UnknownCaller};
use required_access::RequiredAccess;

/// The credentials and identity providers that a node authenticates callers with.
#[derive(Debug)]
pub struct Access {
    /// The administrator's token, if there is one.
    pub admin_token: Option<Secret>,
    /// Users and their keys.
    pub accounts: Option<Accounts>,
    /// Verifies the tokens of identity providers.
    pub verifier: oidc::Verifier,
    /// Signs people in, if the settings name an identity provider.
    pub sign_in: Option<oidc::SignIn>,
}

/// Where a request arrived, which determines how it is authenticated.
pub(crate) enum EntryPoint<'a> {
    /// `POST /invoke` on the functions listener.
    Invoke,
    /// `/function/NAME` on the functions listener.
    PlainUrl,
    /// Any other request to a listener for clients.
    Client(Listener),
    /// The inner listener, from this address.
    Instance(&'a dyn Callers, IpAddr, InnerApi),
    /// A durable instance's Lambda API endpoint on the inner listener.
    InstanceEndpoint(&'a dyn Callers, IpAddr),
    /// An operation of AWS Lambda's API.
    Lambda,
    /// `FilterLogEvents` of CloudWatch Logs, with the checks of Lambda's API.
    Logs,
    /// A Lambda code download, authenticated only by the token in its path.
    Download,
    FunctionUrl(Box<UrlLookup>),
    /// The host of a domain, or any host on a listener for domains only.
    Domain(Listener, Option<DomainLookup>),
}

/// The handler for an admitted request, with the caller details that it needs.
pub(crate) enum Destination {
    /// The preflight of an allowed origin.
    Preflight,
    Invoke(CallerIdentity),
    Batch(CallerIdentity),
    PlainUrl(CallerIdentity),
    /// The events API. A request that is not trusted may run no function.
    Events {
        is_trusted: bool,
        requester: Requester,
    },
    /// The listener's router; without a caller if the path needs none.
    Router(Option<Caller>),
    /// An operation of Lambda's API, with its body.
    Lambda(Box<(LambdaCaller, Bytes)>),
    UrlPreflight,
    FunctionUrl(Box<UrlCall>),
    Domain(Arc<Domain>),
    /// A response that the node generates for a domain: an ACME challenge or a redirect.
    Answered(Box<Response<AnswerBody>>),
}

/// The permits and headers that the checks produce. They apply to the response even if a later check fails.
#[derive(Default)]
pub(crate) struct Admission {
    /// The allowed origin of the page that sent the request.
    pub(crate) origin: Option<HeaderValue>,
    pub(crate) quota: QuotaPermit,
    /// The caller's share of the requests to the config API.
    pub(crate) share: SharePermit,
    /// The access that a streamed response needs.
    pub(crate) grant: Option<Grant>,
    /// Whether the body was already consumed, for example to verify a signature.
    pub(crate) is_body_read: bool,
}

impl<'a> EntryPoint<'a> {
    /// The entry point of a request. Only the inner listener has `callers`.
    pub(crate) fn of(
        shared: &GatewayState,
        listener: Listener,
        callers: Option<&'a dyn Callers>,
        from: IpAddr,
        parts: &Parts,
    ) -> Self {
        let method = &parts.method;
        let path = parts.uri.path();
        match (listener, callers) {
            (_, Some(callers)) if endpoint::split(path).is_some() => {
                Self::InstanceEndpoint(callers, from)
            }
            (_, Some(callers)) => {
                Self::Instance(callers, from, InnerApi::of(method, path, &parts.headers))
            }
            (Listener::Functions, _) if method == Method::POST && path == invoke::PATH => {
                Self::Invoke
            }
            (Listener::Functions, _) if plain_url::is_path(path) => Self::PlainUrl,
            (Listener::Functions, _) if gateway_lambda::is_download(path) => Self::Download,
            (Listener::Functions, _) if gateway_lambda::is_path(path) => Self::Lambda,
            (Listener::Functions, _) if gateway_lambda::is_logs_call(parts) => Self::Logs,
            (Listener::Events, _) => match UrlLookup::of(shared, parts) {
                Some(lookup) => Self::FunctionUrl(lookup),
                None => match DomainLookup::of(shared, parts) {
                    None => Self::Client(listener),
                    lookup => Self::Domain(listener, lookup),
                },
            },
            (Listener::Http | Listener::Https, _) => {
                Self::Domain(listener, DomainLookup::of(shared, parts))
            }
            _ => Self::Client(listener),
        }
    }
}

impl Guard {
    /// Authenticates and authorizes a request, and counts it against its caller's limits.
    ///
    /// # Errors
    /// Returns the error of the first failed check.
    pub(crate) async fn admit(
        &self,
        entry_point: &EntryPoint<'_>,
        client: &SocketAddr,
        parts: &mut Parts,
        body: &mut Incoming,
        admission: &mut Admission,
    ) -> Result<Destination, Error> {
        // Boxed, to keep the future of the warm path small.
        match entry_point {
            EntryPoint::Invoke => {
                self.admit_client(Listener::Functions, true, client, parts, admission)
                    .await
            }
            EntryPoint::PlainUrl => Box::pin(self.admit_plain_url(parts, admission)).await,
            EntryPoint::Client(listener) => {
                self.admit_client(*listener, false, client, parts, admission)
                    .await
            }
            EntryPoint::Instance(callers, from, api) => {
                Box::pin(self.admit_instance(*callers, *from, *api, parts)).await
            }
            EntryPoint::InstanceEndpoint(callers, from) => {
                Box::pin(self.admit_endpoint((*callers, *from), parts, body, admission)).await
            }
            EntryPoint::Lambda | EntryPoint::Logs => {
                Box::pin(self.admit_lambda(client, parts, body, admission)).await
            }
            EntryPoint::Download => Ok(Destination::Router(None)),
            EntryPoint::FunctionUrl(lookup) => {
                Box::pin(self.admit_url(lookup, parts, body, admission)).await
            }
            EntryPoint::Domain(listener, Some(lookup)) => {
                self.admit_domain(*listener, lookup, parts).await
            }
            EntryPoint::Domain(_, None) if self.shared.node.registry().is_loaded => {
                Err(Error::plain_not_found())
            }
            EntryPoint::Domain(_, None) => Err(Error::not_loaded()),
        }
    }

    async fn admit_client(
        &self,
        listener: Listener,
        is_invoke: bool,
        client: &SocketAddr,
        parts: &mut Parts,
        admission: &mut Admission,
    ) -> Result<Destination, Error> {
        let is_event = listener == Listener::Events;
        if is_event && let Some(route) = JwtRoute::of(&self.shared, parts) {
            if self.shared.closing.is_cancelled() {
                return Err(Error::draining());
            }
            let requester = Requester::of_space(route.space().as_str());
            if route.has_token_location() {
                self.remove_credential(&mut parts.headers);
            }
            route.admit(&self.shared, parts).await?;
            return Ok(Destination::Events {
                is_trusted: true,
                requester,
            });
        }
        admission.origin = self.origin(listener, &parts.headers)?.cloned();
        let is_preflight = (admission.origin.is_some() || is_event)
            && headers::is_preflight(&parts.method, &parts.headers)
            // A public application may handle its own preflights.
            && !(is_event && self.shared.requires_token && self.is_public_preflight(&parts.headers));
        // Browsers send no credentials with a preflight, and it runs no function.
        let caller = if is_preflight {
            Ok(None)
        } else {
            let grant = (!is_invoke).then_some(&mut admission.grant);
            self.authorize(listener, parts, grant).await
        };
        if is_event && self.shared.closing.is_cancelled() {
            return Err(Error::draining());
        }
        let caller = caller?;
        if !is_invoke && !is_event && self.is_local_change(listener, parts) {
            Box::pin(self.admit_local_change(listener, client, parts, None)).await?;
        }
        if is_event && caller.is_some() {
            parts.headers.remove(header::AUTHORIZATION);
        } else if is_event && self.shared.requires_token {
            self.remove_credential(&mut parts.headers);
        }
        if let Some(caller) = &caller {
            admission.quota = self.count(caller).await?;
        }
        if listener == Listener::Config && !is_preflight {
            let owner = caller.as_ref().and_then(ShareOwner::of);
            admission.share = self.shared.shares.config.enter(owner)?;
        }
        Ok(if is_event {
            let is_trusted = !is_preflight || !self.shared.requires_token;
            let requester = self.event_requester(caller.as_ref(), &parts.headers);
            Destination::Events {
                is_trusted,
                requester,
            }
        } else if is_preflight {
            Destination::Preflight
        } else if is_invoke {
            Destination::Invoke(CallerIdentity::Client(caller))
        } else if listener == Listener::Functions
            && parts.method == Method::POST
            && parts.uri.path() == batch::PATH
        {
            Destination::Batch(CallerIdentity::Client(caller))
        } else {
            Destination::Router(caller)
        })
    }

    /// The function sees an `Authorization` header only if that is not Hearth's.
    async fn admit_plain_url(
        &self,
        parts: &mut Parts,
        admission: &mut Admission,
    ) -> Result<Destination, Error> {
        let listener = Listener::Functions;
        plain_url::reject_pages(&parts.headers)?;
        self.origin(listener, &parts.headers)?;
        let caller = self
            .authorize(listener, parts, Some(&mut admission.grant))
            .await?;
        if self.shared.requires_token {
            parts.headers.remove(header::AUTHORIZATION);
        } else {
            self.remove_credential(&mut parts.headers);
        }
        if let Some(caller) = &caller {
            admission.quota = self.count(caller).await?;
        }
        Ok(Destination::PlainUrl(CallerIdentity::Client(caller)))
    }

    /// With auth, an instance may call functions and emit events of its own space only.
    async fn admit_instance(
        &self,
        callers: &dyn Callers,
        from: IpAddr,
        api: InnerApi,
        parts: &mut Parts,
    ) -> Result<Destination, Error> {
        let instance = instances::identify(callers, &parts.headers, from).await?;
        let space = instance.space.clone();
        if instances::space_of_executions(parts.uri.path()).is_some() {
            parts.extensions.insert(CallingFunction {
                space: space.clone(),
                function_id: instance.function_id.clone(),
            });
        }
        let chain = instance.into_chain(&self.shared.node.registry());
        let is_confined = self.shared.requires_token;
        if let Some(named) = instances::space_of_executions(parts.uri.path())
            && is_confined
            && named != space.as_str()
        {
            return Err(Error::other_space(named, &space));
        }
        if api == InnerApi::Events {
            instances::prepare_headers(&mut parts.headers, &space, is_confined)?;
        }
        let chain = chain.map(Arc::new);
        if api == InnerApi::Functions && parts.uri.path() == invoke::PATH {
            return Ok(Destination::Invoke(CallerIdentity::Function(space, chain)));
        }
        if api == InnerApi::Functions && parts.uri.path() == batch::PATH {
            return Ok(Destination::Batch(CallerIdentity::Function(space, chain)));
        }
        if api == InnerApi::Events && plain_url::is_requested_inside(&self.shared, parts) {
            return Ok(Destination::PlainUrl(CallerIdentity::Function(
                space, chain,
            )));
        }
        // The other handlers find the chain in the request's extensions.
        if let Some(chain) = chain {
            parts.extensions.insert(chain);
        }
        Ok(match api {
            InnerApi::Events => Destination::Events {
                is_trusted: true,
                requester: Requester::of_space(space.as_str()),
            },
            InnerApi::Functions if is_confined => {
                Destination::Router(Some(Caller::instance(space)))
            }
            InnerApi::Functions => Destination::Router(Some(Caller::operator())),
        })
    }

    /// The body is read before the caller is known, because the signature covers it.
    async fn admit_lambda(
        &self,
        client: &SocketAddr,
        parts: &mut Parts,
        body: &mut Incoming,
        admission: &mut Admission,
    ) -> Result<Destination, Error> {
        let shared = &self.shared;
        admission.origin = self.origin(Listener::Functions, &parts.headers)?.cloned();
        if admission.origin.is_some() && headers::is_preflight(&parts.method, &parts.headers) {
            return Ok(Destination::Preflight);
        }
        let in_flight = shared.in_flight.enter(Requester::unverified())?;
        let unverified = self.enter(parts).await?;
        admission.is_body_read = true;
        let body = gateway_lambda::read_body(shared, parts, body).await?;
        let (caller, region) = self.verify_signature(unverified, parts, &body).await?;
        DurableOperation::check(&parts.method, parts.uri.path())?;
        let listener = Listener::Functions;
        if self.is_local_change(listener, parts) {
            Box::pin(self.admit_local_change(listener, client, parts, Some(&body))).await?;
        }
        shared
            .in_flight
            .assign_requester(&in_flight, Requester::of(Some(&caller)))?;
        admission.quota = self.count(&caller).await?;
        // No other operation streams.
        if parts.uri.path().contains("/response-streaming-invocations") {
            let access = RequiredAccess::Space(caller.home_space(), Scope::Invoke);
            admission.grant = self.grant(&caller, access, &parts.headers);
        }
        let caller = LambdaCaller {
            caller,
            region,
            sender: None,
            in_flight,
        };
        Ok(Destination::Lambda(Box::new((caller, body))))
    }

    async fn admit_url(
        &self,
        lookup: &UrlLookup,
        parts: &mut Parts,
        body: &mut Incoming,
        admission: &mut Admission,
    ) -> Result<Destination, Error> {
        let shared = &self.shared;
        let url = lookup.url.clone()?;
        if lookup.is_preflight {
            return Ok(Destination::UrlPreflight);
        }
        let target = Target::read(parts)?;
        let in_flight = shared
            .in_flight
            .enter_function(&url.space, &url.function_id)?;
        let unverified = match url.auth_type {
            AuthType::None if shared.lambda.public_urls => None,
            AuthType::None => return Err(Error::url_forbidden()),
            AuthType::AwsIam => Some(self.enter_url(parts).await?),
        };
        admission.is_body_read = true;
        let body = body::read(&parts.headers, body, &shared.limits).await?;
        let mut caller = None;
        if let Some(unverified) = unverified {
            let (verified, identity) = unverified.verify_for_url(parts, &body, &url.space).await?;
            let access = RequiredAccess::Space(url.space.clone(), Scope::Invoke);
            admission.grant = self.grant(&verified, access, &parts.headers);
            parts.headers.remove(header::AUTHORIZATION);
            admission.quota = self.count(&verified).await?;
            caller = Some(identity);
        }
        let call = UrlCall {
            url,
            target,
            body,
            caller,
            in_flight,
        };
        Ok(Destination::FunctionUrl(Box::new(call)))
    }

    /// A domain is public: no header of the request is checked or removed.
    async fn admit_domain(
        &self,
        listener: Listener,
        lookup: &DomainLookup,
        parts: &Parts,
    ) -> Result<Destination, Error> {
        let shared = &self.shared;
        if let Some(token) = DomainLookup::challenge_token(parts)
            && let Some(proof) = Box::pin(lookup.answer_challenge(shared, token)).await
        {
            return Ok(Destination::Answered(Box::new(proof)));
        }
        if listener == Listener::Http
            && let Some(redirect) = lookup.redirect(shared, parts)
        {
            return Ok(Destination::Answered(Box::new(redirect)));
        }
        Ok(Destination::Domain(lookup.domain(parts)?))
    }

    /// Whether auth is off, and the request would change the configuration.
    fn is_local_change(&self, listener: Listener, parts: &Parts) -> bool {
        !self.shared.requires_token
            && local_users::is_restricted(listener, &parts.method, parts.uri.path())
    }

    /// Checks that the client's user may change the configuration, or that the request has a credential that may write.
    /// Requests of Lambda's API pass the body that their signature covers.
    async fn admit_local_change(
        &self,
        listener: Listener,
        client: &SocketAddr,
        parts: &Parts,
        signed_body: Option<&Bytes>,
    ) -> Result<(), Error> {
        let Err(denied) = self.local_users.check(listener, *client).await else {
            return Ok(());
        };
        let caller = match signed_body {
            Some(body) => self.signer(parts, body).await,
            None => self.caller(&parts.headers).await,
        };
        let Ok(caller) = caller else {
            return Err(Error::local_user(&denied.to_string()));
        };
        guard::check(&RequiredAccess::Any(Scope::Write), &caller)
    }

    /// Counts a request against the limits of its user.
    async fn count(&self, caller: &Caller) -> Result<QuotaPermit, Error> {
        let Some(quotas) = self.shared.node.quotas() else {
            return Ok(QuotaPermit::default());
        };
        let limits = quotas.limits_of_request(caller);
        if limits.is_empty() {
            return Ok(QuotaPermit::default());
        }
        let admitted = quotas.admit(limits).await;
        admitted.map_err(|exceeded| Error::exceeded(&exceeded))
    }

    /// Whom an event counts for until its function is known. With authentication, one without a caller counts for its space.
    fn event_requester(&self, caller: Option<&Caller>, fields: &HeaderMap) -> Requester {
        if caller.is_some() || !self.shared.requires_token {
            return Requester::of(caller);
        }
        let space = fields
            .get(headers::SPACE)
            .and_then(|space| space.to_str().ok());
        Requester::of_space(space.unwrap_or_default())
    }
}
