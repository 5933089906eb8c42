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
    /// The record cannot be decoded.
    #[error("the record {key} is not a valid limit record")]
    Damaged {
        /// The record's key.
        key: String,
        /// The decoding error.
        #[source]
        source: serde_json::Error,
    },
}
