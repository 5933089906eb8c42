//! An in-process test cluster with a fake CA and a clock driven by Tokio's paused time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use config::Keyring;
use parking_lot::Mutex;
use protocol::Space;
use protocol::certificate::{AcmeSettings, LETS_ENCRYPT};
use protocol::time::duration_ms;
use rcgen::{CertificateParams, KeyPair};
use store::FaultyStore;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use vault::{Plaintext, Vault};

use crate::{Args, Authority, AuthorityError, Hosts, Issued, OrderRequest, RenewalAdvice, Service};

pub(crate) const START_MS: u64 = 1_800_000_000_000;
/// The lifetime of the fake authority's certificates.
pub(crate) const LIFETIME_MS: u64 = 900_000;

pub(crate) fn now_ms() -> u64 {
    thread_local! {
        static START: Instant = Instant::now();
    }
    START_MS + START.with(|start| duration_ms(start.elapsed()))
}

pub(crate) fn acme() -> AcmeSettings {
    AcmeSettings {
        email: "ops@shop.dev".to_owned(),
        directory: LETS_ENCRYPT.to_owned(),
        directory_ca: None,
    }
}

pub(crate) fn self_signed(name: &str, begins_at_ms: u64, lifetime_ms: u64) -> Issued {
    let time = |ms: u64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(ms / 1000);
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.use_authority_key_identifier_extension = true;
    params.not_before = time(begins_at_ms);
    params.not_after = time(begins_at_ms + lifetime_ms);
    let key = KeyPair::generate().unwrap();
    Issued {
        chain: params.self_signed(&key).unwrap().pem(),
        key: key.serialize_pem().into_bytes().into(),
    }
}

/// The space of each host.
#[derive(Debug, Default)]
pub(crate) struct Domains(pub(crate) Mutex<BTreeMap<String, Space>>);

impl Hosts for Domains {
    fn all(&self) -> Option<Vec<(Space, String)>> {
        let hosts = self.0.lock().clone().into_iter();
        Some(hosts.map(|(host, space)| (space, host)).collect())
    }

    fn space_of(&self, host: &str) -> Option<Space> {
        self.0.lock().get(host).cloned()
    }
}

/// An order as the CA received it.
#[derive(Debug, Clone)]
pub(crate) struct SeenOrder {
    pub(crate) node: usize,
    pub(crate) at_ms: u64,
    pub(crate) account_key: Plaintext,
}

#[derive(Debug, Default)]
pub(crate) struct FakeAuthority {
    pub(crate) orders: Mutex<Vec<SeenOrder>>,
    /// If set, orders are rejected with this reason.
    pub(crate) refusal: Mutex<Option<&'static str>>,
    /// If set, orders are throttled with this delay.
    pub(crate) retry_after: Mutex<Option<Duration>>,
    /// An account key that the CA rejects.
    pub(crate) deactivated: Mutex<Option<Plaintext>>,
    /// The renewal window of all certificates.
    pub(crate) window_ms: Mutex<Option<Range<u64>>>,
    /// Replaces [`LIFETIME_MS`].
    pub(crate) lifetime_ms: Mutex<Option<u64>>,
    /// How long a validation takes.
    pub(crate) delay: Mutex<Duration>,
    /// The nodes, each of which must answer a challenge.
    nodes: Mutex<Vec<Service>>,
}

/// One node's connection to the fake CA.
#[derive(Debug)]
struct Connection(Arc<FakeAuthority>, usize);

