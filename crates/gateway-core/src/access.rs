//! Access checks for handlers that read the space of a call from its body or headers.

use accounts::{Caller, Scope};
use http::HeaderMap;
use protocol::Space;

use crate::error::Error;
use crate::headers;

/// Checks that a caller has this scope in a space.
///
/// # Errors
/// Returns 403, naming the space and the missing scope or role.
pub fn may(caller: &Caller, space: &Space, scope: Scope) -> Result<(), Error> {
    match caller.can_access(space, scope) {
        true => Ok(()),
        false if scope != Scope::Read && caller.is_viewer(space) => Err(Error::viewer(space)),
        false => Err(Error::not_allowed(space, scope)),
    }
}

/// Parses the `Space` header.
///
/// # Errors
/// Fails if the name is invalid.
pub fn named_space(fields: &HeaderMap) -> Result<Option<Space>, Error> {
    let Some(value) = fields.get(headers::SPACE).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    let name = String::from_utf8_lossy(value.as_bytes());
    let space = name.parse::<Space>();
    space
        .map(Some)
        .map_err(|error| Error::invalid(format!("Space header: {error}")))
}

/// The token in a value of `Authorization`.
pub fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked(7)?;
    scheme
        .eq_ignore_ascii_case(b"bearer ")
        .then(|| token.trim_ascii())
}
