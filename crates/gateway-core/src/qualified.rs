//! Chooses the version of a function for a call that names a qualifier, as in `hello:prod`.

use catalog::Registry;
use http::HeaderMap;
use protocol::version::LATEST;
use protocol::{Failure, FunctionId, Qualifier, Space, Version};

use crate::error::Error;
use crate::headers;

/// Chooses the version that a call runs: by the alias's rules for the call's headers, else by its weights. `None` stands for
/// `$LATEST`.
///
/// # Errors
/// When the function has no such version or alias, or this node has not loaded them yet.
pub fn resolve(
    registry: &Registry,
    space: &Space,
    id: &FunctionId,
    qualifier: &Qualifier,
    fields: &HeaderMap,
) -> Result<Option<Version>, Failure> {
    if !registry.is_loaded {
        return Err(Error::not_loaded().into_failure());
    }
    let header = |name: &str| fields.get(name).map(http::HeaderValue::as_bytes);
    let version = registry.resolve(space, id, qualifier, header, rand::random());
    version.map_err(Failure::from)
}

/// Adds the header that names the version that ran.
pub fn set_version_header(fields: &mut HeaderMap, version: Option<Version>) {
    let value = match version {
        Some(version) => version.number().into(),
        None => http::HeaderValue::from_static(LATEST),
    };
    fields.insert(headers::VERSION, value);
}
