//! The records under `certificates/`, and the per-host state derived from them. No I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::certificate::{
    AcmeSettings, CertificateSource, CertificateState, CertificateStatus, UploadedCertificate,
};
use protocol::{Record, Space};
use serde::{Deserialize, Serialize};
use store::Revision;
use store::claim::{self, ClaimTimer};

use crate::certificate::Certificate;
use crate::ledger::{Ledger, Wait};
use crate::settings;

pub(crate) const PREFIX: &str = "certificates/";
pub(crate) const ACCOUNT_KEY: &str = "certificates/account";
pub(crate) const ISSUED_PREFIX: &str = "certificates/issued/";
pub(crate) const ORDERS_PREFIX: &str = "certificates/orders/";
pub(crate) const LEDGERS_PREFIX: &str = "certificates/ledgers/";
pub(crate) const CHALLENGES_PREFIX: &str = "certificates/challenges/";

/// The record of an issued certificate. Records of uploads share the `chain` and `sealed` fields.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CertificateRecord {
    pub(crate) chain: String,
    /// The sealed PEM of the private key, in base64.
    pub(crate) sealed: String,
    /// The directory URL of the issuing CA.
    #[serde(default)]
    pub(crate) directory: Option<String>,
    /// When the cluster received the certificate, whose own start date may be backdated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) issued_at_ms: Option<u64>,
    /// The renewal time, if the CA requested an early renewal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) renews_at_ms: Option<u64>,
}

/// The record of an order that runs or has failed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    /// The name of the node that orders, a slash, and a random number.
    pub(crate) claim: Option<String>,
    pub(crate) failure: Option<OrderFailure>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OrderFailure {
    /// How many orders have failed in a row.
    pub(crate) count: u32,
    pub(crate) error: String,
    pub(crate) at_ms: u64,
    pub(crate) next_attempt_at_ms: u64,
    /// The settings revision at the time of the failure. Changing the settings resets the failure.
    pub(crate) settings: Revision,
    /// The space that had the host; `None` if the failure counts against no space.
    #[serde(default)]
    pub(crate) space: Option<Space>,
    /// Whether the CA chose the time of the next attempt.
    #[serde(default)]
    pub(crate) is_throttled: bool,
}

/// A node's copy of the records.
#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) settings: Option<(AcmeSettings, Revision)>,
    /// The issued and the uploaded certificates, by their keys.
    pub(crate) certificates: BTreeMap<String, StoredCertificate>,
    /// The orders, by their keys.
    pub(crate) orders: BTreeMap<String, StoredOrder>,
    /// The ledgers, by the names of their spaces.
    pub(crate) ledgers: BTreeMap<String, (Ledger, Revision)>,
}

#[derive(Debug)]
pub(crate) struct StoredCertificate {
    /// `None` if the record is damaged.
    pub(crate) certificate: Option<Certificate>,
    pub(crate) directory: Option<String>,
    /// The time of an early renewal.
    pub(crate) renews_at_ms: Option<u64>,
    pub(crate) value: Bytes,
    pub(crate) revision: Revision,
}

#[derive(Debug)]
pub(crate) struct StoredOrder {
    pub(crate) order: Order,
    pub(crate) revision: Revision,
    pub(crate) timer: ClaimTimer,
}

impl StoredOrder {
    pub(crate) fn is_claimed(&self) -> bool {
        self.order.claim.is_some() && !self.timer.has_expired(claim::LIFETIME)
    }
}

impl Records {
    /// The hosts whose orders failed since `since_ms` under the current settings, by space. Includes deleted domains.
    pub(crate) fn failed_hosts(&self, since_ms: u64) -> BTreeMap<&Space, Vec<&str>> {
        let revision = self.settings.as_ref().map(|(_, revision)| *revision);
        let mut failed = BTreeMap::<_, Vec<_>>::new();
        for (key, stored) in &self.orders {
            if let Some(failure) = &stored.order.failure
                && failure.at_ms >= since_ms
                && Some(failure.settings) == revision
                && let Some(space) = &failure.space
            {
                let hosts = failed.entry(space).or_default();
                hosts.extend(key.strip_prefix(ORDERS_PREFIX));
            }
        }
        failed
    }

    /// The records that apply to a host while it belongs to a space.
    pub(crate) fn of<'a>(&'a self, space: &Space, host: &'a str) -> HostRecords<'a> {
        let uploaded_key = UploadedCertificate::key_of(space.as_str(), host);
        let uploaded = self.certificates.get(&uploaded_key);
        let settings = self.settings.as_ref();
        HostRecords {
            host,
            settings: settings.filter(|(acme, _)| settings::covers(acme, host)),
            uploaded: uploaded.and_then(|stored| stored.certificate.as_ref()),
            issued: self.certificates.get(&issued_key(host)),
            order: self.orders.get(&order_key(host)),
            ledger: self.ledgers.get(space.as_str()),
        }
    }
}

/// The records of one host.
#[derive(Debug)]
pub(crate) struct HostRecords<'a> {
    host: &'a str,
    /// `None` if ACME does not apply to the host.
    pub(crate) settings: Option<&'a (AcmeSettings, Revision)>,
    uploaded: Option<&'a Certificate>,
    pub(crate) issued: Option<&'a StoredCertificate>,
    pub(crate) order: Option<&'a StoredOrder>,
    pub(crate) ledger: Option<&'a (Ledger, Revision)>,
}

