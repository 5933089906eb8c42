//! The clients of etcd's members. They are replaced when the file of the endpoints or a file of the TLS settings changes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use config::settings::EtcdSettings;
use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{ANSWER_BYTES_MAX, Member};

#[cfg(test)]
mod tests;

/// etcd closes connections that are pinged more often than every 5 s, and those pinged without a call on them.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(5));
/// Interval at which the files are polled.
const RELOAD_INTERVAL: Duration = Duration::from_millis(500);

/// A client for each endpoint.
#[derive(Debug)]
pub(super) struct Clients {
    /// Never empty.
    pub(super) all: Vec<Arc<Member>>,
    /// The index of the member that responded last.
    pub(super) preferred: AtomicUsize,
}

/// Rebuilds the clients when the files change.
pub(super) struct Reloader {
    settings: EtcdSettings,
    /// What the current clients were made from.
    inputs: Inputs,
    clients: Arc<ArcSwap<Clients>>,
}

/// The reloadable part of the client configuration.
#[derive(PartialEq, Eq)]
struct Inputs {
    endpoints: Vec<String>,
    tls: Option<TlsFiles>,
}

/// The content of the files of the TLS settings.
#[derive(PartialEq, Eq)]
struct TlsFiles {
    ca: Vec<u8>,
    /// The certificate and its key.
    identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl Reloader {
    /// Reads the files, and creates the first clients.
    pub(super) async fn new(settings: &EtcdSettings) -> Result<Self, String> {
        let inputs = Inputs::read(settings).await?;
        let clients = Clients {
            all: inputs.connect(settings, &[]).await?,
            preferred: AtomicUsize::new(0),
        };
        Ok(Self {
            settings: settings.clone(),
            inputs,
            clients: Arc::new(ArcSwap::from_pointee(clients)),
        })
    }

    pub(super) fn clients(&self) -> Arc<ArcSwap<Clients>> {
        Arc::clone(&self.clients)
    }

    /// Whether the settings name a file that could change.
    pub(super) fn has_files(&self) -> bool {
        self.settings.endpoints_file.is_some() || self.settings.ca_file.is_some()
    }

    /// Reloads until dropped.
    pub(super) async fn run(mut self) {
        let mut last_error = None;
        let mut is_logged = false;
        loop {
            sleep(RELOAD_INTERVAL).await;
            let error = self.reload().await.err();
            // An error is logged when it repeats: a certificate and its key are not replaced at the same moment.
            if error != last_error {
                (last_error, is_logged) = (error, false);
            } else if let Some(error) = error.filter(|_| !is_logged) {
                tracing::error!(
                    error,
                    "changed files of store.etcd are invalid; the previous ones stay in use"
                );
                is_logged = true;
            }
        }
    }

    /// Replaces the clients if a file has changed. An error leaves them as they are.
    async fn reload(&mut self) -> Result<(), String> {
        let inputs = Inputs::read(&self.settings).await?;
        if inputs == self.inputs {
            return Ok(());
        }
        let previous = self.clients.load_full();
        let is_tls_changed = inputs.tls != self.inputs.tls;
        let reusable: &[Arc<Member>] = if is_tls_changed { &[] } else { &previous.all };
        let all = inputs.connect(&self.settings, reusable).await?;
        let preferred = if inputs.endpoints == self.inputs.endpoints {
            previous.preferred.load(Ordering::Relaxed)
        } else {
            0
        };
        let current = Arc::new(Clients {
            all,
            preferred: AtomicUsize::new(preferred),
        });
        self.clients.store(Arc::clone(&current));
        // Retire old members only after the swap, so that a reconnecting watch finds the new clients.
        for member in &previous.all {
            if !current.all.iter().any(|kept| Arc::ptr_eq(kept, member)) {
                member.retired.cancel();
            }
        }
        let endpoints = inputs.endpoints.join(", ");
        tracing::info!(endpoints, is_tls_changed, "clients of etcd reloaded");
        self.inputs = inputs;
        Ok(())
    }
}

impl Inputs {
    async fn read(settings: &EtcdSettings) -> Result<Self, String> {
        let endpoints = match &settings.endpoints_file {
            Some(file) => {
                let content = read(file).await?;
                let parsed = settings.parse_endpoints(file, &String::from_utf8_lossy(&content));
                parsed.map_err(|error| error.to_string())?
            }
            None => settings.endpoints.clone(),
        };
        if endpoints.is_empty() {
            return Err("store.etcd.endpoints is empty".to_owned());
        }
        let tls = TlsFiles::read(settings).await?;
        Ok(Self { endpoints, tls })
    }

