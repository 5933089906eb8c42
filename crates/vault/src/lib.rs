//! Encrypts ("seals") and decrypts ("opens") opaque values for the config store with the cluster's data key.
//!
//! # Invariants
//!
//! - Decrypted values never appear in logs or `Debug` output, which are not protected like secrets.
//! - A sealed value is bound to its record's key, so copying it to another record does not reveal it.
//! - The store holds the data key only in wrapped form, so a copy of the store alone decrypts nothing.
//! - [`Vault::key`] rereads the key whenever the store is reachable, because other nodes could not open a value sealed
//!   with a key that the store has lost.

mod data_key;
mod plaintext;
mod vault;

pub use data_key::DataKey;
pub use plaintext::Plaintext;
pub use vault::{Error, RECORD, Vault, find_secret_conflict};
