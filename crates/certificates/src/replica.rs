//! Replicates certificate records from the store, and saves certificates to disk for startup during an outage.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use protocol::Record;
use protocol::certificate::{AcmeSettings, UploadedCertificate};
use serde_json::Value;
use store::claim::ClaimTimer;
use store::{Change, Entry, Follower, Revision, WatchEvent};
use support::failure_log::FailureLog;
use tokio::time::{Instant, sleep};
use vault::{Plaintext, Vault};

use crate::certificate::Certificate;
use crate::ledger::Ledger;
use crate::records::{
    CertificateRecord, ISSUED_PREFIX, LEDGERS_PREFIX, ORDERS_PREFIX, PREFIX, Records,
    StoredCertificate, StoredOrder, encode,
};
use crate::service::Inner;

/// The name of the file in the data directory.
pub(crate) const FILE: &str = "certificates.snapshot";
const VAULT_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Follows the store until the future is dropped.
pub(crate) async fn follow(inner: &Inner) {
    let file = inner.args.data_dir.join(FILE);
    match read_file(&file).await {
        Ok(entries) => replace(inner, entries).await,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(%error, file = FILE, "cannot read the copy of the certificates; waiting for the store");
        }
    }
    let (listing, mut follower) = Follower::start(&inner.args.store, PREFIX).await;
    let mut events = vec![WatchEvent::Reset(listing)];
    let mut revision = Revision::default();
    let mut must_save = false;
    loop {
        for event in events {
            match event {
                WatchEvent::Reset(listing) => {
                    must_save |= !inner.records.read().certificates.is_empty();
                    must_save |= listing
                        .entries
                        .iter()
                        .any(|entry| is_certificate(&entry.key));
                    revision = listing.revision;
                    replace(inner, listing.entries).await;
                }
                WatchEvent::Changes {
                    revision: committed,
                    changes,
                } => {
                    must_save |= changes.iter().any(|change| is_certificate(change.key()));
                    revision = committed;
                    apply(inner, changes).await;
                }
            }
        }
        if must_save {
            match write_file(inner, file.clone()).await {
                Ok(()) => must_save = false,
                Err(error) => {
                    tracing::warn!(%error, file = FILE, "cannot write the copy of the certificates");
                }
            }
        }
        inner.applied.send_replace(revision);
        events = follower.next().await;
    }
}

/// A decoded record, with any private key decrypted.
enum Parsed {
    Settings(Option<(AcmeSettings, Revision)>),
    Certificate(String, StoredCertificate),
    Order(String, StoredOrder),
    /// A ledger and the name of its space.
    Ledger(String, Ledger, Revision),
    Deleted(String),
    Other,
}

async fn replace(inner: &Inner, entries: Vec<Entry>) {
    let mut records = Records::default();
    for entry in entries {
        let parsed = parse(&inner.args.vault, entry).await;
        insert(&mut records, parsed);
    }
    *inner.records.write() = records;
    inner.is_loaded.store(true, Ordering::Release);
}

/// Applies the changes of one commit together.
async fn apply(inner: &Inner, changes: Vec<Change>) {
    let mut all = Vec::new();
    for change in changes {
        all.push(match change {
            Change::Put(entry) => parse(&inner.args.vault, entry).await,
            Change::Deleted(key) if key == AcmeSettings::KEY => Parsed::Settings(None),
            Change::Deleted(key) => Parsed::Deleted(key),
        });
    }
    let mut records = inner.records.write();
    for parsed in all {
        insert(&mut records, parsed);
    }
}

fn insert(records: &mut Records, parsed: Parsed) {
    match parsed {
        Parsed::Settings(settings) => records.settings = settings,
        Parsed::Certificate(key, stored) => {
            records.certificates.insert(key, stored);
        }
        Parsed::Order(key, stored) => {
            records.orders.insert(key, stored);
        }
        Parsed::Ledger(space, ledger, revision) => {
            records.ledgers.insert(space, (ledger, revision));
        }
        Parsed::Deleted(key) => {
            if let Some(space) = key.strip_prefix(LEDGERS_PREFIX) {
                records.ledgers.remove(space);
            }
            records.certificates.remove(&key);
            records.orders.remove(&key);
        }
        Parsed::Other => {}
    }
}

