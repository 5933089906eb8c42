//! Reads and changes the cluster's records: functions, their versions and aliases, subscriptions, event types, CORS configurations, schedules and secrets.
//!
//! The store resolves conflicts between nodes. Each change is one transaction together with guards: small entries whose
//! revision moves with all records that they guard. A change reads the guard, and then the guarded records as of that revision.
//! When the guard has moved since, the store refuses the transaction and the change is retried. See docs/adr/0011.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blob_store::Packages;
use config::settings::{SchedulesSettings, SecretsSettings, VersionsSettings};
use config::store::retry::STORE_TIMEOUT;
use config::store::{Entry, Error as StoreError, Listing};
use config::{Revision, Store};
use protocol::Space;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use vault::Vault;

use crate::access::{AccessRules, ImageChecks};
use crate::quotas::Quotas;
use crate::registry::Registry;
use crate::snapshot::Reader;
use crate::{Capabilities, Images, Layers, Rules, Secrets, VolumeRecords};

/// How long to wait until this node's registry reaches the revision of a guard. After that, the guarded records are read from the
/// store.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(500);

/// Reads and changes the cluster's records; cheap to clone. A change completes when this node's registry has it.
#[derive(Debug, Clone)]
pub struct Catalog {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) registry: Reader<Registry>,
    pub(crate) cluster: Arc<dyn Capabilities>,
    pub(crate) apply_timeout: Duration,
    pub(crate) schedules: SchedulesSettings,
    pub(crate) quotas: Option<Quotas>,
    pub(crate) packages: Option<Packages>,
    pub(crate) secrets: SecretsSettings,
    pub(crate) versions: VersionsSettings,
    pub(crate) vault: Vault,
    pub(crate) access: Arc<AccessRules>,
    /// Whether changes are made for an admin; see [`Catalog::on_behalf_of`].
    pub(crate) is_admin: bool,
    /// Whether the nodes run etcd themselves.
    pub(crate) has_managed_etcd: bool,
    pub(crate) image_checks: Arc<ImageChecks>,
    /// The permit for changes that this node makes one at a time.
    pub(crate) exclusive_changes: Arc<Semaphore>,
    /// Whether changes are only staged, so that the registry never has them; see [`Catalog::stage`].
    pub(crate) is_staged: bool,
    /// The key of a lease that every change requires.
    pub(crate) lease: Option<Arc<str>>,
}

impl Catalog {
    /// Creates the catalog of a node.
    pub fn new(
        (store, vault): (Arc<dyn Store>, Vault),
        registry: Reader<Registry>,
        cluster: Arc<dyn Capabilities>,
        apply_timeout: Duration,
        (schedules, secrets): (SchedulesSettings, SecretsSettings),
    ) -> Self {
        Self {
            store,
            registry,
            cluster,
            apply_timeout,
            schedules,
            quotas: None,
            packages: None,
            secrets,
            versions: VersionsSettings::default(),
            vault,
            access: Arc::default(),
            is_admin: false,
            has_managed_etcd: false,
            image_checks: Arc::default(),
            exclusive_changes: Arc::new(Semaphore::new(1)),
            is_staged: false,
            lease: None,
        }
    }

    /// Enforces the limits of spaces.
    #[must_use]
    pub fn with_quotas(self, quotas: Option<Quotas>) -> Self {
        Self { quotas, ..self }
    }

    /// Enforces the limits on versions and aliases of a function.
    #[must_use]
    pub fn with_versions(self, versions: VersionsSettings) -> Self {
        Self { versions, ..self }
    }

    /// Says whether the nodes run etcd themselves, which then takes larger releases.
    #[must_use]
    pub fn with_managed_etcd(self, has_managed_etcd: bool) -> Self {
        Self {
            has_managed_etcd,
            ..self
        }
    }

    /// Encrypts and stores secrets, and finds the functions that use them.
    pub fn secrets(&self) -> Secrets<'_> {
        Secrets { catalog: self }
    }

    /// Stores, shares and resolves container images.
    pub fn images(&self) -> Images<'_> {
        Images { catalog: self }
    }

    /// Assigns volumes to functions, and enforces their quotas and access rules.
    pub fn volumes(&self) -> VolumeRecords<'_> {
        VolumeRecords { catalog: self }
    }

    /// Publishes, reads and deletes the versions of Lambda layers.
    pub fn layers(&self) -> Layers<'_> {
        Layers { catalog: self }
    }

    /// Reads a record that this node's registry has as well, so it does not wait long for an unreachable store.
    pub(crate) async fn entry(&self, key: &str) -> Result<Option<Entry>, StoreError> {
        self.store.get_within(key, STORE_TIMEOUT).await
    }

    /// Reads all records under a prefix that this node's registry has as well.
    pub(crate) async fn entries(&self, prefix: &str) -> Result<Listing, StoreError> {
        self.store.list_within(prefix, STORE_TIMEOUT).await
    }

    /// The spaces that have records, by this node's registry.
    pub fn spaces(&self) -> BTreeSet<Space> {
        self.registry.load().spaces()
    }

    /// Waits until this node's registry has a revision of a kind, so that the caller can read its own write.
    pub(crate) async fn applied<R: Rules>(&self, revision: Revision) {
        if !self.is_staged && !self.reaches::<R>(revision, self.apply_timeout).await {
            tracing::warn!(
                revision = revision.0,
                "record stored, but not in this node's registry yet"
            );
        }
    }

    /// Waits until this node's registry has all records of a kind as of a revision; false when it takes longer than `within`.
    pub(crate) async fn reaches<R: Rules>(&self, revision: Revision, within: Duration) -> bool {
        let until = Instant::now() + within;
        let is_reached = |registry: &Registry| R::index(registry).revision() >= revision;
        !self.is_staged && self.registry.wait_until(until, is_reached).await
    }
}
