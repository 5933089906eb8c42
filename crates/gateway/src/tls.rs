//! TLS on a client listener: the handshake, and a certificate that can be replaced while connections stay open. Listeners that
//! serve domains prefer the certificate of the host that the client names (SNI).

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use config::settings::CertificateFiles;
use gateway_core::GatewayState;
use metrics::{Gauge, gauge};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::listener::Listener;

mod configs;

use configs::ServerConfigs;

/// The first byte of each record of a handshake (RFC 8446, 5.1). No HTTP method begins with it.
const HANDSHAKE: u8 = 22;

/// The protocols that clients may choose, as ALPN names them (RFC 9113, 3.2).
pub(crate) const HTTP_2: &[u8] = b"h2";
const HTTP_1: &[u8] = b"http/1.1";

/// A certificate that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{setting} {}: {why}", file.display())]
pub struct CertificateError {
    /// The setting that names the file, such as `tls.key_file`.
    pub setting: &'static str,
    /// The file.
    pub file: PathBuf,
    /// What is wrong with the file, and what was expected.
    pub why: String,
}

/// Performs a listener's TLS handshakes.
#[derive(Debug, Clone)]
pub(crate) enum Acceptor {
    /// The listener has its own certificate.
    Own(Arc<Certificate>),
    /// The handshake fails unless the requested domain has a certificate. Also holds the handshake timeout.
    DomainsOnly(ServerConfigs, Duration),
}

/// Finds the certificates of domains. It is set once the edge is built, which is after the listeners' certificates are read.
pub(crate) type DomainCertificates = Arc<OnceLock<Arc<GatewayState>>>;

/// Chooses the certificate of a handshake.
#[derive(Debug)]
struct Resolver {
    own: Option<Arc<CertifiedKey>>,
    domains: DomainCertificates,
}

/// A listener's certificate, and the time limit of its handshakes.
#[derive(Debug)]
pub(crate) struct Certificate {
    listener: Listener,
    certificate: NamedFile,
    key: NamedFile,
    handshake_timeout: Duration,
    domains: DomainCertificates,
    current: ArcSwap<LoadedCertificate>,
}

/// A file and the setting that names it.
#[derive(Debug)]
struct NamedFile {
    setting: &'static str,
    file: PathBuf,
}

/// The contents of both files.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

/// A certificate in use.
#[derive(Debug)]
struct LoadedCertificate {
    contents: Contents,
    configs: ServerConfigs,
    /// When the certificate expires, in seconds since 1970.
    ends_at: i64,
}

/// How a client began its connection.
pub(crate) enum HandshakeOutcome<S> {
    /// The client completed a TLS handshake.
    Secure(Box<TlsStream<S>>),
    /// The client sent something else, such as plain HTTP.
    Plain(S),
}

impl Certificate {
    /// Reads a listener's certificate and its key.
    ///
    /// # Errors
    /// When one of them cannot be read, or they do not match.
    pub(crate) fn load(
        listener: Listener,
        files: CertificateFiles<'_>,
        handshake_timeout: Duration,
        domains: DomainCertificates,
    ) -> Result<Arc<Self>, CertificateError> {
        let named = |setting, file: &std::path::Path| NamedFile {
            setting,
            file: file.to_owned(),
        };
        let certificate = named(files.certificate_setting, files.certificate);
        let key = named(files.key_setting, files.key);
        let contents = Contents::read(&certificate, &key)?;
        let loaded = LoadedCertificate::new(contents, &certificate, &key, &domains)?;
        Ok(Arc::new(Self {
            listener,
            certificate,
            key,
            handshake_timeout,
            domains,
            current: ArcSwap::from_pointee(loaded),
        }))
    }

    /// Reloads the files periodically, until the node stops accepting. If a new pair is invalid, the previous
    /// certificate stays in use.
    pub(crate) async fn reload_periodically(
        self: Arc<Self>,
        interval: Duration,
        closing: CancellationToken,
    ) {
        let label = self.listener.label();
        let ends_at = gauge!("hearth_tls_certificate_end_seconds", "listener" => label);
        self.report_expiry(&ends_at);
        let mut refused = None;
        while closing
            .run_until_cancelled(time::sleep(interval))
            .await
            .is_some()
        {
            let this = Arc::clone(&self);
            let loaded = tokio::task::spawn_blocking(move || this.load_if_changed()).await;
            let outcome = match loaded {
                Ok(Ok(None)) => {
                    refused = None;
                    continue;
                }
                Ok(Ok(Some(loaded))) => {
                    self.current.store(Arc::new(loaded));
                    self.report_expiry(&ends_at);
                    refused = None;
                    "replaced"
                }
                Ok(Err(error)) => {
                    // The files are written one after the other, so the first check may find only one of them new. Only the
                    // second failure in a row is logged.
                    let text = error.to_string();
                    match &mut refused {
                        Some((last, count)) if *last == text => *count += 1,
                        _ => refused = Some((text, 1)),
                    }
                    if let Some((text, 2)) = &refused {
                        tracing::error!(
                            listener = self.listener.key(),
                            error = text,
                            "changed certificate is invalid; the previous one stays in use"
                        );
                    }
                    "refused"
                }
                Err(_) => continue,
            };
            metrics::counter!("hearth_tls_reloads_total", "listener" => label, "outcome" => outcome).increment(1);
        }
    }

