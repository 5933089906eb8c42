//! The headers by which the answer of an invocation says how it ran.

use http::HeaderName;

/// The version that ran.
pub(crate) const EXECUTED_VERSION: HeaderName = HeaderName::from_static("x-amz-executed-version");
/// Set if the function itself failed. The replies of functions that use Lambda's own contract have it too.
pub(crate) const FUNCTION_ERROR: HeaderName = HeaderName::from_static("x-amz-function-error");
