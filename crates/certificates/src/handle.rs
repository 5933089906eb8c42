//! Certificate and challenge lookups for listeners.

use std::sync::Arc;

use rustls::sign::CertifiedKey;

use crate::Service;

/// The listeners' handle to the certificates; cheap to clone. The default has no service, and finds nothing.
#[derive(Debug, Clone, Default)]
pub struct Certificates(Option<Service>);

impl Certificates {
    /// Creates the handle to a service.
    pub fn new(service: Service) -> Self {
        Self(Some(service))
    }

    /// The service, unless this is the default handle.
    pub fn service(&self) -> Option<&Service> {
        self.0.as_ref()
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