#[boxed_async]
impl Authority for Connection {
    async fn order(&self, request: &OrderRequest<'_>) -> Result<Issued, AuthorityError> {
        let Self(authority, node) = self;
        authority.orders.lock().push(SeenOrder {
            node: *node,
            at_ms: now_ms(),
            account_key: request.account_key.clone(),
        });
        if authority.deactivated.lock().as_ref() == Some(request.account_key) {
            return Err(AuthorityError::AccountRefused("deactivated".to_owned()));
        }
        let retry_after = *authority.retry_after.lock();
        if let Some(retry_after) = retry_after {
            let reason = "too many orders".to_owned();
            return Err(AuthorityError::Throttled {
                reason,
                retry_after,
            });
        }
        let token = rand::random::<u64>().to_string();
        request.responder.publish(&token, "proof").await?;
        let nodes = authority.nodes.lock().clone();
        for node in nodes {
            let response = node.challenge_response(request.host, &token).await;
            if response.as_deref() != Some("proof") {
                return Err(format!("a node answered {response:?}").into());
            }
        }
        let delay = *authority.delay.lock();
        sleep(delay).await;
        let refusal = *authority.refusal.lock();
        let lifetime_ms = authority.lifetime_ms.lock().unwrap_or(LIFETIME_MS);
        match refusal {
            Some(reason) => Err(reason.to_owned().into()),
            None => Ok(self_signed(request.host, now_ms(), lifetime_ms)),
        }
    }

    async fn renewal_advice(
        &self,
        _: &AcmeSettings,
        _: &str,
    ) -> Result<Option<RenewalAdvice>, AuthorityError> {
        let window_ms = self.0.window_ms.lock().clone();
        Ok(window_ms.map(|window_ms| RenewalAdvice {
            window_ms,
            retry_after: Some(Duration::from_mins(1)),
        }))
    }
}

pub(crate) struct Cluster {
    pub(crate) store: Arc<FaultyStore>,
    pub(crate) domains: Arc<Domains>,
    pub(crate) authority: Arc<FakeAuthority>,
    pub(crate) nodes: Vec<Service>,
    pub(crate) dirs: Vec<TempDir>,
    vault: Vault,
    tasks: JoinSet<()>,
    running: Vec<AbortHandle>,
}

impl Cluster {
    /// Starts three nodes. The hosts belong to the space `shop`.
    pub(crate) fn start(hosts: &[&str]) -> Self {
        // The clock begins at its first call.
        now_ms();
        let store = Arc::new(FaultyStore::default());
        let keyring = watch::Sender::new(Keyring::with(&["a secret of these tests, long enough"]));
        let mut cluster = Self {
            vault: Vault::new(store.clone(), "test", keyring.subscribe()),
            store,
            domains: Arc::default(),
            authority: Arc::default(),
            nodes: Vec::new(),
            dirs: (0..3).map(|_| tempfile::tempdir().unwrap()).collect(),
            tasks: JoinSet::new(),
            running: Vec::new(),
        };
        for host in hosts {
            cluster.assign(host, "shop");
        }
        for node in 0..3 {
            let service = cluster.start_node(node);
            cluster.nodes.push(service);
        }
        cluster.authority.nodes.lock().clone_from(&cluster.nodes);
        cluster
    }

    /// Starts a service with the data directory of a node.
    pub(crate) fn start_node(&mut self, node: usize) -> Service {
        let service = Service::new(Args {
            store: self.store.clone(),
            vault: self.vault.clone(),
            hosts: self.domains.clone(),
            authority: Arc::new(Connection(Arc::clone(&self.authority), node)),
            node: format!("n{node}"),
            data_dir: self.dirs[node].path().to_owned(),
            clock: now_ms,
        });
        self.running.push(self.tasks.spawn(service.clone().run()));
        service
    }

    pub(crate) fn kill(&self, node: usize) {
        self.running[node].abort();
    }

    pub(crate) fn assign(&self, host: &str, space: &str) {
        let space = space.parse().unwrap();
        self.domains.0.lock().insert(host.to_owned(), space);
    }

    pub(crate) fn orders(&self) -> Vec<SeenOrder> {
        self.authority.orders.lock().clone()
    }
}

/// Waits for a condition, on the paused clock.
pub(crate) async fn until(what: &str, seconds_max: u64, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(seconds_max);
    while !condition() {
        assert!(Instant::now() < deadline, "not in {seconds_max} s: {what}");
        sleep(Duration::from_millis(200)).await;
    }
}
