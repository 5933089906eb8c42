//! Connects the certificates to the domains and to ACME.

use std::sync::Arc;

use catalog::{Reader, Registry};
use certificates::{Acme, Args, Hosts, Service};
use config::Settings;
use protocol::Space;
use store::Store;
use vault::Vault;

/// Creates the certificate service for the domains in `registry`.
pub(crate) fn open(
    settings: &Settings,
    store: &Arc<dyn Store>,
    vault: Vault,
    registry: Reader<Registry>,
) -> Service {
    Service::new(Args {
        store: Arc::clone(store),
        vault,
        hosts: Arc::new(DomainHosts(registry)),
        authority: Arc::new(Acme),
        node: settings.node.name.clone(),
        data_dir: settings.node.data_dir.clone(),
        clock: support::clock::now_ms,
    })
}

#[derive(Debug)]
struct DomainHosts(Reader<Registry>);

impl Hosts for DomainHosts {
    fn all(&self) -> Option<Vec<(Space, String)>> {
        let registry = self.0.get();
        registry.is_loaded.then(|| registry.domain_hosts())
    }

    fn space_of(&self, host: &str) -> Option<Space> {
        self.0.load().host_space(host).cloned()
    }
}
