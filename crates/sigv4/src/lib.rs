//! Verifies AWS Signature Version 4. This reads requests before their caller is known, so no input may make it panic.
//!
//! Follows <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html> for services other than
//! S3: the path is encoded twice. A request passes [`RequestSignature::read`], [`RequestSignature::check`] and [`RequestSignature::verify`], in this order.

mod canonical;
mod claim;
mod time;

pub use claim::RequestSignature;

/// Why a signature is refused, in the words of AWS.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A part of it is missing or malformed.
    #[error("{0}")]
    Incomplete(String),
    /// It does not fit the request, the time or the key.
    #[error("{0}")]
    Mismatch(String),
}
