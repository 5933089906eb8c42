//! The certificates of a node, and the changes that users make.

use std::fmt::{self, Debug};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use protocol::certificate::{AcmeSettings, CertificateStatus, UploadedCertificate};
use protocol::domain::DomainName;
use protocol::{Record, Space};
use rustls::sign::CertifiedKey;
use store::{Precondition, Revision, Store};
use tokio::sync::watch;
use tokio::time::timeout;
use vault::{Plaintext, Vault};

use crate::authority::Authority;
use crate::certificate::Certificate;
use crate::challenges::Challenges;
use crate::error::Error;
use crate::records::{Order, Records, encode, order_key};
use crate::{orders, renewals, replica, settings, sweep};

mod rotation;

/// How long a write waits to appear in this node's replica.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// A node whose watch has been silent for longer neither orders nor removes.
const STALENESS_MAX: Duration = Duration::from_secs(15);
/// The minimum delay after a failure, even for a manual retry, because all spaces share one account's rate limits.
const RETRY_PAUSE_MIN_MS: u64 = 60_000;
/// The limit per space on uploaded certificates whose host has no domain.
const UNUSED_UPLOADS_MAX: usize = 100;

/// The hosts that have a domain.
pub trait Hosts: Debug + Send + Sync + 'static {
    /// Each host once, with its space; `None` until the node has read the domains.
    fn all(&self) -> Option<Vec<(Space, String)>>;

    /// The space of a host.
    fn space_of(&self, host: &str) -> Option<Space>;
}

/// What the service needs.
#[derive(Debug)]
pub struct Args {
    /// The config store.
    pub store: Arc<dyn Store>,
    /// Seals the keys.
    pub vault: Vault,
    /// The hosts that need a certificate.
    pub hosts: Arc<dyn Hosts>,
    /// Issues certificates.
    pub authority: Arc<dyn Authority>,
    /// The node's name.
    pub node: String,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The time, in milliseconds since 1970.
    pub clock: fn() -> u64,
}

/// The certificates of a node; cheap to clone.
#[derive(Debug, Clone)]
pub struct Service(Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) args: Args,
    pub(crate) records: RwLock<Records>,
    /// The revision of `records`.
    pub(crate) applied: watch::Sender<Revision>,
    pub(crate) is_loaded: AtomicBool,
    challenges: Challenges,
}

impl Service {
    /// Creates the service. It has no certificates until [`Service::run`] is polled.
    pub fn new(args: Args) -> Self {
        Self(Arc::new(Inner {
            args,
            records: RwLock::default(),
            applied: watch::Sender::default(),
            is_loaded: AtomicBool::new(false),
            challenges: Challenges::default(),
        }))
    }

    /// Follows the store, and orders and removes certificates, until the future is dropped.
    pub async fn run(self) {
        let inner = &*self.0;
        tokio::join!(
            Box::pin(replica::follow(inner)),
            Box::pin(orders::run(inner)),
            Box::pin(renewals::run(inner)),
            Box::pin(sweep::run(inner)),
        );
    }

    /// Whether the certificates were read, from the store or from this node's copy.
    pub fn is_loaded(&self) -> bool {
        self.0.is_loaded.load(Ordering::Acquire)
    }

    /// The certificate status of each host in one space or all spaces, read from this node's replica.
    pub fn statuses(&self, space: Option<&Space>) -> Vec<CertificateStatus> {
        self.0.statuses(space)
    }

    /// Stores a host's certificate, replacing any earlier upload. `chain` and `key` are PEM.
    ///
    /// # Errors
    /// Fails if the space has no such host, the certificate is invalid for it, or the store is unavailable.
    pub async fn upload(
        &self,
        space: &Space,
        host: &str,
        chain: String,
        key: &Plaintext,
    ) -> Result<CertificateStatus, Error> {
        let host = self.own_host(space, host)?;
        Certificate::parse(&chain, key)
            .and_then(|certificate| certificate.check(host.as_str(), self.0.now_ms()))
            .map_err(Error::Invalid)?;
        self.require_room(space)?;
        let mut record = UploadedCertificate {
            space: space.clone(),
            host,
            version: format!("{:032x}", rand::random::<u128>()),
            chain,
            sealed: String::new(),
        };
        let record_key = record.key();
        let data_key = self.0.args.vault.key().await?;
        record.set_sealed(&data_key.seal(&record_key, key.expose()));
        let store = &self.0.args.store;
        let value = encode(&record);
        let revision = store.put(&record_key, value, None).await?;
        self.applied(revision).await;
        Ok(self.status(space, record.host.as_str()))
    }

    /// Removes an uploaded certificate, even if its host has no domain.
    ///
    /// # Errors
    /// Fails if there is no such certificate, or the store is unavailable.
    pub async fn remove(&self, space: &Space, host: &str) -> Result<(), Error> {
        let host = parse_host(host)?;
        let key = UploadedCertificate::key_of(space.as_str(), host.as_str());
        if self.delete(&key).await? {
            return Ok(());
        }
        Err(Error::NotFound(format!(
            "space {space} has no uploaded certificate for {host}"
        )))
    }

