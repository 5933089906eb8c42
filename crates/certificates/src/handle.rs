//! Certificate and challenge lookups for listeners.

use std::sync::{Arc, OnceLock};

use rustls::sign::CertifiedKey;

use crate::Service;

/// The listeners' handle to the certificates; cheap to clone. Lookups find nothing until a service is connected.
#[derive(Debug, Clone, Default)]
pub struct Certificates(Arc<OnceLock<Service>>);

impl Certificates {
    /// Connects this handle and its clones. Only the first call has an effect.
    pub fn connect(&self, service: Service) {
        self.0.get_or_init(|| service);
    }

    /// The service, once it is connected.
    pub fn service(&self) -> Option<&Service> {
        self.0.get()
    }

    /// The certificate to serve for a host in lower case; an expired one if there is no other.
    pub fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        self.service()?.find(host)
    }

    /// The response to an HTTP-01 challenge, regardless of which node placed the order.
    pub async fn challenge_response(&self, host: &str, token: &str) -> Option<String> {
        self.service()?.challenge_response(host, token).await
    }
}
