//! Seals values for the config store.
//!
//! Invariants: opened values are never logged or shown in `Debug`; a sealed value opens only under the key of the record that it
//! was sealed for; the data key is in the store wrapped only. This crate knows neither HTTP nor the meaning of the values.

mod data_key;
mod plaintext;
mod vault;

pub use data_key::DataKey;
pub use plaintext::Plaintext;
pub use vault::{Error, RECORD, Vault, find_secret_conflict};
