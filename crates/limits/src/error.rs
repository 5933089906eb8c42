//! Why a limit could not be settled with the store.

/// Why a settlement failed. The node keeps admitting calls within its local allowance.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// A store operation failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// Other nodes changed the record at each try.
    #[error(transparent)]
    Contended(#[from] store::retry::ContentionError),
    /// The record with this key cannot be decoded.
    #[error("the record {0} is not a valid limit record")]
    Damaged(String),
}
