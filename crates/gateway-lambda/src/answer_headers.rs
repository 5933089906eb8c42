//! The response headers that report how an invocation ran.

use http::HeaderName;

/// The version that ran.
pub(crate) const EXECUTED_VERSION: HeaderName = HeaderName::from_static("x-amz-executed-version");
/// Set if the function itself failed. Replies from functions with the `lambda` contract carry it too.
pub(crate) const FUNCTION_ERROR: HeaderName = HeaderName::from_static("x-amz-function-error");
