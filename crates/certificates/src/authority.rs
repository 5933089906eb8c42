//! The interface to a certificate authority (CA).

use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

use boxed_async::boxed_async;
use protocol::certificate::AcmeSettings;
use vault::Plaintext;

/// Issues certificates.
#[boxed_async]
pub trait Authority: Debug + Send + Sync + 'static {
    /// Orders a certificate with a new key.
    ///
    /// # Errors
    /// The error is shown to members of the host's space.
    async fn order(&self, request: &OrderRequest<'_>) -> Result<Issued, AuthorityError>;

    /// Asks when to renew a certificate (RFC 9773). Returns `None` if the CA does not support this.
    ///
    /// # Errors
    /// The error is only logged.
    async fn renewal_advice(
        &self,
        settings: &AcmeSettings,
        certificate_id: &str,
    ) -> Result<Option<RenewalAdvice>, AuthorityError>;
}

/// Why a request to the CA failed.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The CA is busy, or a rate limit was reached.
    #[error("{reason}")]
    Throttled {
        /// The CA's message.
        reason: String,
        /// The delay that the CA requested.
        retry_after: Duration,
    },
    /// The CA permanently rejects the account key.
    #[error("{0}")]
    AccountRefused(String),
    /// Any other reason.
    #[error("{0}")]
    Failed(String),
}

impl From<String> for AuthorityError {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

/// A CA's suggested renewal time.
#[derive(Debug)]
pub struct RenewalAdvice {
    /// The suggested times, in milliseconds since 1970.
    pub window_ms: Range<u64>,
    /// When to ask again.
    pub retry_after: Option<Duration>,
}

/// Publishes challenge responses to all nodes.
#[boxed_async]
pub trait Responder: Debug + Send + Sync {
    /// Returns once every node serves `response` for `token`.
    ///
    /// # Errors
    /// The caller must abort the order on any error.
    async fn publish(&self, token: &str, response: &str) -> Result<(), String>;
}

/// An order for one host.
#[derive(Debug)]
pub struct OrderRequest<'a> {
    /// The host.
    pub host: &'a str,
    /// The CA and the contact address.
    pub settings: &'a AcmeSettings,
    /// The key of the cluster's account: P-256 in PKCS #8.
    pub account_key: &'a Plaintext,
    /// Publishes the challenge.
    pub responder: &'a dyn Responder,
}

/// The result of an order.
#[derive(Debug)]
pub struct Issued {
    /// The PEM chain, leaf first.
    pub chain: String,
    /// The private key as PEM.
    pub key: Plaintext,
}
