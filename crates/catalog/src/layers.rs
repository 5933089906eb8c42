//! Lambda layer versions. Functions copy what they need from a layer, so layers are not in the registry.

use protocol::Record;
use protocol::package::LayerVersion;
use serde::{Deserialize, Serialize};
use serde_json::json;
use store::{Revision, retry_on_conflict};

use crate::records::describe;
use crate::{Catalog, Change, Error, Guarded, Versioned};

/// The key prefix of the layers' version counters, which ensure that no number is reused.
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
    /// Stores a layer under its next version number, ignoring `layer.version`.
    ///
    /// # Errors
    /// Fails without storing anything if the archive is missing or the space has too many layer versions.
    pub async fn publish(self, mut layer: LayerVersion) -> Result<LayerVersion, Error> {
        let numbers_key = format!("{NUMBERS_PREFIX}{}/{}", layer.space, layer.name);
        retry_on_conflict!(describe::<LayerVersion>(&layer.name), {
            let numbers = self.catalog.store.get(&numbers_key).await?;
            layer.version = match &numbers {
                None => 1,
                Some(entry) => entry
                    .decode()
                    .ok()
                    .and_then(|VersionCounter { last }| last.checked_add(1))
                    .ok_or_else(|| store::Error::damaged(&entry.key))?,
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

    /// Reads a layer version.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn get(
        self,
        space: &str,
        name: &str,
        version: u32,
    ) -> Result<Option<Versioned<LayerVersion>>, Error> {
        let entry = self.catalog.store.get(&key(space, name, version)).await?;
        Ok(entry.as_ref().map(Versioned::expect).transpose()?)
    }

    /// Replaces the policy of a layer version and returns the new revision, or `None` if the version was changed or
    /// deleted.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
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

    /// Lists the intact layer versions in a space, grouped by layer, oldest first.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn list(self, space: &str) -> Result<Vec<Versioned<LayerVersion>>, Error> {
        let prefix = LayerVersion::prefix_of(space);
        let listing = self.catalog.store.list(&prefix).await?;
        Ok(Versioned::read_intact(&listing))
    }

    /// Deletes a layer version if it exists. Functions that use it are unaffected.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn delete(self, space: &str, name: &str, version: u32) -> Result<(), Error> {
        self.catalog
            .store
            .delete(&key(space, name, version), None)
            .await?;
        Ok(())
    }

    /// Deletes all layers in a space, and their version counters.
    ///
    /// # Errors
    /// Fails if the store is unavailable, possibly after deleting some layers.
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
