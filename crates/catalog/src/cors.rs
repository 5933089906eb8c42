//! CORS configurations. Their paths must not conflict within a space and method.

use protocol::{CorsRecord, PathTree, Record};

use crate::records::known_record;
use crate::registry::Registry;
use crate::{Catalog, Change, Error, Guarded, Index, Previous, Rules, Versioned, guards};

impl Guarded for CorsRecord {}

impl Rules for CorsRecord {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        &registry.cors
    }

    async fn check(
        &self,
        previous: Option<&Previous<Self>>,
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        if let Some(previous) = previous {
            return check_identity(known_record(previous)?, self);
        }
        catalog
            .require_subscription_quota::<Self>(&self.space, change)
            .await?;
        let space = self.space.as_str();
        let method = self.method;
        let guard_key = guards::cors_paths(space, method);
        let guard = catalog.store.get(&guard_key).await?;
        // CORS configurations are few, so read them all from the store. The guard ensures that the list is still
        // complete at commit time.
        let prefix = Self::key_of(space, method.as_str());
        let all = catalog.store.list(&prefix).await?;
        let mut tree = PathTree::default();
        for entry in &all.entries {
            let other = Versioned::<Self>::read(entry);
            // Stored paths should not conflict. If two do, checking against the first is enough.
            if let Some(other) = other.filter(|other| other.record.method == method) {
                let _ = tree.add(&other.record.path, ());
            }
        }
        tree.check(&self.path).map_err(Error::path::<Self>)?;
        change.require_unchanged(guard_key.clone(), guard.as_ref());
        change.touch([guard_key]);
        Ok(())
    }
}

fn check_identity(before: &CorsRecord, after: &CorsRecord) -> Result<(), Error> {
    let fields = [
        ("Method", before.method == after.method),
        ("Path", before.path == after.path),
    ];
    match fields.into_iter().find(|(_, is_same)| !is_same) {
        Some((field, _)) => Err(Error::Identity {
            record: "CORS configuration",
            field,
        }),
        None => Ok(()),
    }
}
