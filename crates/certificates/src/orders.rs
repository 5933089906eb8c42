//! Claims hosts that need a certificate, orders it, and stores the result.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use boxed_async::boxed_async;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::Space;
use protocol::certificate::AcmeSettings;
use protocol::time::duration_ms;
use serde::{Deserialize, Serialize};
use store::retry::OUTAGE_BACKOFF;
use store::{self, Precondition, Revision, Transaction, Write, claim};
use support::{Backoff, with_jitter};
use tokio::time::{Instant, sleep, timeout};
use vault::Plaintext;

use crate::authority::{AuthorityError, Issued, OrderRequest, Responder};
use crate::certificate::Certificate;
use crate::challenges::Challenge;
use crate::error::Error;
use crate::ledger::{Ledger, base_domain};
use crate::records::{
    ACCOUNT_KEY, CertificateRecord, ORDERS_PREFIX, Order, OrderFailure, challenge_key, encode,
    issued_key, ledger_key, order_key,
};
use crate::service::Inner;

/// How often a node looks for hosts that need an order.
const INTERVAL: Duration = Duration::from_secs(1);
/// The limit on concurrent orders in the cluster, as seen by each node.
pub(crate) const ORDERS_MAX: usize = 4;
const ORDER_TIMEOUT: Duration = Duration::from_mins(3);
/// How long a node tries to store the result of an order.
const STORING_TIMEOUT: Duration = Duration::from_mins(10);
/// Stays within Let's Encrypt's limit of five failures per host per hour.
const FAILURE_BACKOFF: Backoff = Backoff::capped(Duration::from_mins(2), Duration::from_hours(6));
/// Once this many of a space's hosts have failed within [`FAILURE_WINDOW_MS`], first orders for its other hosts are
/// paused. All spaces share one account, which Let's Encrypt limits to 300 orders in three hours.
pub(crate) const FAILED_HOSTS_MAX: usize = 10;
const FAILURE_WINDOW_MS: u64 = 60 * 60 * 1000;
/// Bounds on a delay requested by the CA. Let's Encrypt's longest rate limit window is a week.
const THROTTLE_PAUSE_MIN: Duration = Duration::from_mins(1);
const THROTTLE_PAUSE_MAX: Duration = Duration::from_hours(7 * 24);
const ERROR_CHARS_MAX: usize = 1000;

/// Orders certificates until the future is dropped.
pub(crate) async fn run(inner: &Inner) {
    let mut attempts = FuturesUnordered::new();
    let mut running = BTreeSet::new();
    loop {
        for attempt in plan(inner, &running) {
            running.insert(attempt.host.clone());
            attempts.push(Box::pin(attempt.run()));
        }
        let mut pause = pin!(sleep(with_jitter(INTERVAL)));
        loop {
            tokio::select! {
                Some(host) = attempts.next() => {
                    running.remove(&host);
                }
                () = &mut pause => break,
            }
        }
    }
}

