//! Removes expired ledgers and the records of hosts that no longer have a domain, and updates the certificate metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::certificate::{CertificateState, UploadedCertificate};
use protocol::{Domain, Record};
use store::{self, Epoch, Precondition, Revision, Transaction, Write};
use tokio::time::{Instant, sleep};

use crate::records::{ISSUED_PREFIX, ORDERS_PREFIX, challenge_key, ledger_key};
use crate::service::Inner;

const INTERVAL: Duration = Duration::from_secs(10);
/// How long records stay, so that a domain that is created again needs no new order or upload.
pub(crate) const UNUSED_MAX: Duration = Duration::from_hours(24);

/// Sweeps until the future is dropped.
pub(crate) async fn run(inner: &Inner) {
    let history = inner.args.store.history();
    let mut epoch = history.epoch();
    let mut unused_since = BTreeMap::<String, Instant>::new();
    loop {
        sleep(INTERVAL).await;
        count_states(inner);
        if history.epoch() != epoch {
            epoch = history.epoch();
            unused_since.clear();
        }
        let earlier = std::mem::take(&mut unused_since);
        let now = Instant::now();
        for (key, revision) in unused(inner) {
            let since = earlier.get(&key).copied().unwrap_or(now);
            if now - since >= UNUSED_MAX
                && let Err(error) = remove(inner, &key, revision, epoch).await
            {
                tracing::debug!(record = %key, %error, "unused certificate not removed");
            }
            unused_since.insert(key, since);
        }
    }
}

fn count_states(inner: &Inner) {
    let statuses = inner.statuses(None);
    for &state in CertificateState::ALL {
        let count = statuses
            .iter()
            .filter(|status| status.state == state)
            .count();
        metrics::gauge!("hearth_domain_certificates", "state" => state.as_str())
            .set(f64::from(u32::try_from(count).unwrap_or(u32::MAX)));
    }
}

/// The keys and revisions of the records that no domain needs; none while this node may not know all domains.
fn unused(inner: &Inner) -> Vec<(String, Revision)> {
    let Some(hosts) = inner.args.hosts.all().filter(|_| inner.is_current()) else {
        return Vec::new();
    };
    let spaces: BTreeMap<&str, &str> = hosts
        .iter()
        .map(|(space, host)| (host.as_str(), space.as_str()))
        .collect();
    let is_used = |key: &str| {
        if let Some(rest) = key.strip_prefix(UploadedCertificate::PREFIX) {
            let (space, host) = rest.split_once('/').unwrap_or_default();
            return spaces.get(host) == Some(&space);
        }
        let host = key.strip_prefix(ISSUED_PREFIX);
        let host = host.or_else(|| key.strip_prefix(ORDERS_PREFIX));
        host.is_some_and(|host| spaces.contains_key(host))
    };
    let records = inner.records.read();
    let certificates = records.certificates.iter();
    let certificates = certificates.map(|(key, stored)| (key, stored.revision));
    let orders = records.orders.iter();
    let orders = orders.map(|(key, stored)| (key, stored.revision));
    let ledgers = records.ledgers.iter();
    let now_ms = inner.now_ms();
    let expired = ledgers.filter(|(_, (ledger, _))| ledger.is_expired(now_ms));
    certificates
        .chain(orders)
        .filter(|(key, _)| !is_used(key.as_str()))
        .map(|(key, revision)| (key.clone(), revision))
        .chain(expired.map(|(space, (_, revision))| (ledger_key(space), *revision)))
        .collect()
}

async fn remove(
    inner: &Inner,
    key: &str,
    revision: Revision,
    epoch: Epoch,
) -> Result<(), store::Error> {
    let store = &*inner.args.store;
    if store.history().verify(store).await? != epoch {
        return Ok(());
    }
    if let Some(name) = key.strip_prefix(UploadedCertificate::PREFIX) {
        // A damaged domain is missing from the known hosts, and an uploaded certificate cannot be ordered again.
        let prefix = format!("{}{name}", Domain::PREFIX);
        for entry in store.list(&prefix).await?.entries {
            entry.decode::<Domain>()?;
        }
    }
    let mut writes = vec![Write::Delete(key.to_owned())];
    if let Some(host) = key.strip_prefix(ORDERS_PREFIX) {
        writes.push(Write::Delete(challenge_key(host)));
    }
    let transaction = Transaction {
        preconditions: vec![(key.to_owned(), Precondition::At(revision))],
        writes,
    };
    store.commit(transaction).await?;
    tracing::info!(record = key, "unused certificate removed");
    Ok(())
}
