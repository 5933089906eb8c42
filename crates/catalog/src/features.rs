//! Rejects the use of a feature until all nodes support it.

use protocol::{Feature, Record};

use crate::{Capabilities, Catalog};

/// Some nodes run a Hearth version that lacks a feature.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} needs a later version of Hearth on {}: upgrade all nodes first",
    .feature.name(),
    .nodes.join(", ")
)]
pub struct UnsupportedFeature {
    feature: Feature,
    nodes: Vec<String>,
}

/// Checks that all nodes support the features.
pub(crate) fn require_features(
    cluster: &dyn Capabilities,
    features: impl IntoIterator<Item = Feature>,
) -> Result<(), UnsupportedFeature> {
    features.into_iter().try_for_each(|feature| {
        let nodes = cluster.nodes_without(feature);
        if nodes.is_empty() {
            return Ok(());
        }
        Err(UnsupportedFeature { feature, nodes })
    })
}

impl Catalog {
    /// Checks that all nodes support the features.
    ///
    /// # Errors
    /// Fails with the names of the nodes that lack a feature.
    pub fn require_features(
        &self,
        features: impl IntoIterator<Item = Feature>,
    ) -> Result<(), crate::Error> {
        Ok(require_features(&*self.cluster, features)?)
    }

    /// Checks only the features that are new to a record, so that existing records stay editable after an older node
    /// joins.
    pub(crate) fn require_new_features<R: Record>(
        &self,
        record: &R,
        previous: Option<&R>,
    ) -> Result<(), UnsupportedFeature> {
        let mut features = record.features();
        let used = previous.map(R::features).unwrap_or_default();
        features.retain(|feature| !used.contains(feature));
        require_features(&*self.cluster, features)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use boxed_async::boxed_async;
    use protocol::{ErrorCode, Failure, Function};
    use serde_json::{Value, json};
    use store::{MemoryStore, Store};

    use super::*;
    use crate::Backup;
    use crate::testing::{TestCatalog, vault};

    #[derive(Debug, Default)]
    struct Nodes {
        are_upgraded: AtomicBool,
        has_memory_queue: AtomicBool,
    }

    #[boxed_async]
    impl Capabilities for Nodes {
        async fn resolve_image(&self, _: &str) -> Result<String, Failure> {
            Ok("sha256:0".to_owned())
        }

        async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
            self.resolve_image(image).await
        }

        fn nodes_without(&self, _: Feature) -> Vec<String> {
            let is_mixed = !self.are_upgraded.load(Ordering::Relaxed);
            let names = ["n2", "n3"].into_iter().filter(|_| is_mixed);
            names.map(str::to_owned).collect()
        }

        fn has_durable_queue(&self) -> bool {
            !self.has_memory_queue.load(Ordering::Relaxed)
        }

        fn allows_processes(&self) -> bool {
            false
        }
    }

    fn start() -> (TestCatalog, Arc<Nodes>, Arc<dyn Store>) {
        let nodes = Arc::new(Nodes::default());
        let store = Arc::new(MemoryStore::new());
        let node = TestCatalog::start_with(store.clone(), nodes.clone());
        (node, nodes, store)
    }

    fn function(limits: &Value, delivery: &Value) -> Function {
        let body = json!({"type": "container", "provider": {"image": "a"}, "limits": limits, "delivery": delivery});
        Function::parse("default", Some("f"), body.to_string().as_bytes()).unwrap()
    }

