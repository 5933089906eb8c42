//! What the records of a cluster's configuration have in common: their keys in the store, and their names in messages.

use std::borrow::Borrow;
use std::fmt::{Debug, Display};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::id::Space;

/// A record of the cluster's configuration, stored as JSON.
pub trait Record: Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The key prefix of all records of this kind; it ends with a slash.
    const PREFIX: &'static str;

    /// The name of such a record in messages.
    const NOUN: &'static str;

    /// Identifies a record within its space.
    type Id: Borrow<str> + Clone + Debug + Display + Ord + Send + Sync;

    /// The space of the record.
    fn space(&self) -> &Space;

    /// The record's ID within the space.
    fn id(&self) -> Self::Id;

    /// Whether the ID matches the other fields, for kinds of records that derive it from them.
    fn has_derived_id(&self) -> bool {
        true
    }

    /// The store key for this ID. The ID may come from a client, so it need not be valid.
    fn key_of(space: &str, id: &str) -> String {
        format!("{}{space}/{id}", Self::PREFIX)
    }

    /// The key of this record.
    fn key(&self) -> String {
        Self::key_of(self.space().as_str(), self.id().borrow())
    }

    /// The key prefix of all records of a space.
    fn prefix_of(space: &str) -> String {
        format!("{}{space}/", Self::PREFIX)
    }
}
