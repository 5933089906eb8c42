//! Versions of layers. A function has its own copy of what it needs of them, so they are in no registry.

use config::{Revision, retry_on_conflict};
use protocol::Record;
use protocol::package::LayerVersion;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::records::describe;
use crate::versioned::{damaged, parse};
use crate::{Catalog, Change, Error, Guarded, Versioned};

/// The prefix of the entries with the highest number that each layer ever had, so that no number is used twice.
pub(crate) const NUMBERS_PREFIX: &str = "layernumbers/";

#[derive(Serialize, Deserialize)]
struct VersionCounter {
    last: u32,
}

impl Guarded for LayerVersion {}

/// Publishes, reads and deletes the versions of Lambda layers.
#[derive(Debug, Clone, Copy)]
pub struct Layers<'a> {
    pub(crate) catalog: &'a Catalog,
}

impl Layers<'_> {
    /// Stores a layer under its next number, which replaces `layer.version`.
    ///
    /// # Errors
    /// [`Error`]; nothing is stored then.
    pub async fn publish(self, mut layer: LayerVersion) -> Result<LayerVersion, Error> {
        let numbers_key = format!("{NUMBERS_PREFIX}{}/{}", layer.space, layer.name);
        retry_on_conflict!(describe::<LayerVersion>(&layer.name), {
            let numbers = self.catalog.store.get(&numbers_key).await?;
            layer.version = match &numbers {
                None => 1,
                Some(entry) => parse(entry)
                    .and_then(|VersionCounter { last }| last.checked_add(1))
                    .ok_or_else(|| damaged(entry))?,
            };
            let mut change = Change::default();
            change.require_unchanged(numbers_key.clone(), numbers.as_ref());
            change.rewrite::<VersionCounter>(
                numbers_key.clone(),
                numbers.as_ref(),
                json!({"last": layer.version}).to_string(),
            );
            change.put(layer.key(), json!(layer).to_string());
            self.catalog
                .require_archive(&layer.space, &layer.content, &mut change)
                .await?;
            if let Some(packages) = self.catalog.packages() {
                let limit = (
                    packages.settings().layer_versions_max,
                    "packages.layer_versions_max",
                );
                self.catalog
                    .require_capacity::<LayerVersion>(&layer.space, limit, &mut change)
                    .await?;
            }
            if self.catalog.commit(change).await?.is_some() {
                return Ok(layer);
            }
        })
    }

    /// Reads a version of a layer.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn get(
        self,
        space: &str,
        name: &str,
        version: u32,
    ) -> Result<Option<Versioned<LayerVersion>>, Error> {
        let entry = self.catalog.store.get(&key(space, name, version)).await?;
        Ok(entry.as_ref().map(Versioned::expect).transpose()?)
    }

    /// Replaces the policy of a version that was read, and returns its new revision; `None` if it has changed or is gone.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn set_policy(
        self,
        stored: &Versioned<LayerVersion>,
        policy: Vec<String>,
    ) -> Result<Option<Revision>, Error> {
        let key = stored.record.key();
        let entry = self.catalog.store.get(&key).await?;
        let Some(entry) = entry.filter(|entry| entry.revision == stored.revision) else {
            return Ok(None);
        };
        let mut layer = LayerVersion::clone(&stored.record);
        layer.policy = policy;
        let mut change = Change::default();
        change.require_unchanged(key.clone(), Some(&entry));
        change.rewrite::<LayerVersion>(key, Some(&entry), json!(layer).to_string());
        self.catalog.commit(change).await
    }

    /// Reads the versions of all layers of a space; those of one layer follow each other, oldest first.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn list(self, space: &str) -> Result<Vec<Versioned<LayerVersion>>, Error> {
        self.catalog.list_stored(space).await
    }

    /// Deletes a version of a layer, if it exists. Functions that have it keep it.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn delete(self, space: &str, name: &str, version: u32) -> Result<(), Error> {
        self.catalog
            .store
            .delete(&key(space, name, version), None)
            .await?;
        Ok(())
    }

    /// Deletes all layers of a space, with their numbers.
    ///
    /// # Errors
    /// When the store fails; some may be left then.
    pub async fn delete_all(self, space: &str) -> Result<(), Error> {
        for prefix in [LayerVersion::PREFIX, NUMBERS_PREFIX] {
            for entry in self
                .catalog
                .store
                .list(&format!("{prefix}{space}/"))
                .await?
                .entries
            {
                self.catalog.store.delete(&entry.key, None).await?;
            }
        }
        Ok(())
    }
}

fn key(space: &str, name: &str, version: u32) -> String {
    LayerVersion::key_of(space, &LayerVersion::id_of(name, version))
}