    /// Loads the files, if their contents differ from the certificate in use.
    fn load_if_changed(&self) -> Result<Option<LoadedCertificate>, CertificateError> {
        let contents = Contents::read(&self.certificate, &self.key)?;
        if contents == self.current.load().contents {
            return Ok(None);
        }
        LoadedCertificate::new(contents, &self.certificate, &self.key, &self.domains).map(Some)
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "a moment in seconds has 33 bits"
    )]
    fn report_expiry(&self, ends_at: &Gauge) {
        let ends = self.current.load().ends_at;
        ends_at.set(ends as f64);
        let file = self.certificate.file.display();
        tracing::info!(listener = self.listener.key(), certificate = %file, ends_at_seconds = ends, "TLS certificate loaded");
    }
}

impl Acceptor {
    /// An acceptor that has only the certificates of domains.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub(crate) fn domains_only(
        domains: DomainCertificates,
        handshake_timeout: Duration,
    ) -> Result<Self, rustls::Error> {
        let configs = ServerConfigs::new(Arc::new(Resolver { own: None, domains }))?;
        Ok(Self::DomainsOnly(configs, handshake_timeout))
    }

    /// Performs the handshake of a connection. The connection is plain if its first byte does not begin a handshake.
    ///
    /// # Errors
    /// When the handshake fails, or takes longer than its limit.
    pub(crate) async fn accept<S>(
        &self,
        wrap: impl FnOnce(TcpStream) -> S,
        stream: TcpStream,
    ) -> io::Result<HandshakeOutcome<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let timeout = match self {
            Self::Own(certificate) => certificate.handshake_timeout,
            Self::DomainsOnly(_, timeout) => *timeout,
        };
        let handshake = async {
            let mut first = [0];
            stream.peek(&mut first).await?;
            let stream = wrap(stream);
            if first[0] != HANDSHAKE {
                return Ok(HandshakeOutcome::Plain(stream));
            }
            let start =
                LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
            let configs = match self {
                Self::Own(certificate) => certificate.current.load().configs.clone(),
                Self::DomainsOnly(configs, _) => configs.clone(),
            };
            let config = configs.choose(&start.client_hello());
            let stream = start.into_stream(config).await?;
            Ok(HandshakeOutcome::Secure(Box::new(stream)))
        };
        let timed_out = |_| {
            let message = "handshake timed out (tls.handshake_timeout)";
            io::Error::new(io::ErrorKind::TimedOut, message)
        };
        time::timeout(timeout, handshake).await.map_err(timed_out)?
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let named = self.domains.get().zip(hello.server_name());
        let named = named.filter(|(shared, host)| !shared.is_reserved_host(host));
        let of_domain = named.and_then(|(shared, host)| shared.certificates.find(host));
        of_domain.or_else(|| self.own.clone())
    }
}

impl NamedFile {
    fn read(&self) -> Result<Vec<u8>, CertificateError> {
        let read = support::input::read_text(&self.file).map(String::into_bytes);
        read.map_err(|error| self.invalid(format!("a file that can be read, but {error}")))
    }

    fn invalid(&self, expected: impl AsRef<str>) -> CertificateError {
        CertificateError {
            setting: self.setting,
            file: self.file.clone(),
            why: format!("expected {}", expected.as_ref()),
        }
    }
}

impl Contents {
    fn read(certificate: &NamedFile, key: &NamedFile) -> Result<Self, CertificateError> {
        Ok(Self {
            certificate: certificate.read()?,
            key: key.read()?,
        })
    }
}

impl LoadedCertificate {
    fn new(
        contents: Contents,
        certificate: &NamedFile,
        key: &NamedFile,
        domains: &DomainCertificates,
    ) -> Result<Self, CertificateError> {
        let chain: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(&contents.certificate).collect();
        let chain = chain
            .map_err(|error| certificate.invalid(format!("certificates as PEM, but {error}")))?;
        let first = chain.first().ok_or_else(|| {
            certificate.invalid("a certificate as PEM (-----BEGIN CERTIFICATE-----)")
        })?;
        let (_, parsed) = x509_parser::parse_x509_certificate(first)
            .map_err(|error| certificate.invalid(format!("an X.509 certificate, but {error}")))?;
        let ends_at = parsed.validity().not_after.timestamp();
        // The parser's error is left out, because it could repeat a line of the key file.
        let private = PrivateKeyDer::from_pem_slice(&contents.key).map_err(|_| {
            key.invalid("a private key as PEM (-----BEGIN PRIVATE KEY-----), without a password")
        })?;
        let own = CertifiedKey::from_der(chain, private, &support::tls::provider())
            .map_err(|error| key.invalid(format!("the key of the certificate, but {error}")))?;
        let resolver = Resolver {
            own: Some(Arc::new(own)),
            domains: Arc::clone(domains),
        };
        let configs = ServerConfigs::new(Arc::new(resolver)).map_err(|error| {
            certificate.invalid(format!("a working random number generator, but {error}"))
        })?;
        Ok(Self {
            contents,
            configs,
            ends_at,
        })
    }
}
