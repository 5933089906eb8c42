//! What an order needs of a certificate authority.

use std::fmt::Debug;

use async_trait::async_trait;
use protocol::certificate::AcmeSettings;
use vault::Plaintext;

/// Issues certificates.
#[async_trait]
pub trait Authority: Debug + Send + Sync + 'static {
    /// Orders a certificate with a new key.
    ///
    /// # Errors
    /// The reason, for the members of the host's space.
    async fn order(&self, request: &OrderRequest<'_>) -> Result<Issued, String>;
}

/// Makes all nodes answer a challenge.
#[async_trait]
pub trait Responder: Debug + Send + Sync {
    /// Returns once every node answers a request for `token` with `response`.
    ///
    /// # Errors
    /// The reason; the order must end then.
    async fn publish(&self, token: &str, response: &str) -> Result<(), String>;
}

/// An order for one host.
#[derive(Debug)]
pub struct OrderRequest<'a> {
    /// The host.
    pub host: &'a str,
    /// The authority, and the contact address.
    pub settings: &'a AcmeSettings,
    /// The key of the cluster's account: P-256 in PKCS #8.
    pub account_key: &'a Plaintext,
    /// Publishes the challenge.
    pub responder: &'a dyn Responder,
}

/// The result of an order.
#[derive(Debug)]
pub struct Issued {
    /// The certificates as PEM, the host's first.
    pub chain: String,
    /// The private key as PEM.
    pub key: Plaintext,
}
