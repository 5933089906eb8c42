//! The [`Catalog`], through which the cluster's records are read and changed.
//!
//! The store resolves conflicts between nodes with guards: small entries whose revision changes whenever one of the
//! records that they cover does. A change reads a guard, validates the guarded records as of that revision, and commits
//! one transaction. If the guard has changed in the meantime, the store rejects the transaction and the change is
//! retried. See docs/adr/0004.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blob_store::Packages;
use config::settings::{SchedulesSettings, SecretsSettings, VersionsSettings};
use protocol::{ClusterVersion, Space};
use store::retry::STORE_TIMEOUT;
use store::{Entry, Error as StoreError, Listing, Revision, Store};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use vault::Vault;

use crate::access::{AccessRules, ImageChecks};
use crate::protected_memory::ProtectedMemory;
use crate::quotas::Quotas;
use crate::registry::Registry;
use crate::snapshot::Reader;
use crate::{Capabilities, Images, Layers, Rules, Secrets, VolumeRecords};

/// How long to wait until this node's registry reaches the revision of a guard. After that, the guarded records are read from the
/// store.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(500);

/// Reads and changes the cluster's records. A change returns once this node's registry reflects it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Catalog {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) registry: Reader<Registry>,
    pub(crate) cluster: Arc<dyn Capabilities>,
    /// `None` assumes the current version.
    pub(crate) cluster_version: Option<watch::Receiver<Option<ClusterVersion>>>,
    pub(crate) apply_timeout: Duration,
    pub(crate) schedules: SchedulesSettings,
    pub(crate) quotas: Option<Quotas>,
    pub(crate) packages: Option<Packages>,
    pub secrets: SecretsSettings,
    pub(crate) versions: VersionsSettings,
    pub vault: Vault,
    pub(crate) access: Arc<AccessRules>,
    /// Whether changes are made for an admin; see [`Catalog::on_behalf_of`].
    pub(crate) is_admin: bool,
    pub(crate) image_checks: Arc<ImageChecks>,
    /// Serializes this node's changes that would otherwise all conflict with each other.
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
            cluster_version: None,
            apply_timeout,
            schedules,
            quotas: None,
            packages: None,
            secrets,
            versions: VersionsSettings::default(),
            vault,
            access: Arc::default(),
            is_admin: false,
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

    /// Holds back the defaults that the cluster's older nodes would mishandle.
    #[must_use]
    pub fn with_cluster_version(
        self,
        cluster_version: Option<watch::Receiver<Option<ClusterVersion>>>,
    ) -> Self {
        Self {
            cluster_version,
            ..self
        }
    }

    /// Enforces the limits on versions and aliases of a function.
    #[must_use]
    pub fn with_versions(self, versions: VersionsSettings) -> Self {
        Self { versions, ..self }
    }

    /// Returns a catalog whose changes succeed only while the store has the key `lease`.
    #[must_use]
    pub fn with_lease(self, lease: &str) -> Self {
        Self {
            lease: Some(lease.into()),
            ..self
        }
    }

    /// The store. Writing to it bypasses the rules of records.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// This node's copy of the records.
    pub fn registry(&self) -> &Reader<Registry> {
        &self.registry
    }

    /// Whether servers and workers may get a capability by default.
    pub fn allows_default_capability(&self, name: &str) -> bool {
        // Version 0.2 would treat the function as privileged, and reject its members' changes and commands.
        let is_new = matches!(name, "SETFCAP" | "SETPCAP" | "SYS_CHROOT");
        let version = self.cluster_version.as_ref();
        let is_upgraded =
            version.is_none_or(|version| *version.borrow() >= Some(ClusterVersion::V0_3));
        self.access.is_member_capability(name) && (is_upgraded || !is_new)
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

    /// Limits the memory of the instances that are never evicted.
    pub fn protected_memory(&self) -> ProtectedMemory<'_> {
        ProtectedMemory { catalog: self }
    }

    /// Publishes, reads and deletes the versions of Lambda layers.
    pub fn layers(&self) -> Layers<'_> {
        Layers { catalog: self }
    }

    /// Reads a key with a short timeout, for records that are also in this node's registry.
    pub(crate) async fn entry(&self, key: &str) -> Result<Option<Entry>, StoreError> {
        self.store.get_within(key, STORE_TIMEOUT).await
    }

    /// Lists a prefix with a short timeout, for records that are also in this node's registry.
    pub(crate) async fn entries(&self, prefix: &str) -> Result<Listing, StoreError> {
        self.store.list_within(prefix, STORE_TIMEOUT).await
    }

    /// Lists the spaces that contain records, according to this node's registry.
    pub fn spaces(&self) -> BTreeSet<Space> {
        self.registry.load().spaces()
    }

    /// Waits until this node's registry reaches `revision` for records of kind `R`, so that callers can read their own
    /// writes.
    pub(crate) async fn applied<R: Rules>(&self, revision: Revision) {
        if !self.is_staged && !self.reaches::<R>(revision, self.apply_timeout).await {
            tracing::warn!(
                revision = revision.0,
                "record stored, but not in this node's registry yet"
            );
        }
    }

    /// Waits until this node's registry reaches `revision` for records of kind `R`. Returns `false` on timeout.
    pub(crate) async fn reaches<R: Rules>(&self, revision: Revision, within: Duration) -> bool {
        let until = Instant::now() + within;
        let is_reached = |registry: &Registry| R::index(registry).revision() >= revision;
        !self.is_staged && self.registry.wait_until(until, is_reached).await
    }
}
