//! Rules for records that refer to an alias: the alias must exist, and cannot be deleted while it is referenced.

use protocol::{Alias, AliasName, Function, FunctionId, Record, ScheduleRecord, Subscription};

use crate::{Catalog, Change, Error, VersionError, Versioned, guards};

/// Requires that an alias exists when the change commits. `field` names the referring field in the error.
pub(crate) async fn require_alias(
    catalog: &Catalog,
    space: &str,
    (id, name): (&FunctionId, &AliasName),
    field: &str,
    change: &mut Change,
) -> Result<(), Error> {
    let key = Alias::key_of(space, &Alias::id_of(id.as_str(), name.as_str()));
    let unknown = VersionError::UnknownAlias {
        field: field.to_owned(),
        name: name.clone(),
        function: id.to_string(),
    };
    change.require(key, unknown.into());
    // Touch the guard so that a concurrent deletion of the alias rechecks its users. etcd rejects two writes to one
    // key.
    let guard = guards::numbers(space, id.as_str());
    let mut writes = change.transaction.writes.iter();
    if writes.all(|write| write.key() != guard) {
        let numbers = catalog.store.get(&guard).await?;
        change.touch_version_counter(guard, numbers.as_ref());
    }
    Ok(())
}

/// Checks that no record refers to an alias. The caller must already have read the guard of the function's aliases.
pub(crate) async fn check_alias_unused(catalog: &Catalog, alias: &Alias) -> Result<(), Error> {
    let space = alias.space.as_str();
    let wanted = (Some(&alias.function_id), Some(&alias.name));
    let (subscription, schedule, function) = tokio::try_join!(
        find_record(catalog, space, |record: &Subscription| {
            (Some(&record.function_id), record.alias.as_ref()) == wanted
        }),
        find_record(catalog, space, |record: &ScheduleRecord| {
            (record.function_id.as_ref(), record.alias.as_ref()) == wanted
        }),
        find_record(catalog, space, |record: &Function| {
            let mut named = record.destination_aliases();
            named.any(|(_, id, name)| (Some(id), Some(name)) == wanted)
        }),
    )?;
    let user = subscription
        .map(|id| format!("subscription {id}"))
        .or_else(|| schedule.map(|id| format!("schedule {id}")))
        .or_else(|| function.map(|id| format!("a destination of function {id}")));
    let Some(user) = user else {
        return Ok(());
    };
    let function = alias.function_id.to_string();
    let name = alias.name.clone();
    Err(VersionError::AliasInUse {
        function,
        name,
        user,
    }
    .into())
}

/// Finds the id of a record of a space in the store. Unreadable records call nothing, and are skipped.
async fn find_record<R: Record>(
    catalog: &Catalog,
    space: &str,
    is_wanted: impl Fn(&R) -> bool + Send,
) -> Result<Option<R::Id>, Error> {
    let listing = catalog.store.list(&R::prefix_of(space)).await?;
    let mut records = listing.entries.iter().filter_map(Versioned::<R>::read);
    let found = records.find(|stored| is_wanted(&*stored.record));
    Ok(found.map(|stored| stored.record.id()))
}
