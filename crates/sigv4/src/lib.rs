//! Verifies AWS Signature Version 4. This reads requests before their caller is known, so no input may make it panic.
//!
//! Follows <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html> for services other than
//! S3: the path is encoded twice. A request passes [`RequestSignature::read`], [`RequestSignature::check`] and [`RequestSignature::verify`], in this order.

mod canonical;
mod claim;
mod time;

pub use claim::RequestSignature;

/// Why a signature is rejected. The messages follow AWS's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Part of the signature is missing or malformed.
    #[error("{0}")]
    Incomplete(String),
    /// The signature does not match the request, time or key.
    #[error("{0}")]
    Mismatch(String),
}