/// Selects the orders to start, skipping the hosts in `running`.
fn plan<'a>(inner: &'a Inner, running: &BTreeSet<String>) -> Vec<Attempt<'a>> {
    if inner.records.read().settings.is_none() || !inner.is_current() {
        return Vec::new();
    }
    let hosts = inner.args.hosts.all().unwrap_or_default();
    let records = inner.records.read();
    let now_ms = inner.now_ms();
    let claimed = records
        .orders
        .iter()
        .filter(|(_, order)| order.is_claimed());
    let claimed = claimed.filter_map(|(key, _)| key.strip_prefix(ORDERS_PREFIX));
    let busy: BTreeSet<&str> = claimed.chain(running.iter().map(String::as_str)).collect();
    let failed = records.failed_hosts(now_ms.saturating_sub(FAILURE_WINDOW_MS));
    let must_wait = |space: &Space, host: &str| {
        let hosts = failed.get(space);
        hosts.is_some_and(|hosts| hosts.len() >= FAILED_HOSTS_MAX && !hosts.contains(&host))
    };
    let mut due: Vec<_> = hosts
        .iter()
        .map(|(space, host)| (space, host, records.of(space, host)))
        .filter(|(_, host, of)| !running.contains(*host) && of.is_claimable(now_ms))
        .filter(|(space, host, of)| of.issued.is_some() || !must_wait(space, host))
        .collect();
    // Renewals go first, and hosts that keep failing last.
    due.sort_by_key(|(_, host, of)| {
        let failures = of.failure(now_ms).map_or(0, |failure| failure.count);
        (of.issued.is_none(), failures, *host)
    });
    // Claim one first order per space, because concurrent ledger updates would conflict.
    let mut spaces = BTreeSet::new();
    due.retain(|(space, _, of)| !of.is_first_order(now_ms) || spaces.insert(*space));
    due.truncate(ORDERS_MAX.saturating_sub(busy.len()));
    let mut attempts = Vec::new();
    for (space, host, of) in due {
        let Some((settings, revision)) = of.settings else {
            continue;
        };
        let ledger = of.is_first_order(now_ms).then(|| {
            let is_shared = hosts
                .iter()
                .any(|(owner, other)| owner != space && base_domain(other) == base_domain(host));
            let mut ledger = of
                .ledger
                .map(|(ledger, _)| ledger.clone())
                .unwrap_or_default();
            ledger.record(host, is_shared, now_ms);
            (ledger, of.ledger.map(|(_, revision)| *revision))
        });
        attempts.push(Attempt {
            inner,
            space: space.clone(),
            host: host.clone(),
            claim: format!("{}/{:016x}", inner.args.node, rand::random::<u64>()),
            settings: settings.clone(),
            settings_revision: *revision,
            issued_revision: of.issued.map(|stored| stored.revision),
            order_revision: of.order.map(|stored| stored.revision),
            failure: of.failure(now_ms).cloned(),
            ledger,
        });
    }
    attempts
}

/// One order of this node, with the records that it was planned from.
#[derive(Debug)]
struct Attempt<'a> {
    inner: &'a Inner,
    space: Space,
    host: String,
    claim: String,
    settings: AcmeSettings,
    settings_revision: Revision,
    issued_revision: Option<Revision>,
    order_revision: Option<Revision>,
    failure: Option<OrderFailure>,
    /// The space's ledger including this order, and the revision to replace. Set only for a first order.
    ledger: Option<(Ledger, Option<Revision>)>,
}

/// The record of the cluster's account.
#[derive(Serialize, Deserialize)]
struct AccountRecord {
    /// The sealed private key, in base64.
    sealed: String,
}

