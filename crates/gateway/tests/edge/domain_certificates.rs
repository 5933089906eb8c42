//! The certificates of domains on the listeners: the choice by SNI, and the redirect to HTTPS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use certificates::{Acme, Args, Hosts, Service};
use config::{Keyring, Settings};
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use protocol::{Domain, Function, Space};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, HandshakeKind, RootCertStore};
use store::{MemoryStore, Store};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_util::task::TaskTracker;
use vault::{Plaintext, Vault};

use crate::domains::serve_records;
use crate::http2::send;
use crate::support::{Call, Sandbox};

const HOST: &str = "shop.example";

fn shop() -> Space {
    "shop".parse().unwrap()
}

#[derive(Debug)]
struct OneHost;

impl Hosts for OneHost {
    fn all(&self) -> Option<Vec<(Space, String)>> {
        Some(vec![(shop(), HOST.to_owned())])
    }

    fn space_of(&self, host: &str) -> Option<Space> {
        (host == HOST).then(shop)
    }
}

/// An edge with all listeners, and the domain [`HOST`].
struct Site {
    sandbox: Sandbox,
    service: Service,
    roots: RootCertStore,
    _dir: tempfile::TempDir,
}

impl Site {
    /// The node has a certificate for `localhost`, unless `change` removes it.
    async fn start(change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let certificate = dir.path().join("cert.pem");
        let key = dir.path().join("key.pem");
        let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&certificate, own.cert.pem()).unwrap();
        std::fs::write(&key, own.signing_key.serialize_pem()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(own.cert.der().clone()).unwrap();

        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let keyring = watch::Sender::new(Keyring::with(&["a secret of these tests, long enough"]));
        let service = Service::new(Args {
            vault: Vault::new(Arc::clone(&store), "test", keyring.subscribe()),
            store,
            hosts: Arc::new(OneHost),
            authority: Arc::new(Acme),
            node: "n1".to_owned(),
            data_dir: dir.path().to_owned(),
            clock: ::support::clock::now_ms,
        });
        TaskTracker::new().spawn(service.clone().run());
        let configure = |settings: &mut Settings| {
            settings.tls.cert_file = Some(certificate);
            settings.tls.key_file = Some(key);
            settings.listen.http = Some(([127, 0, 0, 1], 0).into());
            settings.listen.https = Some(([127, 0, 0, 1], 0).into());
            change(settings);
        };
        let sandbox = Sandbox::with_certificates(configure, service.clone());

        let catalog = &sandbox.node.records().catalog;
        let function = br#"{"type":"http","provider":{"url":"http://a.example/b"}}"#;
        let function = Function::parse("shop", Some("web"), function).unwrap();
        catalog.create(function).await.unwrap();
        let domain = Domain::parse("shop", Some(HOST), br#"{"functionId":"web"}"#).unwrap();
        catalog.create(domain).await.unwrap();
        serve_records(&sandbox).await;
        Self {
            sandbox,
            service,
            roots,
            _dir: dir,
        }
    }

    /// Gives [`HOST`] a certificate, which clients then trust.
    async fn upload(&mut self) {
        let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
        self.roots.add(made.cert.der().clone()).unwrap();
        let space = shop();
        let key = Plaintext::from(made.signing_key.serialize_pem().into_bytes());
        let uploading = self.service.upload(&space, HOST, made.cert.pem(), &key);
        uploading.await.unwrap();
        let is_served = || self.service.statuses(None)[0].expires_at_ms.is_some();
        crate::support::eventually("the node has the certificate", is_served).await;
    }

    /// Requests [`HOST`] by HTTP/2, after a handshake for `name`.
    async fn visit(&self, address: SocketAddr, name: &'static str) -> io::Result<Response<Bytes>> {
        let provider = Arc::new(support::tls::provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(self.roots.clone());
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let connector = TlsConnector::from(Arc::new(config));
        let stream = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from(name).unwrap();
        let stream = TokioIo::new(connector.connect(name, stream).await?);
        let (mut client, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
        TaskTracker::new().spawn(connection);
        let request = Request::get(format!("https://{HOST}/")).body(Full::default());
        Ok(send(&mut client, request.unwrap()).await)
    }
}

#[tokio::test]
async fn only_listeners_for_domains_serve_their_certificates() {
    let mut site = Site::start(|_| {}).await;
    site.upload().await;
    let addresses = site.sandbox.addresses;
    for address in [addresses.events, addresses.https.unwrap()] {
        for name in [HOST, "SHOP.example", "localhost"] {
            let answer = site.visit(address, name).await.unwrap();
            assert_eq!(answer.status(), StatusCode::OK, "{name}");
            assert_eq!(answer.headers()["x-function"], "web", "{name}");
        }
    }
    for address in [addresses.functions, addresses.config] {
        assert!(site.visit(address, HOST).await.is_err());
    }
}

/// A client sends a key only for the first group that it lists.
#[tokio::test]
async fn handshake_uses_the_key_that_the_client_sent() {
    let site = Site::start(|_| {}).await;
    for groups in [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1, X25519],
        vec![SECP384R1, X25519],
        vec![SECP384R1],
        vec![X25519MLKEM768, X25519, SECP384R1],
    ] {
        let first = groups[0].name();
        let provider = CryptoProvider {
            kx_groups: groups,
            ..support::tls::provider()
        };
        let config = ClientConfig::builder_with_provider(Arc::new(provider));
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(site.roots.clone());
        let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        let stream = TcpStream::connect(site.sandbox.addresses.functions).await;
        let name = ServerName::try_from("localhost").unwrap();
        let stream = connector.connect(name, stream.unwrap()).await.unwrap();
        let (_, session) = stream.get_ref();
        let chosen = session.negotiated_key_exchange_group().unwrap().name();
        assert_eq!(
            (chosen, session.handshake_kind()),
            (first, Some(HandshakeKind::Full))
        );
    }
}

#[tokio::test]
async fn node_without_a_certificate_serves_only_those_of_domains() {
    let mut site = Site::start(|settings| {
        settings.tls.cert_file = None;
        settings.tls.key_file = None;
    })
    .await;
    site.upload().await;
    let https = site.sandbox.addresses.https.unwrap();
    let answer = site.visit(https, HOST).await.unwrap();
    assert_eq!(answer.headers()["x-function"], "web");
    assert!(site.visit(https, "localhost").await.is_err());
}

#[tokio::test]
async fn plain_request_is_redirected_once_the_host_has_a_certificate() {
    let mut site = Site::start(|settings| {
        settings.listen.trusted_proxies = vec!["127.0.0.1".to_owned()];
    })
    .await;
    let addresses = site.sandbox.addresses;
    let http = addresses.http.unwrap();
    let port = addresses.https.unwrap().port();
    let call = || Call::post("//a%20b?c=d", "text").header("host", "Shop.example:80");
    assert_eq!(call().send(http).await.status, 200);

    site.upload().await;
    let claimed = call().header("x-forwarded-host", "other.example");
    let redirected = claimed.send(http).await;
    let location = format!("https://{HOST}:{port}//a%20b?c=d");
    assert_eq!(redirected.status, 308);
    assert_eq!(redirected.header("location"), Some(location.as_str()));
    assert_eq!(site.sandbox.node.calls(), 1);

    let proxied = call().header("x-forwarded-for", "192.0.2.1");
    let proxied = proxied.header("x-forwarded-proto", "https");
    assert_eq!(proxied.send(http).await.status, 200);
}

/// The sandbox's catalog has default settings, like a peer that accepts the domain while this node is down.
#[tokio::test]
async fn domain_with_a_name_of_the_apis_gets_no_request_and_no_handshake() {
    let changes: [fn(&mut Settings); 2] = [
        |settings| settings.node.advertise = Some("Shop.example".to_owned()),
        |settings| settings.domains.reserved = vec!["*.example".to_owned()],
    ];
    for change in changes {
        let mut site = Site::start(change).await;
        site.upload().await;
        let events = site.sandbox.addresses.events;
        assert!(site.visit(events, HOST).await.is_err());
        let answer = site.visit(events, "localhost").await.unwrap();
        assert!(answer.status().is_client_error(), "{answer:?}");
        assert_eq!(site.sandbox.node.calls(), 0);
    }
}