impl<'a> HostRecords<'a> {
    /// The certificate to serve. Prefers valid over expired, then uploaded over issued.
    pub(crate) fn served(&self, now_ms: u64) -> Option<(CertificateSource, &'a Certificate)> {
        let issued = self.issued.and_then(|stored| stored.certificate.as_ref());
        let candidates = [
            self.uploaded
                .map(|certificate| (CertificateSource::Uploaded, certificate)),
            issued.map(|certificate| (CertificateSource::Acme, certificate)),
        ];
        let candidates = candidates.into_iter().flatten();
        candidates.min_by_key(|(_, certificate)| certificate.is_expired(now_ms))
    }

    /// The issued certificate, if it came from the configured CA.
    pub(crate) fn current_issued(&self) -> Option<&'a StoredCertificate> {
        let (settings, _) = self.settings?;
        self.issued
            .filter(|stored| stored.directory.as_ref() == Some(&settings.directory))
    }

    /// When the host's next order is due; `None` if ACME does not apply.
    fn due_at_ms(&self) -> Option<u64> {
        let renews_at_ms = self.current_issued().map_or(0, |stored| {
            let latest_ms = stored
                .certificate
                .as_ref()
                .map_or(0, Certificate::renews_at_ms);
            latest_ms.min(stored.renews_at_ms.unwrap_or(u64::MAX))
        });
        let falls_back_at_ms = self.uploaded.map_or(0, Certificate::falls_back_at_ms);
        self.settings.map(|_| renews_at_ms.max(falls_back_at_ms))
    }

    pub(crate) fn needs_order(&self, now_ms: u64) -> bool {
        self.due_at_ms()
            .is_some_and(|due_at_ms| due_at_ms <= now_ms)
    }

    /// The failure of the last order, if the host still needs one and the settings are the same.
    pub(crate) fn failure(&self, now_ms: u64) -> Option<&'a OrderFailure> {
        let (_, revision) = self.settings?;
        let failure = self.order?.order.failure.as_ref()?;
        (failure.settings == *revision && self.needs_order(now_ms)).then_some(failure)
    }

    /// Whether the next order counts in the space's ledger. An order that the CA throttled was already counted.
    pub(crate) fn is_first_order(&self, now_ms: u64) -> bool {
        self.issued.is_none()
            && self
                .failure(now_ms)
                .is_none_or(|failure| !failure.is_throttled)
    }

    /// Why the ledger of the space holds back the order that the host needs.
    fn wait(&self, now_ms: u64) -> Option<Wait> {
        let (ledger, _) = self.ledger?;
        if !self.needs_order(now_ms) || !self.is_first_order(now_ms) {
            return None;
        }
        ledger.wait(self.host, now_ms)
    }

    /// Whether a node should claim the host now.
    pub(crate) fn is_claimable(&self, now_ms: u64) -> bool {
        let failure = self.failure(now_ms);
        self.needs_order(now_ms)
            && !self.order.is_some_and(StoredOrder::is_claimed)
            && failure.is_none_or(|failure| failure.next_attempt_at_ms <= now_ms)
            && self.wait(now_ms).is_none()
    }

    pub(crate) fn status(&self, now_ms: u64) -> CertificateStatus {
        let served = self.served(now_ms);
        let failure = self.failure(now_ms);
        let is_claimed = self.order.is_some_and(StoredOrder::is_claimed);
        let state = match served {
            Some((_, certificate)) if !certificate.is_expired(now_ms) => CertificateState::Valid,
            _ if failure.is_some() && !is_claimed => CertificateState::Failed,
            _ if self.needs_order(now_ms) => CertificateState::Ordering,
            Some(_) => CertificateState::Expired,
            None => CertificateState::Missing,
        };
        let source = match served {
            Some((source, _)) => source,
            None if self.settings.is_some() => CertificateSource::Acme,
            None => CertificateSource::None,
        };
        let is_issued = served.is_some() && source == CertificateSource::Acme;
        let mut error = failure.map(|failure| failure.error.clone());
        let mut next_attempt_at_ms = failure.map(|failure| failure.next_attempt_at_ms);
        if let Some(Wait { reason, until_ms }) = self.wait(now_ms).filter(|_| !is_claimed) {
            next_attempt_at_ms = next_attempt_at_ms.max(Some(until_ms));
            error = Some(match error {
                Some(error) => format!("{error}; {reason}"),
                None => reason,
            });
        }
        CertificateStatus {
            host: self.host.to_owned(),
            source,
            state,
            expires_at_ms: served.map(|(_, certificate)| certificate.expires_at_ms),
            renews_at_ms: self.due_at_ms().filter(|&at_ms| is_issued && at_ms > 0),
            error,
            next_attempt_at_ms,
        }
    }
}

pub(crate) fn issued_key(host: &str) -> String {
    format!("{ISSUED_PREFIX}{host}")
}

pub(crate) fn order_key(host: &str) -> String {
    format!("{ORDERS_PREFIX}{host}")
}

pub(crate) fn ledger_key(space: &str) -> String {
    format!("{LEDGERS_PREFIX}{space}")
}

pub(crate) fn challenge_key(host: &str) -> String {
    format!("{CHALLENGES_PREFIX}{host}")
}

pub(crate) fn encode(record: &impl Serialize) -> Bytes {
    protocol::stored::encode(record).into()
}