    /// Returns a member for each endpoint: one of `reusable`, or a new one that connects when it is first used.
    async fn connect(
        &self,
        settings: &EtcdSettings,
        reusable: &[Arc<Member>],
    ) -> Result<Vec<Arc<Member>>, String> {
        let mut all = Vec::with_capacity(self.endpoints.len());
        for url in &self.endpoints {
            let kept = reusable.iter().find(|member| member.url == *url).cloned();
            let member = match kept {
                Some(member) => member,
                None => Arc::new(self.new_member(settings, url).await?),
            };
            all.push(member);
        }
        Ok(all)
    }

    async fn new_member(&self, settings: &EtcdSettings, url: &str) -> Result<Member, String> {
        let count = u32::try_from(self.endpoints.len()).unwrap_or(u32::MAX);
        let mut options = ConnectOptions::new()
            .with_keep_alive(KEEP_ALIVE.0, KEEP_ALIVE.1)
            .with_keep_alive_while_idle(false)
            .with_connect_timeout(settings.operation_timeout / count)
            .with_require_leader(true)
            .with_auto_token_refresh(true);
        if let Some(tls) = &self.tls
            && url.starts_with("https://")
        {
            options = options.with_tls(tls.options());
        }
        let client = Client::connect([url.to_owned()], Some(options))
            .await
            .map_err(|error| describe_client_error(url, &error))?;
        Ok(Member {
            url: url.to_owned(),
            kv: client
                .kv_client()
                .max_decoding_message_size(ANSWER_BYTES_MAX),
            watch: client
                .watch_client()
                .max_decoding_message_size(ANSWER_BYTES_MAX),
            client,
            user: settings.user.clone().zip(settings.password.clone()),
            authenticated: tokio::sync::Mutex::new(false),
            retired: CancellationToken::new(),
        })
    }
}

impl TlsFiles {
    async fn read(settings: &EtcdSettings) -> Result<Option<Self>, String> {
        let Some(ca_file) = &settings.ca_file else {
            return Ok(None);
        };
        let ca = read(ca_file).await?;
        // etcd's client checks the other two files, but accepts this one without a certificate, and then trusts no server.
        if !has_certificate(&ca) {
            return Err(format!(
                "store.etcd.ca_file {} has no certificate, expected at least one in PEM format",
                ca_file.display()
            ));
        }
        let identity = match (&settings.cert_file, &settings.key_file) {
            (Some(certificate), Some(key)) => Some((read(certificate).await?, read(key).await?)),
            _ => None,
        };
        Ok(Some(Self { ca, identity }))
    }

    fn options(&self) -> TlsOptions {
        let options = TlsOptions::new().ca_certificate(Certificate::from_pem(&self.ca));
        match &self.identity {
            Some((certificate, key)) => options.identity(Identity::from_pem(certificate, key)),
            None => options,
        }
    }
}

fn has_certificate(pem: &[u8]) -> bool {
    let certificates = CertificateDer::pem_slice_iter(pem).map_while(Result::ok);
    let (valid, _) = RootCertStore::empty().add_parsable_certificates(certificates);
    valid > 0
}

/// The client reports a bad certificate or key only as "transport error". The reason is in the error's source.
fn describe_client_error(url: &str, error: &etcd_client::Error) -> String {
    if let etcd_client::Error::TransportError(transport) = error
        && let Some(reason) = std::error::Error::source(transport)
    {
        return format!("{url}: {reason} (check store.etcd.ca_file, cert_file and key_file)");
    }
    format!("{url}: {error}")
}

async fn read(file: &Path) -> Result<Vec<u8>, String> {
    support::input::read_text_async(file)
        .await
        .map(String::into_bytes)
        .map_err(|error| format!("file {}: {error}", file.display()))
}
