//! Identifies the callers of the inner listener.
//!
//! Only instances of this node may call it, each with its own token and from its own address. Host and Origin are not checked:
//! browsers have no such token, and access does not depend on a host name.

use std::fmt;
use std::net::IpAddr;

use boxed_async::boxed_async;
use catalog::Registry;
use gateway_core::{Error, ErrorFormat, headers, invoke};
use http::{HeaderMap, HeaderValue, Method, header};
use protocol::invocation::Chain;
use protocol::{FunctionId, Space, Version};
use tokio::net::TcpStream;

use super::guard::token;

/// Authenticates the instances of this node.
#[boxed_async]
pub trait Callers: Send + Sync + fmt::Debug + 'static {
    /// Finds the instance with this token and address, and uses `traceparent` to attribute the request to its running
    /// calls.
    ///
    /// # Errors
    /// Fails if no instance matches.
    async fn identify(
        &self,
        token: &[u8],
        from: IpAddr,
        traceparent: Option<&str>,
    ) -> Result<CallingInstance, UnknownCaller>;

    /// Finds the function of the durable instance with this endpoint key and address.
    ///
    /// # Errors
    /// Fails if no instance matches.
    async fn identify_endpoint(
        &self,
        _key: &str,
        _from: IpAddr,
    ) -> Result<(Space, FunctionId), UnknownCaller> {
        Err(UnknownCaller::UnknownToken)
    }

    /// Whether an address belongs to a network of function containers on this machine.
    fn is_container(&self, _address: IpAddr) -> bool {
        false
    }

    /// Takes over a connection that was made to a private name, and returns any other.
    fn divert(&self, stream: TcpStream, _from: IpAddr) -> Option<TcpStream> {
        Some(stream)
    }
}

/// The instance that sent a request.
#[derive(Debug)]
pub struct CallingInstance {
    /// The function's space.
    pub space: Space,
    /// The function that the instance runs.
    pub function_id: FunctionId,
    /// The version that the instance runs.
    pub version: Option<Version>,
    /// The chain of calls and events behind the request; `None` if the instance is running no invocation.
    pub chain: Option<Chain>,
}

impl CallingInstance {
    /// The request's chain, tagged with the release that the instance belongs to.
    pub(super) fn into_chain(self, registry: &Registry) -> Option<Chain> {
        let id = &self.function_id;
        let mut chain = self.chain;
        let inherited = chain.as_mut().and_then(|chain| chain.release.take());
        if let Some(release) = registry.release_running(&self.space, id, self.version, inherited) {
            chain
                .get_or_insert_with(|| Chain::made_by(None, id))
                .release = Some(release);
        }
        chain
    }
}

/// Why a caller was not recognized as an instance of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownCaller {
    /// No running instance has this token.
    UnknownToken,
    /// The token belongs to an instance at another address.
    OtherAddress,
}

/// The API that a request is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InnerApi {
    Functions,
    Events,
}

impl InnerApi {
    /// Assigns executions, `/api/v1/`, and `POST /invoke` and its batches (unless they are events) to the functions
    /// API. Everything else goes to the events API.
    pub(super) fn of(method: &Method, path: &str, fields: &HeaderMap) -> Self {
        let is_invoke = matches!(path, invoke::PATH | invoke::batch::PATH)
            && method == Method::POST
            && !gateway_ingress::is_named(method, fields);
        let is_execution = space_of_executions(path).is_some();
        if is_invoke || is_execution || path.starts_with("/api/v1/") {
            Self::Functions
        } else {
            Self::Events
        }
    }

    pub(crate) fn shape(self) -> ErrorFormat {
        match self {
            Self::Functions => ErrorFormat::Functions,
            Self::Events => ErrorFormat::EventGateway,
        }
    }
}

/// The space in a path of executions.
pub(super) fn space_of_executions(path: &str) -> Option<&str> {
    let (space, rest) = path.strip_prefix("/v1/spaces/")?.split_once('/')?;
    let is_match = rest == "executions" || rest.starts_with("executions/");
    is_match.then_some(space)
}

/// Prepares the headers of an instance's request for the events API: adds the instance's space unless the request names one, and
/// removes the token, which nobody else may see.
pub(super) fn prepare_headers(
    fields: &mut HeaderMap,
    space: &Space,
    is_confined: bool,
) -> Result<(), Error> {
    fields.remove(header::AUTHORIZATION);
    let requested = fields.get(headers::SPACE).filter(|name| !name.is_empty());
    match requested {
        Some(name) if is_confined && name.as_bytes() != space.as_str().as_bytes() => {
            let name = String::from_utf8_lossy(name.as_bytes());
            Err(Error::other_space(&name, space))
        }
        Some(_) => Ok(()),
        None => {
            let space = HeaderValue::from_str(space.as_str())
                .expect("a space has only letters, digits, '.', '-' and '_'");
            fields.insert(headers::SPACE, space);
            Ok(())
        }
    }
}

pub(super) async fn identify(
    callers: &dyn Callers,
    fields: &HeaderMap,
    from: IpAddr,
) -> Result<CallingInstance, Error> {
    let Some(token) = token(fields) else {
        return Err(Error::unknown_instance());
    };
    let traceparent = fields
        .get("traceparent")
        .and_then(|value| value.to_str().ok());
    let instance = callers.identify(token, from, traceparent).await;
    instance.map_err(refuse)
}

pub(super) fn refuse(unknown: UnknownCaller) -> Error {
    match unknown {
        UnknownCaller::UnknownToken => Error::unknown_instance(),
        UnknownCaller::OtherAddress => Error::wrong_instance_address(),
    }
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

    fn check(method: Method, path: &str, given: &[(&'static str, &str)], expected: InnerApi) {
        let api = InnerApi::of(&method, path, &fields(given));
        assert_eq!(api, expected, "{method} {path} {given:?}");
    }

    #[test]
    fn requests_are_assigned_to_functions_or_events_api() {
        check(Method::POST, "/invoke", &[], InnerApi::Functions);
        let json = ("content-type", "application/json");
        check(Method::POST, "/invoke", &[json], InnerApi::Functions);
        check(
            Method::GET,
            "/api/v1/executions/7",
            &[],
            InnerApi::Functions,
        );
        let executions = "/v1/spaces/default/executions";
        check(Method::GET, executions, &[], InnerApi::Functions);
        let one = "/v1/spaces/default/executions/7";
        check(Method::DELETE, one, &[], InnerApi::Functions);
        for event in [
            ("event", "user.created"),
            ("event", "invoke"),
            ("ce-type", "user.created"),
            ("content-type", "application/cloudevents+json"),
            ("content-type", "application/cloudevents+xml"),
        ] {
            check(Method::POST, "/invoke", &[event], InnerApi::Events);
        }
        check(
            Method::POST,
            "/invoke",
            &[("event", "")],
            InnerApi::Functions,
        );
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
            check(method, path, &[], InnerApi::Events);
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