async fn parse(vault: &Vault, entry: Entry) -> Parsed {
    let key = entry.key.clone();
    let revision = entry.revision;
    if key == AcmeSettings::KEY {
        // Validate here too, because an import stores the settings unchecked.
        let settings = entry.decode::<AcmeSettings>().ok().filter(|settings| {
            crate::settings::check(settings)
                .inspect_err(|error| tracing::error!(%error, "the settings of ACME are invalid"))
                .is_ok()
        });
        return Parsed::Settings(settings.map(|settings| (settings, revision)));
    }
    if key.starts_with(ORDERS_PREFIX) {
        let stored = StoredOrder {
            order: entry.decode().unwrap_or_default(),
            revision,
            timer: ClaimTimer::observe(None, revision),
        };
        return Parsed::Order(key, stored);
    }
    if let Some(space) = key.strip_prefix(LEDGERS_PREFIX) {
        let ledger = entry.decode().unwrap_or_default();
        return Parsed::Ledger(space.to_owned(), ledger, revision);
    }
    if !is_certificate(&key) {
        return Parsed::Other;
    }
    let (certificate, directory, renews_at_ms) = match open(vault, &key, &entry.value).await {
        Ok((certificate, record)) => (Some(certificate), record.directory, record.renews_at_ms),
        Err(error) => {
            tracing::error!(record = %key, %error, "certificate cannot be read");
            (None, None, None)
        }
    };
    // Yield, because a listing may contain thousands of certificates and each RSA key takes a millisecond.
    tokio::task::yield_now().await;
    let stored = StoredCertificate {
        certificate,
        directory,
        renews_at_ms,
        value: entry.value,
        revision,
    };
    Parsed::Certificate(key, stored)
}

async fn open(
    vault: &Vault,
    key: &str,
    value: &[u8],
) -> Result<(Certificate, CertificateRecord), String> {
    let record: CertificateRecord = serde_json::from_slice(value)
        .inspect_err(|error| store::report_damage(key, error))
        .map_err(|error| error.to_string())?;
    let sealed = STANDARD.decode(&record.sealed).unwrap_or_default();
    let private_key = open_key(vault, key, &sealed).await?;
    let certificate = Certificate::parse(&record.chain, &private_key)?;
    Ok((certificate, record))
}

/// Decrypts a key, waiting for the data key if necessary. Treating the record as damaged would trigger a new order.
async fn open_key(vault: &Vault, key: &str, sealed: &[u8]) -> Result<Plaintext, String> {
    let mut failures = FailureLog::default();
    loop {
        match vault.open_record(key, sealed).await {
            Ok(opened) => return Ok(opened),
            Err(error @ vault::Error::Altered { .. }) => return Err(error.to_string()),
            Err(error) => {
                if failures.record(Instant::now()).is_some() {
                    tracing::warn!(%error, "cannot open the keys of certificates; retrying");
                }
            }
        }
        sleep(VAULT_RETRY_PAUSE).await;
    }
}

fn is_certificate(key: &str) -> bool {
    key.starts_with(ISSUED_PREFIX) || key.starts_with(UploadedCertificate::PREFIX)
}

async fn read_file(file: &Path) -> io::Result<Vec<Entry>> {
    let content = tokio::fs::read(file).await?;
    let records: BTreeMap<String, Value> = serde_json::from_slice(&content)?;
    let entries = records.into_iter().map(|(key, record)| Entry {
        key,
        value: encode(&record),
        revision: Revision::default(),
    });
    Ok(entries.collect())
}

async fn write_file(inner: &Inner, file: PathBuf) -> io::Result<()> {
    let values = certificate_values(&inner.records.read());
    let write = move || {
        let records: BTreeMap<String, Value> = values
            .into_iter()
            .filter_map(|(key, value)| Some((key, serde_json::from_slice(&value).ok()?)))
            .collect();
        support::files::replace(&file, encode(&records))
    };
    let written = tokio::task::spawn_blocking(write).await;
    written.map_err(io::Error::other)?
}

fn certificate_values(records: &Records) -> Vec<(String, Bytes)> {
    let all = records.certificates.iter();
    all.map(|(key, stored)| (key.clone(), stored.value.clone()))
        .collect()
}
