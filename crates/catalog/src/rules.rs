//! Hooks with which each kind of record customizes the catalog's generic operations.

use bytes::Bytes;
use protocol::Record;
use store::{Entry, Revision};

use crate::access::{AccessRules, Privilege};
use crate::registry::Registry;
use crate::{Catalog, Change, Error, Versioned};

/// The entry that a change finds in the store.
#[derive(Debug)]
pub struct Previous<R> {
    /// The entry.
    pub(crate) entry: Entry,
    /// The parsed record, or `None` if it is unreadable.
    pub(crate) stored: Option<Versioned<R>>,
}

impl<R: Record> Previous<R> {
    pub(crate) fn record(&self) -> Option<&R> {
        self.stored.as_ref().map(|stored| &*stored.record)
    }
}

/// The records of one kind in this node's registry.
pub trait Index<R> {
    /// The store revision up to which it is complete.
    fn revision(&self) -> Revision;

    /// Finds a record.
    fn find(&self, space: &str, id: &str) -> Option<Versioned<R>>;

    /// The records of a space, by key.
    fn in_space(&self, space: &str) -> Vec<Versioned<R>>;
}

/// A record with guards: store entries whose revision changes whenever such a record is added or removed.
pub trait Guarded: Record {
    /// The keys of its guards, without duplicates.
    fn guards(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The rules of a kind of record. They are checked in each attempt to change the store.
pub trait Rules: Guarded {
    /// The index of the records in this node's registry.
    fn index(registry: &Registry) -> &dyn Index<Self>;

    /// Whether this node should serialize such changes, because concurrent ones would all conflict.
    fn is_exclusive(&self) -> bool {
        false
    }

    /// The value to store.
    fn encode(&self, _previous: Option<&Previous<Self>>) -> Bytes {
        let value = serde_json::to_vec(self).expect("a record has string keys only");
        value.into()
    }

    /// The error to return if the record's key already exists.
    fn refuse_existing(&self, _existing: &Entry) -> Error {
        Error::exists::<Self>(self.id())
    }

    /// Completes a record before it is stored. Runs once, even if the change is retried.
    fn prepare(&mut self, _catalog: &Catalog) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Checks a record that replaces a previous one without being prepared again.
    fn check_adjusted(
        &self,
        _previous: Option<&Self>,
        _catalog: &Catalog,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// The privilege that storing this record would grant. Only admins may store such a record.
    fn grants(&self, _previous: Option<&Self>, _rules: &AccessRules) -> Option<Privilege> {
        None
    }

    /// A limit that this record raises above the maximum for members. Unlike [`Rules::grants`], this does not make its
    /// code privileged.
    fn exceeds_member_limit(&self, _previous: Option<&Self>) -> Option<Privilege> {
        None
    }

    /// Copies the state that neither updates nor releases may change.
    fn inherit_state(&mut self, _previous: &Self) {}

    /// Fills in fields that the client left out, for a record that is created or that replaces a previous one.
    fn fill_defaults(&mut self, _previous: Option<&Self>) {}

    /// Checks a record that is created, or that replaces a previous one, and adds the preconditions of storing it.
    fn check(
        &self,
        _previous: Option<&Previous<Self>>,
        _change: &mut Change,
        _catalog: &Catalog,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Waits for anything besides the index that this node needs before it can use the record.
    fn wait_until_usable(&self, _catalog: &Catalog) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Checks that a record can be deleted, and adds the preconditions and the further records to delete.
    fn check_delete(
        _place: (&str, &str),
        _change: &mut Change,
        _catalog: &Catalog,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Deletes the dependent records that did not fit into the first transaction.
    fn delete_remaining(
        _place: (&str, &str),
        _catalog: &Catalog,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }
}