    #[tokio::test]
    async fn feature_is_refused_until_all_nodes_support_it() {
        let (node, nodes, _) = start();
        let catalog = &node.catalog;
        let none = Value::Null;
        let with_disk = |mb: u32| function(&json!({"diskMb": mb}), &none);
        let refused = catalog.create(with_disk(64)).await.unwrap_err();
        assert_eq!(refused.code(), ErrorCode::Conflict);
        assert_eq!(
            refused.to_string(),
            "limits.diskMb needs a later version of Hearth on n2, n3: upgrade all nodes first"
        );
        // Defaults do not count as using a feature.
        catalog.create(function(&none, &none)).await.unwrap();
        let with_hops = function(&none, &json!({"hopsMax": 5}));
        let refused = catalog.update(with_hops, None).await.unwrap_err();
        assert!(refused.to_string().starts_with("delivery.hopsMax needs"));

        nodes.are_upgraded.store(true, Ordering::Relaxed);
        catalog.update(with_disk(64), None).await.unwrap();
        nodes.are_upgraded.store(false, Ordering::Relaxed);
        catalog.update(with_disk(128), None).await.unwrap();
    }

    #[tokio::test]
    async fn function_from_before_the_upgrade_gets_a_user_namespace_only_on_request() {
        let (node, nodes, _) = start();
        let catalog = &node.catalog;
        let plain = || function(&Value::Null, &Value::Null);
        let mut asking = plain();
        asking.sandbox.get_or_insert_default().user_namespace = Some(true);
        let refused = catalog.create(asking.clone()).await.unwrap_err();
        assert!(
            refused
                .to_string()
                .starts_with("sandbox.userNamespace needs")
        );
        assert_eq!(catalog.create(plain()).await.unwrap().record.sandbox, None);

        nodes.are_upgraded.store(true, Ordering::Relaxed);
        let updated = catalog.update(plain(), None).await.unwrap();
        assert_eq!(updated.record.sandbox, None);
        catalog.update(asking, None).await.unwrap();
        nodes.are_upgraded.store(false, Ordering::Relaxed);
        let updated = catalog.update(plain(), None).await.unwrap();
        assert!(updated.record.has_user_namespace());
    }

    #[tokio::test]
    async fn groups_need_a_durable_queue() {
        let (node, nodes, _) = start();
        let ordered = || function(&Value::Null, &json!({"concurrentPerGroup": 1}));
        nodes.are_upgraded.store(true, Ordering::Relaxed);
        nodes.has_memory_queue.store(true, Ordering::Relaxed);
        let refused = node.catalog.create(ordered()).await.unwrap_err();
        assert!(refused.to_string().contains("queue.backend is memory"));
        nodes.has_memory_queue.store(false, Ordering::Relaxed);
        node.catalog.create(ordered()).await.unwrap();
    }

    #[tokio::test]
    async fn pause_needs_all_nodes_and_resuming_does_not() {
        let (node, nodes, _) = start();
        let catalog = &node.catalog;
        catalog
            .create(function(&Value::Null, &Value::Null))
            .await
            .unwrap();
        let refused = catalog.set_paused("default", "f", true).await.unwrap_err();
        assert!(refused.to_string().starts_with("paused needs"), "{refused}");
        nodes.are_upgraded.store(true, Ordering::Relaxed);
        catalog.set_paused("default", "f", true).await.unwrap();
        nodes.are_upgraded.store(false, Ordering::Relaxed);
        let resumed = catalog.set_paused("default", "f", false).await.unwrap();
        assert!(!resumed.record.is_paused());
    }

    #[tokio::test]
    async fn import_with_an_unsupported_feature_writes_nothing() {
        let (node, nodes, store) = start();
        let backup = Backup::new(Arc::clone(&store), vault(&store)).with_nodes_of(&node.catalog);
        let record = function(&json!({"diskMb": 64}), &Value::Null);
        let records = [(record.key(), json!(record))].into();
        let refused = backup.import(&records, "hearth", None).await.unwrap_err();
        assert!(refused.to_string().contains("on n2, n3"), "{refused}");
        assert_eq!(store.get(&record.key()).await.unwrap(), None);
        nodes.are_upgraded.store(true, Ordering::Relaxed);
        let imported = backup.import(&records, "hearth", None).await.unwrap();
        assert_eq!(imported.written, 1);
    }
}