    /// Retries a failed order, no sooner than a minute after the failure. A delay requested by the CA still applies.
    ///
    /// # Errors
    /// Fails if the space has no such host, no order has failed, or the store is unavailable.
    pub async fn retry(&self, space: &Space, host: &str) -> Result<CertificateStatus, Error> {
        let host = self.own_host(space, host)?;
        let store = &self.0.args.store;
        let key = order_key(host.as_str());
        let has_failed = self.status(space, host.as_str()).error.is_some();
        let Some(entry) = store.get(&key).await?.filter(|_| has_failed) else {
            return Err(Error::Conflict(format!(
                "no order for {host} has failed, so there is nothing to retry"
            )));
        };
        let mut order: Order = entry.decode().unwrap_or_default();
        // Leave a claimed order alone, because writing it would extend the claim.
        if order.claim.is_none()
            && let Some(failure) = &mut order.failure
            && !failure.is_throttled
        {
            let earliest_ms = failure.at_ms.saturating_add(RETRY_PAUSE_MIN_MS);
            failure.next_attempt_at_ms = earliest_ms.max(self.0.now_ms());
            let value = encode(&order);
            let unchanged = Precondition::At(entry.revision);
            let revision = store.put(&key, value, Some(unchanged)).await?;
            self.applied(revision).await;
        }
        Ok(self.status(space, host.as_str()))
    }

    /// The ACME settings, if ACME is enabled.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn acme(&self) -> Result<Option<AcmeSettings>, Error> {
        let entry = self.0.args.store.get(AcmeSettings::KEY).await?;
        Ok(entry.and_then(|entry| entry.decode().ok()))
    }

    /// Enables ACME or changes its settings. All failed orders are retried immediately.
    ///
    /// # Errors
    /// Fails if a field is invalid, or the store is unavailable.
    pub async fn enable_acme(&self, acme: &AcmeSettings) -> Result<(), Error> {
        settings::check(acme).map_err(Error::Invalid)?;
        let store = &self.0.args.store;
        let revision = store.put(AcmeSettings::KEY, encode(acme), None).await?;
        self.applied(revision).await;
        Ok(())
    }

    /// Stops orders and renewals. Issued certificates are kept.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn disable_acme(&self) -> Result<(), Error> {
        self.delete(AcmeSettings::KEY).await.map(drop)
    }

    pub(crate) fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let space = self.0.args.hosts.space_of(host)?;
        let records = self.0.records.read();
        let (_, certificate) = records.of(&space, host).served(self.0.now_ms())?;
        Some(Arc::clone(&certificate.key))
    }

    pub(crate) async fn challenge_response(&self, host: &str, token: &str) -> Option<String> {
        let store = &*self.0.args.store;
        self.0.challenges.response(store, host, token).await
    }

    fn status(&self, space: &Space, host: &str) -> CertificateStatus {
        let records = self.0.records.read();
        records.of(space, host).status(self.0.now_ms())
    }

    /// Checks that a host belongs to the space. The error does not reveal whether another space owns it.
    fn own_host(&self, space: &Space, host: &str) -> Result<DomainName, Error> {
        let host = parse_host(host)?;
        if self.0.args.hosts.space_of(host.as_str()).as_ref() == Some(space) {
            return Ok(host);
        }
        Err(Error::NotFound(format!(
            "space {space} has no domain with the host {host}: create the domain first"
        )))
    }

    fn require_room(&self, space: &Space) -> Result<(), Error> {
        let prefix = UploadedCertificate::prefix_of(space.as_str());
        let records = self.0.records.read();
        let keys = records.certificates.keys();
        let mut unused = keys
            .filter_map(|key| key.strip_prefix(prefix.as_str()))
            .filter(|host| self.0.args.hosts.space_of(host).as_ref() != Some(space));
        match unused.nth(UNUSED_UPLOADS_MAX - 1) {
            Some(host) => Err(Error::Conflict(format!(
                "space {space} has {UNUSED_UPLOADS_MAX} certificates for hosts without a domain: remove some, such as the one for {host}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns whether the record existed.
    async fn delete(&self, key: &str) -> Result<bool, Error> {
        let store = &self.0.args.store;
        let revision = match store.delete(key, Some(Precondition::Present)).await {
            Err(store::Error::Precondition { .. }) => return Ok(false),
            result => result?,
        };
        self.applied(revision).await;
        Ok(true)
    }

    /// Waits for this node's copy, so that the caller can read its own write.
    async fn applied(&self, revision: Revision) {
        let mut applied = self.0.applied.subscribe();
        let reached = async {
            applied
                .wait_for(|current| *current >= revision)
                .await
                .is_ok()
        };
        if timeout(APPLY_TIMEOUT, reached).await.is_err() {
            tracing::warn!(
                revision = revision.0,
                "certificate record stored, but not in this node's copy yet"
            );
        }
    }
}

impl Inner {
    pub(crate) fn now_ms(&self) -> u64 {
        (self.args.clock)()
    }

    /// Whether the replica was loaded from the store rather than the snapshot, and is still in sync.
    pub(crate) fn is_current(&self) -> bool {
        *self.applied.borrow() > Revision::default() && self.args.store.staleness() < STALENESS_MAX
    }

    pub(crate) fn statuses(&self, space: Option<&Space>) -> Vec<CertificateStatus> {
        let mut hosts = self.args.hosts.all().unwrap_or_default();
        hosts.retain(|(owner, _)| space.is_none_or(|space| space == owner));
        hosts.sort_by(|left, right| left.1.cmp(&right.1));
        let records = self.records.read();
        let now_ms = self.now_ms();
        let all = hosts.iter();
        all.map(|(space, host)| records.of(space, host).status(now_ms))
            .collect()
    }
}

impl Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}

fn parse_host(text: &str) -> Result<DomainName, Error> {
    let name = text.parse::<DomainName>();
    let name = name.map_err(|error| Error::Invalid(error.to_string()))?;
    if name.prefix().is_empty() {
        return Ok(name);
    }
    Err(Error::Invalid(format!(
        "host: {text:?} has a path, expected only {}",
        name.host()
    )))
}
