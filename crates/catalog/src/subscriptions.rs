//! Rules for subscriptions. The function, alias, authorizer and event type must exist, and the paths of synchronous
//! subscriptions must not conflict.

use std::sync::Arc;

use bytes::Bytes;
use protocol::domain::restriction::StoredForm;
use protocol::path::PathConflict;
use protocol::subscription::Mode;
use protocol::{EventTypeRecord, Function, PathTree, Record, Subscription};
use serde::Serialize;
use store::{Entry, Revision};

use crate::access::{AccessRules, Privilege};
use crate::records::known_record;
use crate::registry::Registry;
use crate::registry::subscriptions::{created_at, find_user};
use crate::{
    CATCH_UP, Catalog, Change, Error, Guarded, Index, Previous, Rules, Versioned, alias_targets,
    guards,
};

/// A subscription as it is stored, with a field that no API shows.
#[derive(Serialize)]
struct StoredSubscription<'a> {
    #[serde(flatten)]
    subscription: StoredForm<'a, Subscription>,
    /// The revision at which it was created; set from the first update on.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<Revision>,
}

impl Guarded for Subscription {
    fn guards(&self) -> Vec<String> {
        let space = self.space.as_str();
        let uses = self.functions();
        let uses = uses.map(|function_id| guards::uses(space, function_id.as_str()));
        let types = self
            .is_typed()
            .then(|| guards::types(space, self.event.as_str()));
        let paths = self
            .http_method()
            .map(|method| guards::paths(space, method));
        uses.chain(types).chain(paths).collect()
    }
}

impl Rules for Subscription {
    fn grants(&self, _: Option<&Self>, _: &AccessRules) -> Option<Privilege> {
        Privilege::of_subscription(self)
    }

    fn index(registry: &Registry) -> &dyn Index<Self> {
        &registry.subscriptions
    }

    fn fill_defaults(&mut self, previous: Option<&Self>) {
        self.fill_when_full(previous);
    }

    fn is_exclusive(&self) -> bool {
        self.answers()
    }

    fn encode(&self, previous: Option<&Previous<Self>>) -> Bytes {
        let stored = StoredSubscription {
            subscription: StoredForm(self),
            created: previous.map(|previous| created_at(&previous.entry)),
        };
        let value = serde_json::to_vec(&stored).expect("a record has string keys only");
        value.into()
    }

    /// The key is taken either by the same ID, or by a subscription of the other dialect with the same path.
    fn refuse_existing(&self, existing: &Entry) -> Error {
        match Versioned::<Self>::read(existing) {
            Some(other) if !other.is(self.subscription_id.as_str()) => {
                let route = self.path.clone();
                Error::path::<Self>(PathConflict::Exists { route })
            }
            _ => Error::exists::<Self>(&self.subscription_id),
        }
    }

    /// Checks in the same order as Event Gateway: path, event type, function, authorizer.
    async fn check(
        &self,
        previous: Option<&Previous<Self>>,
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        let space = self.space.as_str();
        match previous {
            Some(previous) => check_identity(known_record(previous)?, self)?,
            None => {
                catalog
                    .require_subscription_quota::<Self>(&self.space, change)
                    .await?;
                require_path(catalog, self, change).await?;
                if self.is_typed() {
                    let name = self.event.as_str();
                    let unknown = Error::UnknownEventType(name.to_owned());
                    change.require(EventTypeRecord::key_of(space, name), unknown);
                }
            }
        }
        let function_id = self.function_id.as_str();
        let unknown = Error::UnknownFunction(function_id.to_owned());
        change.require(Function::key_of(space, function_id), unknown);
        if let Some(alias) = &self.alias {
            let target = (&self.function_id, alias);
            alias_targets::require_alias(catalog, space, target, "alias", change).await?;
        }
        if let Some(authorizer) = &self.authorizer_id {
            let unknown = Error::UnknownSubscriptionAuthorizer(authorizer.to_string());
            change.require(Function::key_of(space, authorizer.as_str()), unknown);
        }
        Ok(())
    }
}

/// The guard of the paths with which a subscription must not conflict.
fn path_guard(subscription: &Subscription) -> Option<String> {
    let space = subscription.space.as_str();
    match subscription.http_method() {
        Some(method) => Some(guards::paths(space, method)),
        None if subscription.mode == Some(Mode::Sync) => {
            Some(guards::types(space, subscription.event.as_str()))
        }
        None => None,
    }
}

/// The fields that make up the id of a subscription cannot change.
fn check_identity(before: &Subscription, after: &Subscription) -> Result<(), Error> {
    let event = if before.is_typed() {
        "EventType"
    } else {
        "Event"
    };
    let fields = [
        ("Type", before.mode == after.mode),
        (event, before.event == after.event),
        ("FunctionID", before.function_id == after.function_id),
        ("Path", before.path == after.path),
        ("Method", before.method == after.method),
    ];
    match fields.into_iter().find(|(_, is_same)| !is_same) {
        Some((field, _)) => Err(Error::Identity {
            record: "subscription",
            field,
        }),
        None => Ok(()),
    }
}

/// Requires that the path of a new subscription does not conflict with another one when it is stored.
async fn require_path(
    catalog: &Catalog,
    subscription: &Subscription,
    change: &mut Change,
) -> Result<(), Error> {
    let Some(guard_key) = path_guard(subscription) else {
        return Ok(());
    };
    let guard = catalog.store.get(&guard_key).await?;
    let checked = match &guard {
        Some(guard) => check_path(catalog, subscription, guard.revision).await?,
        None => PathTree::<()>::default().check(&subscription.path),
    };
    checked.map_err(Error::path::<Subscription>)?;
    change.require_unchanged(guard_key, guard.as_ref());
    Ok(())
}

/// Checks a path for conflicts within its space, method and event, as of the guard's revision or later.
async fn check_path(
    catalog: &Catalog,
    subscription: &Subscription,
    guard: Revision,
) -> Result<Result<(), PathConflict>, Error> {
    let path = &subscription.path;
    if catalog.reaches::<Subscription>(guard, CATCH_UP).await {
        let registry = catalog.registry.load();
        return Ok(match registry.subscriptions.sibling_paths(subscription) {
            Some(tree) => tree.check(path),
            None => PathTree::<()>::default().check(path),
        });
    }
    let key = subscription.key();
    let all_paths = key.rfind(',').map_or("", |comma| &key[..=comma]);
    let listing = catalog.store.list(all_paths).await?;
    let mut tree = PathTree::default();
    // Stored paths should not conflict. If two do, checking against the first is enough.
    for other in listing
        .entries
        .iter()
        .filter_map(Versioned::<Subscription>::read)
    {
        let _ = tree.add(&other.record.path, ());
    }
    Ok(tree.check(path))
}

/// Finds a subscription that needs a function, as of the revision of its guard or later.
pub(crate) async fn user_of_function(
    catalog: &Catalog,
    space: &str,
    function_id: &str,
    guard: Revision,
) -> Result<Option<Arc<Subscription>>, Error> {
    let (Ok(in_space), Ok(function_id)) = (space.parse(), function_id.parse()) else {
        return Ok(None);
    };
    if catalog.reaches::<Subscription>(guard, CATCH_UP).await {
        let registry = catalog.registry.load();
        let user = registry.subscriptions.uses(&in_space, &function_id);
        return Ok(user.cloned());
    }
    let all = catalog.list_stored::<Subscription>(space).await?;
    let all = all.iter().map(|stored| &stored.record);
    Ok(find_user(all, &function_id).cloned())
}
