//! Rules for event source mappings. The function must exist and can map each queue only once. Deleting it deletes its
//! mappings.

use protocol::{EventSourceMapping, Function, Record};

use crate::registry::{Indexed, Registry};
use crate::{Catalog, Change, Error, Guarded, Index, Previous, Rules, Versioned, guards};

/// The maximum number of mappings per function. They are deleted in the same transaction as the function, which must
/// fit etcd's operation limit.
const PER_FUNCTION_MAX: usize = 50;

impl Indexed for EventSourceMapping {
    const GAUGE: &'static str = "hearth_event_source_mappings";
    type Entry = Versioned<Self>;

    fn index(stored: Versioned<Self>) -> Option<Versioned<Self>> {
        Some(stored)
    }

    fn stored(entry: &Versioned<Self>) -> Versioned<Self> {
        entry.clone()
    }
}

impl Guarded for EventSourceMapping {
    fn guards(&self) -> Vec<String> {
        vec![guards::feeds(
            self.space.as_str(),
            self.function_id.as_str(),
        )]
    }
}

impl Rules for EventSourceMapping {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        registry.table::<Self>()
    }

    async fn check(
        &self,
        _previous: Option<&Previous<Self>>,
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        let space = self.space.as_str();
        let id = self.function_id.as_str();
        change.require(
            Function::key_of(space, id),
            Error::UnknownFunction(id.to_owned()),
        );
        let mut others = mappings_of(catalog, space, id, change).await?;
        others.retain(|other| other.record.uuid != self.uuid);
        let mut records = others.iter().map(|other| &other.record);
        if let Some(same) =
            records.find(|other| other.queue == self.queue && other.qualifier == self.qualifier)
        {
            return Err(Error::in_use::<Self>(format!(
                "An event source mapping with SQS arn (\" {} \") and function (\" {id} \") already exists. Please update or delete the existing mapping with UUID {}",
                self.queue, same.uuid
            )));
        }
        if others.len() >= PER_FUNCTION_MAX {
            return Err(Error::in_use::<Self>(format!(
                "function {id} has {PER_FUNCTION_MAX} event source mappings, the maximum"
            )));
        }
        // Touch the guard on updates too, because changing the qualifier can create a duplicate.
        change.touch(self.guards());
        Ok(())
    }
}

/// Adds the deletion of a function's mappings to the change that deletes the function.
pub(crate) async fn delete_mappings_with(
    catalog: &Catalog,
    space: &str,
    id: &str,
    change: &mut Change,
) -> Result<(), Error> {
    for mapping in mappings_of(catalog, space, id, change).await? {
        change.delete(mapping.record.key());
    }
    change.delete(guards::feeds(space, id));
    Ok(())
}

/// Reads the mappings of a function, and requires that they are the same when the change is stored.
async fn mappings_of(
    catalog: &Catalog,
    space: &str,
    id: &str,
    change: &mut Change,
) -> Result<Vec<Versioned<EventSourceMapping>>, Error> {
    let key = guards::feeds(space, id);
    let guard = catalog.store.get(&key).await?;
    change.require_unchanged(key, guard.as_ref());
    if guard.is_none() {
        return Ok(Vec::new());
    }
    let mut all = catalog.list_stored::<EventSourceMapping>(space).await?;
    all.retain(|stored| stored.record.function_id.as_str() == id);
    Ok(all)
}
