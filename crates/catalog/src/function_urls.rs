//! Rules for function URLs. A URL's function and alias must exist, and deleting either deletes the URL.

use protocol::{Alias, Function, FunctionUrl, Record};

use crate::registry::{Indexed, Registry};
use crate::{Catalog, Change, Error, Guarded, Index, Previous, Rules, Versioned, guards};

impl Indexed for FunctionUrl {
    const GAUGE: &'static str = "hearth_function_urls";
    type Entry = Versioned<Self>;

    fn index(stored: Versioned<Self>) -> Option<Versioned<Self>> {
        Some(stored)
    }

    fn stored(entry: &Versioned<Self>) -> Versioned<Self> {
        entry.clone()
    }

    fn global_id(entry: &Versioned<Self>) -> Option<&str> {
        Some(&entry.record.url_id)
    }
}

impl Guarded for FunctionUrl {}

impl Rules for FunctionUrl {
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
            Error::not_found::<Function>(id),
        );
        if let Some(alias) = &self.alias {
            let key = Alias::key_of(space, &Alias::id_of(id, alias.as_str()));
            change.require(key, Error::not_found::<Alias>(alias));
            // Touch the guard so that a concurrent deletion of the function retries and finds this URL.
            let guard = guards::numbers(space, id);
            let numbers = catalog.store.get(&guard).await?;
            change.touch_version_counter(guard, numbers.as_ref());
        }
        Ok(())
    }
}