impl Attempt<'_> {
    /// Returns the host.
    async fn run(self) -> String {
        match self.take_claim().await {
            Ok(()) => self.order().await,
            Err(error) => {
                tracing::debug!(host = %self.host, %error, "certificate order not claimed");
            }
        }
        self.host
    }

    async fn take_claim(&self) -> Result<(), Error> {
        // A node that could not seal the result must not order.
        self.inner.args.vault.cached_key().await?;
        let mut transaction = Transaction {
            preconditions: vec![
                unchanged(AcmeSettings::KEY.to_owned(), Some(self.settings_revision)),
                unchanged(issued_key(&self.host), self.issued_revision),
                unchanged(order_key(&self.host), self.order_revision),
            ],
            writes: vec![self.claim_write()],
        };
        if let Some((ledger, revision)) = &self.ledger {
            let key = ledger_key(self.space.as_str());
            transaction
                .preconditions
                .push(unchanged(key.clone(), *revision));
            transaction.writes.push(Write::Put(key, encode(ledger)));
        }
        self.inner.args.store.commit(transaction).await?;
        Ok(())
    }

    fn claim_write(&self) -> Write {
        let order = Order {
            claim: Some(self.claim.clone()),
            failure: self.failure.clone(),
        };
        Write::Put(order_key(&self.host), encode(&order))
    }

    async fn order(&self) {
        let host = self.host.as_str();
        tracing::info!(host, "ordering certificate");
        let result = tokio::select! {
            result = timeout(ORDER_TIMEOUT, self.obtain()) => {
                result.unwrap_or_else(|_| Err("the CA did not complete the order in time".to_owned().into()))
            }
            () = claim::renew_until_lost(|| self.renew_claim()) => {
                tracing::info!(host, "certificate order taken over by another node");
                return;
            }
        };
        match &result {
            Ok(_) => {
                metrics::counter!("hearth_certificate_orders_total", "outcome" => "ok")
                    .increment(1);
                tracing::info!(host, "certificate issued");
            }
            Err(error) => {
                metrics::counter!("hearth_certificate_orders_total", "outcome" => "failed")
                    .increment(1);
                tracing::warn!(host, %error, "certificate order failed");
            }
        }
        let deadline = Instant::now() + STORING_TIMEOUT;
        let mut backoff = OUTAGE_BACKOFF;
        loop {
            let stored = match &result {
                Ok(issued) => self.store_certificate(issued).await,
                Err(error) => self.store_failure(error).await,
            };
            let Err(error) = stored else { return };
            if Instant::now() >= deadline {
                tracing::warn!(host, %error, "result of a certificate order not stored");
                return;
            }
            backoff.sleep().await;
        }
    }

    async fn obtain(&self) -> Result<Issued, AuthorityError> {
        let key = self.account_key(None).await;
        let key = key.map_err(|error| error.to_string())?;
        let first = self.request_with(&key).await;
        let issued = match first {
            Err(AuthorityError::AccountRefused(reason)) => {
                tracing::warn!(%reason, "ACME account refused; replacing its key");
                let successor = self.account_key(Some(&key)).await;
                let successor = successor.map_err(|error| error.to_string())?;
                self.request_with(&successor).await?
            }
            result => result?,
        };
        let certificate = Certificate::parse(&issued.chain, &issued.key)?;
        let now_ms = self.inner.now_ms();
        certificate.check(&self.host, now_ms)?;
        // Accepting such a certificate would make this node reorder in a tight loop.
        if certificate.renews_at_ms() <= now_ms {
            let node = &self.inner.args.node;
            return Err(AuthorityError::Failed(format!(
                "the new certificate is due for renewal already: check the clock of node {node}"
            )));
        }
        Ok(issued)
    }

    async fn request_with(&self, account_key: &Plaintext) -> Result<Issued, AuthorityError> {
        let request = OrderRequest {
            host: &self.host,
            settings: &self.settings,
            account_key,
            responder: self,
        };
        self.inner.args.authority.order(&request).await
    }

    /// Reads the ACME account key. Generates a new one if the stored key is missing, damaged or equal to `refused`.
    async fn account_key(&self, refused: Option<&Plaintext>) -> Result<Plaintext, Error> {
        let store = &self.inner.args.store;
        let vault = &self.inner.args.vault;
        let data_key = vault.key().await?;
        let open = |entry: &store::Entry| {
            let record: AccountRecord = entry.decode().ok()?;
            let sealed = STANDARD.decode(record.sealed).ok()?;
            let key = data_key.open(ACCOUNT_KEY, &sealed).map(Plaintext::from);
            key.filter(|key| Some(key) != refused)
        };
        let entry = store.get(ACCOUNT_KEY).await?;
        if let Some(key) = entry.as_ref().and_then(open) {
            return Ok(key);
        }
        let key = instant_acme::Key::generate_pkcs8()
            .map(|(_, key)| Plaintext::from(key.secret_pkcs8_der().to_vec()))
            .map_err(|error| {
                Error::Invalid(format!("cannot generate the ACME account key: {error}"))
            })?;
        let sealed = STANDARD.encode(data_key.seal(ACCOUNT_KEY, key.expose()));
        let value = encode(&AccountRecord { sealed });
        let precondition = entry.map_or(Precondition::Absent, |entry| {
            Precondition::At(entry.revision)
        });
        let Err(error) = store.put(ACCOUNT_KEY, value, Some(precondition)).await else {
            return Ok(key);
        };
        // A concurrent order may have stored a key first.
        let entry = store.get(ACCOUNT_KEY).await?;
        let key = entry.as_ref().and_then(open);
        key.ok_or(Error::Store(error))
    }

    /// False if the claim is lost.
    async fn renew_claim(&self) -> bool {
        let renewed = self.commit_if_claimed(vec![self.claim_write()]).await;
        !matches!(renewed, Ok(false))
    }

    /// Writes unless the claim is lost, and returns whether it did.
    async fn commit_if_claimed(&self, writes: Vec<Write>) -> Result<bool, store::Error> {
        let store = &self.inner.args.store;
        let key = order_key(&self.host);
        let Some(entry) = store.get(&key).await? else {
            return Ok(false);
        };
        let order: Order = entry.decode().unwrap_or_default();
        if order.claim.as_ref() != Some(&self.claim) {
            return Ok(false);
        }
        let transaction = Transaction {
            preconditions: vec![(key, Precondition::At(entry.revision))],
            writes,
        };
        store.commit(transaction).await?;
        Ok(true)
    }

    /// Stores the certificate even if the claim was lost, which cancels the other node's order.
    async fn store_certificate(&self, issued: &Issued) -> Result<(), Error> {
        let key = issued_key(&self.host);
        let data_key = self.inner.args.vault.key().await?;
        let record = CertificateRecord {
            chain: issued.chain.clone(),
            sealed: STANDARD.encode(data_key.seal(&key, issued.key.expose())),
            directory: Some(self.settings.directory.clone()),
            issued_at_ms: Some(self.inner.now_ms()),
            renews_at_ms: None,
        };
        let transaction = Transaction {
            preconditions: Vec::new(),
            writes: vec![
                Write::Put(key, encode(&record)),
                Write::Delete(order_key(&self.host)),
                Write::Delete(challenge_key(&self.host)),
            ],
        };
        self.inner.args.store.commit(transaction).await?;
        Ok(())
    }

    async fn store_failure(&self, error: &AuthorityError) -> Result<(), Error> {
        let earlier = self.failure.as_ref().map_or(0, |failure| failure.count);
        let at_ms = self.inner.now_ms();
        // Throttling by the CA does not count against the host or its space.
        let (pause, is_throttled) = match error {
            AuthorityError::Throttled { retry_after, .. } => (
                (*retry_after).clamp(THROTTLE_PAUSE_MIN, THROTTLE_PAUSE_MAX),
                true,
            ),
            _ => (FAILURE_BACKOFF.pause_at(earlier), false),
        };
        let order = Order {
            claim: None,
            failure: Some(OrderFailure {
                count: earlier.saturating_add(u32::from(!is_throttled)),
                error: error.to_string().chars().take(ERROR_CHARS_MAX).collect(),
                at_ms,
                next_attempt_at_ms: at_ms + duration_ms(pause),
                settings: self.settings_revision,
                space: (!is_throttled).then(|| self.space.clone()),
                is_throttled,
            }),
        };
        let writes = vec![
            Write::Put(order_key(&self.host), encode(&order)),
            Write::Delete(challenge_key(&self.host)),
        ];
        self.commit_if_claimed(writes).await?;
        Ok(())
    }
}

#[boxed_async]
impl Responder for Attempt<'_> {
    async fn publish(&self, token: &str, response: &str) -> Result<(), String> {
        let challenge = Challenge {
            token: token.to_owned(),
            response: response.to_owned(),
        };
        let writes = vec![Write::Put(challenge_key(&self.host), encode(&challenge))];
        let mut result = self.commit_if_claimed(writes.clone()).await;
        // Retry once, because the write may have raced with a claim renewal.
        if result.is_err() {
            result = self.commit_if_claimed(writes).await;
        }
        match result {
            Ok(true) => Ok(()),
            Ok(false) => Err("another node has taken over the order".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

fn unchanged(key: String, revision: Option<Revision>) -> (String, Precondition) {
    (key, revision.map_or(Precondition::Absent, Precondition::At))
}
