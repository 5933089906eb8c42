//! A standalone catalog and registry for tests. They need only a store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use config::Keyring;
use config::settings::{SchedulesSettings, SecretsSettings};
use protocol::{
    Component, Effect, ErrorCode, Failure, Function, SecretName, SecretRecord, Space, Subscription,
};
use store::{Revision, Store};
use tokio::sync::{mpsc, watch};
use tokio_util::task::TaskTracker;
use vault::{Plaintext, Vault};

use crate::registry::follow::{Source, Updater, follow};
use crate::registry::subscriptions::GroupKey;
use crate::registry::{RegisteredFunction, Registry, Subscribed};
use crate::snapshot::{Publisher, Reader};
use crate::{Capabilities, Catalog, Error, WrittenRecord};

/// A catalog and the registry that it waits for. Functions of type `process` are allowed, and no image is found.
#[derive(Debug)]
pub struct TestCatalog {
    /// Reads and changes the records, as the operator.
    pub catalog: Catalog,
    /// The records that the node knows.
    pub registry: Reader<Registry>,
    /// The node's data directory.
    pub dir: Arc<tempfile::TempDir>,
}

/// A cluster that runs functions of type `process` and finds no images.
#[derive(Debug)]
struct ProcessesOnly;

#[boxed_async]
impl Capabilities for ProcessesOnly {
    async fn resolve_image(&self, image: &str) -> Result<String, Failure> {
        let message = format!("image {image} cannot be looked up: this node runs no containers");
        let code = ErrorCode::EngineUnavailable;
        Err(Failure::new(
            code,
            Component::Provider,
            Effect::Refused,
            message,
        ))
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    fn allows_processes(&self) -> bool {
        true
    }
}

impl TestCatalog {
    /// Starts a catalog on a store; several on one store are the nodes of a cluster.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(store: Arc<dyn Store>) -> Self {
        Self::start_with(store, Arc::new(ProcessesOnly))
    }

    /// Starts a catalog of a cluster with other capabilities.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[expect(clippy::unwrap_used, reason = "for tests only")]
    pub fn start_with(store: Arc<dyn Store>, cluster: Arc<dyn Capabilities>) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        Self::start_on(store, dir, cluster)
    }

    /// Starts a catalog in the data directory of another one, as a restarted node does.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start_in(store: Arc<dyn Store>, dir: Arc<tempfile::TempDir>) -> Self {
        Self::start_on(store, dir, Arc::new(ProcessesOnly))
    }

    fn start_on(
        store: Arc<dyn Store>,
        dir: Arc<tempfile::TempDir>,
        cluster: Arc<dyn Capabilities>,
    ) -> Self {
        let registry = Publisher::new(Registry::default());
        let tracker = TaskTracker::new();
        let source = Source {
            store: Arc::clone(&store),
            snapshot_path: dir.path().join("records"),
            cluster_id: "test".into(),
        };
        let mut updater = Updater::start(&source, registry.clone(), &tracker);
        let (sender, mut updates) = mpsc::channel(1);
        tracker.spawn(follow(source, move |update| {
            let sender = sender.clone();
            async move { sender.send(update).await.is_ok() }
        }));
        tracker.spawn(async move {
            while let Some(update) = updates.recv().await {
                updater.apply(update);
            }
        });
        let vault = vault(&store);
        let catalog = Catalog::new(
            (store, vault),
            registry.reader(),
            cluster,
            Duration::from_secs(5),
            (SchedulesSettings::default(), SecretsSettings::default()),
        )
        .on_behalf_of(&accounts::Caller::operator());
        Self {
            catalog,
            registry: registry.reader(),
            dir,
        }
    }
}

/// Creates a vault with a fixed cluster secret.
pub fn vault(store: &Arc<dyn Store>) -> Vault {
    let secrets = ["a secret of these tests, long enough"];
    let keyring = watch::Sender::new(Keyring::with(&secrets));
    Vault::new(Arc::clone(store), "test", keyring.subscribe())
}

/// Creates a loaded registry with these records, each created after the one before it.
pub fn registry(
    functions: impl IntoIterator<Item = Function>,
    subscriptions: impl IntoIterator<Item = Subscription>,
) -> Registry {
    let mut registry = Registry {
        is_loaded: true,
        ..Registry::default()
    };
    let mut next = 0;
    let mut revision = || {
        next += 1;
        Revision(next)
    };
    for function in functions {
        registry.functions.insert(Arc::new(RegisteredFunction {
            release: None,
            key: function.instance_key(|_| None),
            secrets: Vec::new(),
            volumes: Vec::new(),
            revision: revision(),
            function: Arc::new(function),
        }));
    }
    let mut groups: BTreeMap<GroupKey, Vec<Arc<Subscribed>>> = BTreeMap::new();
    for subscription in subscriptions {
        let created = revision();
        let key = GroupKey::of(&subscription.space, &subscription.subscription_id.key())
            .expect("the key of a subscription names its group");
        groups.entry(key).or_default().push(Arc::new(Subscribed {
            subscription: Arc::new(subscription),
            revision: created,
            created,
        }));
    }
    for (key, subscriptions) in groups {
        registry.subscriptions.set_group(&key, subscriptions);
    }
    registry.revision = revision();
    registry
}

impl Catalog {
    /// Sets a secret without a check.
    ///
    /// # Errors
    /// Fails if the secret cannot be encrypted or stored.
    pub async fn set_secret(
        &self,
        space: &Space,
        name: &SecretName,
        value: &Plaintext,
    ) -> Result<WrittenRecord<SecretRecord>, Error> {
        let sealed = self.secrets().seal(space, name, value).await?;
        let expected = crate::SecretPrecondition::Any;
        Ok(self
            .secrets()
            .save(space, &[sealed], &expected)
            .await?
            .remove(0))
    }
}
