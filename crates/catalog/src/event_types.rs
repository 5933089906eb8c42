//! Rules for event types. The authorizer must exist in the same space, and a type cannot be deleted while a
//! subscription uses it.

use protocol::{EventTypeRecord, Function, Record, Subscription};
use store::Revision;

use crate::registry::Registry;
use crate::{CATCH_UP, Catalog, Change, Error, Guarded, Index, Previous, Rules, guards};

impl Guarded for EventTypeRecord {
    fn guards(&self) -> Vec<String> {
        let authorizer = self.authorizer_id.as_ref();
        let guard = authorizer.map(|id| guards::authorizes(self.space.as_str(), id.as_str()));
        guard.into_iter().collect()
    }
}

impl Rules for EventTypeRecord {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        registry.table::<Self>()
    }

    async fn check(
        &self,
        previous: Option<&Previous<Self>>,
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        if previous.is_none() {
            catalog
                .require_subscription_quota::<Self>(&self.space, change)
                .await?;
        }
        if let Some(authorizer) = &self.authorizer_id {
            let key = Function::key_of(self.space.as_str(), authorizer.as_str());
            change.require(key, Error::UnknownAuthorizer);
        }
        Ok(())
    }

    async fn check_delete(
        (space, name): (&str, &str),
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        let guard_key = guards::types(space, name);
        let guard = catalog.store.get(&guard_key).await?;
        if let Some(guard) = &guard {
            if is_type_used(catalog, space, name, guard.revision).await? {
                return Err(Error::in_use::<Self>(
                    "Event type cannot be deleted because there are subscriptions using it.",
                ));
            }
            change.delete(guard_key.clone());
        }
        change.require_unchanged(guard_key, guard.as_ref());
        Ok(())
    }
}

/// Whether a typed subscription is for an event type, as of the revision of its guard or later.
async fn is_type_used(
    catalog: &Catalog,
    space: &str,
    name: &str,
    guard: Revision,
) -> Result<bool, Error> {
    if catalog.reaches::<Subscription>(guard, CATCH_UP).await {
        let (Ok(space), Ok(name)) = (space.parse(), name.parse()) else {
            return Ok(false);
        };
        let registry = catalog.registry.load();
        return Ok(registry.subscriptions.uses_event_type(&space, &name));
    }
    let all = catalog.list_stored::<Subscription>(space).await?;
    let mut all = all.iter().map(|stored| &stored.record);
    Ok(all.any(|subscription| subscription.is_typed() && subscription.event.as_str() == name))
}

/// The event type that a function authorizes, as of the revision of its guard or later.
pub(crate) async fn authorized_type(
    catalog: &Catalog,
    space: &str,
    function_id: &str,
    guard: Revision,
) -> Result<Option<String>, Error> {
    let naming = catalog.naming(
        space,
        function_id,
        guard,
        Registry::table::<EventTypeRecord>,
    );
    let event_type = naming.await?.into_iter().next();
    Ok(event_type.map(|stored| stored.record.name.to_string()))
}
