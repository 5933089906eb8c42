//! The function that gets a proxied request, and what depends on how the request reached it.

use std::sync::Arc;

use actors::invoker::FailedInvocation;
use catalog::Registry;
use gateway_core::{Error, headers, qualified};
use http::HeaderMap;
use protocol::id::AliasName;
use protocol::invocation::Chain;
use protocol::{Alias, Domain, FunctionId, Qualifier, Space, Version};
use tokio::time::Instant;

/// The function that gets a request.
#[derive(Clone, Copy)]
pub(crate) struct ProxyTarget<'a> {
    pub(crate) entry: Entry<'a>,
    pub(crate) space: &'a Space,
    pub(crate) function_id: &'a FunctionId,
    pub(crate) version: Option<Version>,
    pub(crate) version_rule: VersionRule<'a>,
    /// Whether the caller reads or changes the response's headers, which must then be in its map.
    pub(crate) edits_headers: bool,
    /// When the client's request began, if an authorizer was called.
    pub(crate) begun: Option<Instant>,
    /// The value of `x-hearth-authorization`, if an authorizer or a token allowed the request.
    pub(crate) authorization: Option<&'a str>,
}

/// How a request reached its function.
#[derive(Clone, Copy)]
pub(crate) enum Entry<'a> {
    Domain(&'a Domain),
    /// `/function/NAME`, with the chain of calls that led to it if a function is the caller.
    PlainUrl(Option<&'a Arc<Chain>>),
}

/// What selected the version of a request.
#[derive(Clone, Copy)]
pub(crate) enum VersionRule<'a> {
    /// The version does not change with a deploy.
    Fixed,
    Alias(&'a AliasName),
    /// The live release, if the function belongs to an application.
    Live,
}

impl ProxyTarget<'_> {
    /// Whether the function is shielded from slow clients.
    pub(super) fn is_buffered(&self) -> bool {
        self.domain().is_none_or(Domain::is_buffered)
    }

    pub(super) fn is_body_untimed(&self) -> bool {
        self.domain().is_none_or(Domain::is_body_untimed)
    }

    /// Whether the response names the node, the route and the timings.
    pub(super) fn has_debug_headers(&self) -> bool {
        self.domain().is_none_or(Domain::has_debug_headers)
    }

    pub(super) fn domain(&self) -> Option<&Domain> {
        match self.entry {
            Entry::Domain(domain) => Some(domain),
            Entry::PlainUrl(_) => None,
        }
    }

    pub(super) fn chain(&self) -> Option<Arc<Chain>> {
        match self.entry {
            Entry::Domain(_) => None,
            Entry::PlainUrl(chain) => chain.cloned(),
        }
    }

    /// The client's error for a failed call. Only an authenticated caller learns the cause.
    pub(super) fn error(&self, failed: FailedInvocation) -> Error {
        if self.domain().is_some() {
            return Error::function_call(failed);
        }
        let mut fields = HeaderMap::new();
        headers::describe_failed(&mut fields, &failed);
        Error::from(failed.failure).with_fields(fields)
    }

    /// The target for a request whose body has taken long to arrive. Its time starts now, and a deploy may have replaced
    /// its version.
    pub(super) fn renewed(&self, registry: &Registry, fields: &HeaderMap) -> Self {
        let space = self.space;
        let id = self.function_id;
        let version = match self.version_rule {
            VersionRule::Fixed => self.version,
            VersionRule::Live => registry.live_version(space, id),
            VersionRule::Alias(name) => match registry.alias(space, id, name) {
                Some(alias) if !leads_to(&alias.record, self.version) => {
                    let alias = Qualifier::Alias(name.clone());
                    qualified::resolve(registry, space, id, &alias, fields).unwrap_or(self.version)
                }
                _ => self.version,
            },
        };
        Self {
            version,
            begun: None,
            ..*self
        }
    }
}

/// Whether an alias sends any calls to a version. `None` stands for `$LATEST`.
pub(super) fn leads_to(alias: &Alias, version: Option<Version>) -> bool {
    match (&alias.target, version) {
        (Some(target), Some(version)) => {
            target.version == version
                || target.weights.contains_key(&version)
                || (target.canary.as_ref()).is_some_and(|canary| canary.version == version)
        }
        (target, version) => target.is_none() && version.is_none(),
    }
}
