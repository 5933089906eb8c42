//! Chooses the key exchange for which a client has most likely sent a key, so that a handshake takes one round trip.
//!
//! rustls prefers post-quantum groups, then P-384, and only then the client's order. Most clients list P-384 without sending a
//! key for it, and would be asked for a second hello. So only clients that prefer P-384 get a configuration that has it.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::{NamedGroup, ServerConfig};

use super::{HTTP_1, HTTP_2};

/// The TLS configurations of one listener. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct ServerConfigs {
    with_p384: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl ServerConfigs {
    pub(super) fn new(resolver: Arc<dyn ResolvesServerCert>) -> Result<Self, rustls::Error> {
        let ticketer = Ticketer::new()?;
        let build = |provider: CryptoProvider| -> Result<_, rustls::Error> {
            let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_cert_resolver(Arc::clone(&resolver));
            config.alpn_protocols = vec![HTTP_2.to_vec(), HTTP_1.to_vec()];
            // Session tickets save a returning client a round trip, whichever worker serves it.
            config.ticketer = Arc::clone(&ticketer);
            Ok(Arc::new(config))
        };
        let mut reduced = support::tls::provider();
        let groups = &mut reduced.kx_groups;
        groups.retain(|group| group.name() != NamedGroup::secp384r1);
        Ok(Self {
            with_p384: build(support::tls::provider())?,
            without_p384: build(reduced)?,
        })
    }

    pub(super) fn choose(self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        use NamedGroup::{X25519, secp256r1, secp384r1};
        let mut groups = hello.named_groups().unwrap_or_default().iter();
        match groups.find(|group| [X25519, secp256r1, secp384r1].contains(group)) {
            Some(&X25519 | &secp256r1) => self.without_p384,
            _ => self.with_p384,
        }
    }
}
