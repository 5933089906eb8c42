//! The inner listener, where functions call their own node. It has the functions and events APIs under one URL.
//!
//! Only instances of this node may call it, each with its own token and from its own address. Host and Origin are not checked:
//! browsers have no such token, and access does not depend on a host name.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http1::server::Incoming;
use protocol::invocation::Chain;
use protocol::{InvocationId, Space};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::auth;
use crate::body::{self, AnswerBody};
use crate::edge::{BindError, Listener, Sender, listen};
use crate::error::{Error, Shape};
use crate::shares::Holder;
use crate::surface::Surface;
use crate::{events, invoke};

mod port;

/// Listeners that may wait to be served.
const WAITING_MAX: usize = 8;

/// Authenticates the instances of this node.
#[async_trait]
pub trait Callers: Send + Sync + fmt::Debug + 'static {
    /// Finds the instance that has this token and this address, and attributes a request with this `traceparent` to its calls.
    ///
    /// # Errors
    /// When there is none.
    async fn identify(
        &self,
        token: &[u8],
        from: IpAddr,
        traceparent: Option<&str>,
    ) -> Result<CallingInstance, UnknownCaller>;
}

/// The instance that sent a request.
#[derive(Debug)]
pub struct CallingInstance {
    /// The space of its function.
    pub space: Space,
    /// What led to the request; `None` if the instance runs no invocation.
    pub chain: Option<Chain>,
}

/// A caller that is no instance of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownCaller {
    /// No running instance has this token.
    UnknownToken,
    /// The token belongs to an instance at another address.
    OtherAddress,
}

/// The inner listener, bound on loopback, and a channel for further ones.
#[derive(Debug)]
pub struct InnerListener {
    pub(crate) local: TcpListener,
    pub(crate) more: mpsc::Receiver<TcpListener>,
    sender: mpsc::Sender<TcpListener>,
    address: std::net::SocketAddr,
}

impl InnerListener {
    /// Binds it on 127.0.0.1 at `port`. If that is 0, the port is derived from the node's id, so that it is the same after a
    /// restart.
    ///
    /// # Errors
    /// When the port cannot be bound.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn bind(port: u16, node_id: &protocol::NodeId) -> Result<Self, BindError> {
        let (sender, more) = mpsc::channel(WAITING_MAX);
        let bind = |port| {
            listen(
                Listener::Inner,
                (std::net::Ipv4Addr::LOCALHOST, port).into(),
            )
        };
        let (local, address) = match port {
            0 => port::bind_first_of(port::of_node(node_id), bind),
            port => bind(port),
        }?;
        Ok(Self {
            local,
            more,
            sender,
            address,
        })
    }

    /// The address where processes reach it.
    pub fn address(&self) -> std::net::SocketAddr {
        self.address
    }

    /// A channel for listeners at other addresses, which are served like the one on loopback.
    pub fn more(&self) -> mpsc::Sender<TcpListener> {
        self.sender.clone()
    }
}

/// The API that a request is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Api {
    Functions,
    Events,
}

impl Api {
    /// The functions API has `POST /invoke` unless it is an event, executions, and all below `/api/v1/`; the events API has the
    /// rest.
    fn of(method: &Method, path: &str, fields: &HeaderMap) -> Self {
        let is_invoke =
            path == invoke::PATH && method == Method::POST && !events::is_named(method, fields);
        let is_execution = space_of_executions(path).is_some();
        match is_invoke || is_execution || path.starts_with("/api/v1/") {
            true => Self::Functions,
            false => Self::Events,
        }
    }

    fn shape(self) -> Shape {
        match self {
            Self::Functions => Shape::Functions,
            Self::Events => Shape::EventGateway,
        }
    }
}

/// Answers a request on the inner listener.
pub(crate) async fn answer(
    surface: &Surface,
    callers: &dyn Callers,
    id: &InvocationId,
    mut request: Request<Incoming>,
    sender: &Sender,
) -> Response<AnswerBody> {
    let from = sender.address();
    let shared = &surface.shared;
    let api = Api::of(request.method(), request.uri().path(), request.headers());
    let target = space_of_executions(request.uri().path()).map(str::to_owned);
    let identified = identify(callers, request.headers(), from).await;
    let identified = identified.map(|CallingInstance { space, chain }| {
        // Handlers find the chain in the request's extensions.
        if let Some(chain) = chain {
            request.extensions_mut().insert(Arc::new(chain));
        }
        space
    });
    let checked = match identified {
        Ok(space)
            if shared.guard.requires_token()
                && target.as_ref().is_some_and(|name| name != space.as_str()) =>
        {
            Err(Error::other_space(&target.unwrap_or_default(), &space))
        }
        Ok(space) if api == Api::Events => {
            let is_confined = shared.guard.requires_token();
            prepare_headers(request.headers_mut(), &space, is_confined).map(|()| space)
        }
        checked => checked,
    };
    let checked = checked.and_then(|space| {
        let share = shared.enter_call(|| Some(Holder::Space(space.to_string())))?;
        Ok((space, share))
    });
    let (space, share) = match checked {
        Ok(admitted) => admitted,
        Err(error) => {
            let (parts, mut body) = request.into_parts();
            body::discard(&parts.headers, &mut body).await;
            return error.answer(api.shape(), id, shared.node.name());
        }
    };
    let response = match api {
        Api::Events => {
            sender.forward_client(&mut request);
            events::answer(shared, id, request, true).await
        }
        Api::Functions if request.uri().path() == invoke::PATH => {
            let chain = request.extensions_mut().remove::<Arc<Chain>>();
            let caller = invoke::CallerIdentity::Function(space, chain);
            invoke::answer(shared, id, request, caller).await
        }
        Api::Functions => {
            request
                .extensions_mut()
                .insert(shared.guard.instance(&space));
            sender.name_client(&mut request);
            surface.route(id, request).await
        }
    };
    response.map(|body| share.hold(body))
}

