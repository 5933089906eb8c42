//! Encrypts ("seals") and decrypts ("opens") opaque values for the config store with the cluster's data key.
//!
//! # Invariants
//!
//! - Decrypted values never appear in logs or `Debug` output, which are not protected like secrets.
//! - A sealed value is bound to its record's key, so copying it to another record does not reveal it.
//! - The store holds the data key only in wrapped form, so a copy of the store alone decrypts nothing.
//! - Nothing is sealed with a key that the store has lost, because other nodes could not open it.

mod data_key;
mod plaintext;
mod vault;

pub use data_key::DataKey;
pub use plaintext::Plaintext;
pub use vault::{Error, RECORD, Vault, find_secret_conflict};