/// The space in a path of executions.
fn space_of_executions(path: &str) -> Option<&str> {
    let (space, rest) = path.strip_prefix("/v1/spaces/")?.split_once('/')?;
    let is_match = rest == "executions" || rest.starts_with("executions/");
    is_match.then_some(space)
}

async fn identify(
    callers: &dyn Callers,
    fields: &HeaderMap,
    from: IpAddr,
) -> Result<CallingInstance, Error> {
    let Some(token) = auth::token(fields) else {
        return Err(Error::unknown_instance());
    };
    let traceparent = fields
        .get("traceparent")
        .and_then(|value| value.to_str().ok());
    let instance = callers.identify(token, from, traceparent).await;
    instance.map_err(|unknown| match unknown {
        UnknownCaller::UnknownToken => Error::unknown_instance(),
        UnknownCaller::OtherAddress => Error::wrong_instance_address(),
    })
}

/// Prepares the headers of an instance's request for the events API: adds the instance's space unless the request names one, and
/// removes the token, which nobody else may see.
fn prepare_headers(fields: &mut HeaderMap, space: &Space, is_confined: bool) -> Result<(), Error> {
    fields.remove(header::AUTHORIZATION);
    let requested = fields.get(events::SPACE).filter(|name| !name.is_empty());
    match requested {
        Some(name) if is_confined && name.as_bytes() != space.as_str().as_bytes() => {
            let name = String::from_utf8_lossy(name.as_bytes());
            Err(Error::other_space(&name, space))
        }
        Some(_) => Ok(()),
        None => {
            let space = HeaderValue::from_str(space.as_str())
                .expect("a space has only letters, digits, '.', '-' and '_'");
            fields.insert(events::SPACE, space);
            Ok(())
        }
    }
}

/// The inner listener, and what serves it.
pub(crate) struct Inner {
    pub(crate) listener: InnerListener,
    pub(crate) surface: Arc<Surface>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(fields: &[(&'static str, &str)]) -> HeaderMap {
        let pairs = fields.iter().map(|(name, value)| {
            let name = header::HeaderName::from_static(name);
            (name, value.parse().unwrap())
        });
        pairs.collect()
    }

    fn check(method: Method, path: &str, given: &[(&'static str, &str)], expected: Api) {
        let api = Api::of(&method, path, &fields(given));
        assert_eq!(api, expected, "{method} {path} {given:?}");
    }

    #[test]
    fn requests_are_assigned_to_functions_or_events_api() {
        check(Method::POST, "/invoke", &[], Api::Functions);
        let json = ("content-type", "application/json");
        check(Method::POST, "/invoke", &[json], Api::Functions);
        check(Method::GET, "/api/v1/executions/7", &[], Api::Functions);
        let executions = "/v1/spaces/default/executions";
        check(Method::GET, executions, &[], Api::Functions);
        let one = "/v1/spaces/default/executions/7";
        check(Method::DELETE, one, &[], Api::Functions);
        for event in [
            ("event", "user.created"),
            ("event", "invoke"),
            ("ce-type", "user.created"),
            ("content-type", "application/cloudevents+json"),
            ("content-type", "application/cloudevents+xml"),
        ] {
            check(Method::POST, "/invoke", &[event], Api::Events);
        }
        check(Method::POST, "/invoke", &[("event", "")], Api::Functions);
        for (method, path) in [
            (Method::GET, "/invoke"),
            (Method::POST, "/invoke/"),
            (Method::POST, "/"),
            (Method::GET, "/api/v1"),
            (Method::GET, "/api/v2/x"),
            (Method::GET, "/v1/status"),
            (Method::GET, "/v1/spaces/default/functions"),
            (Method::GET, "/v1/spaces/default/executionsx"),
            (Method::GET, "/v1/spaces/executions"),
            (Method::OPTIONS, "*"),
        ] {
            check(method, path, &[], Api::Events);
        }
    }

    #[test]
    fn event_defaults_to_space_of_calling_instance() {
        let own: Space = "own".parse().unwrap();
        let prepared = |given: &[(&'static str, &str)], is_confined| {
            let mut fields = fields(given);
            prepare_headers(&mut fields, &own, is_confined).map(|()| {
                assert!(!fields.contains_key("authorization"));
                fields["space"].to_str().unwrap().to_owned()
            })
        };
        let token = ("authorization", "Bearer t");
        assert_eq!(prepared(&[token], false).unwrap(), "own");
        assert_eq!(prepared(&[token, ("space", "")], true).unwrap(), "own");
        assert_eq!(
            prepared(&[token, ("space", "other")], false).unwrap(),
            "other"
        );
        assert_eq!(prepared(&[token, ("space", "own")], true).unwrap(), "own");
        let refused = prepared(&[token, ("space", "other")], true).unwrap_err();
        assert!(
            format!("{refused:?}").contains("space other"),
            "{refused:?}"
        );
    }
}
