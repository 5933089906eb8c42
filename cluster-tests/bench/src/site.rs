//! A node that serves the function as a web server under a domain, and the requests of its visitors.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::ensure;
use bytes::Bytes;
use cluster_tests::api::function_path;
use cluster_tests::engine::Engine;
use cluster_tests::node::NodeOptions;
use cluster_tests::ports::Ports;
use cluster_tests::record::Record;
use cluster_tests::sandbox::{Builder, Sandbox};
use cluster_tests::wait::eventually;
use reqwest::Method;
use serde_json::json;

use super::caller::{Expected, Transport};
use super::cell::CallPath;
use super::cores::Cores;
use super::function::{self, ANSWER};
use super::load::{self, Subject};
use super::native::{NO_CONTAINERS, NO_SANDBOXES};
use super::nginx::Certificate;
use super::nodes::{self, FUNCTION, READY_WITHIN};
use super::payload::Payload;
use super::stream::Tls;

/// It is only sent in requests and handshakes, and never resolved.
pub(super) const HOST: &str = "bench.example.com";

/// The image of [`import_image`].
pub(super) const IMAGE: &str = "hearth-bench-function:latest";

/// The slots that `hearth up` gives an instance of a function with a domain.
const SLOTS: u32 = 1_000;

/// The node, which stops when this is dropped.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) sandbox: Sandbox,
    /// The address for visitors.
    pub(super) address: SocketAddr,
    /// The address of the instance.
    pub(super) function: SocketAddr,
    _dir: tempfile::TempDir,
    _ports: Ports,
}

impl Site {
    /// Starts the node for one of [`CallPath::DOMAINS`], and its instance. [`CallPath::Https`] needs [`import_image`] first.
    pub(super) async fn start(
        way: CallPath,
        binary: Option<&Path>,
        cores: &Cores,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let ports = Ports::reserve();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()));
        let options = NodeOptions {
            binary: binary.map(Path::to_owned),
            ..NodeOptions::default()
        };
        let mut builder = nodes::builder(&[way]).node(options);
        let mut tls = None;
        if way.has_tls() {
            let certificate = Certificate::write(dir.path())?;
            builder = builder
                .env("HEARTH_LISTEN__HTTPS", &address.to_string())
                .env(
                    "HEARTH_TLS__EVENTS__CERT_FILE",
                    &certificate.chain.to_string_lossy(),
                )
                .env(
                    "HEARTH_TLS__EVENTS__KEY_FILE",
                    &certificate.key.to_string_lossy(),
                );
            tls = Some(Tls::new(HOST, Transport::Http1)?);
        } else {
            builder = builder.env("HEARTH_LISTEN__HTTP", &address.to_string());
        }
        let mut record = nodes::record()?;
        if way == CallPath::Https {
            builder = with_containers(builder);
            record = container_record(cores)?;
        }
        let sandbox = builder.start().await;
        create_domain(&sandbox, way, record).await?;
        let subject = Subject {
            host: HOST,
            tls,
            ..Subject::new(address, "/", function::ADDRESS_REQUEST.into())
        };
        let function = eventually("the domain is served", READY_WITHIN, || async {
            let (head, body) = load::once(&subject).await?;
            ensure!(head.status == 200, "{head:?} {body:?}");
            Ok(std::str::from_utf8(&body)?.parse::<SocketAddr>()?)
        })
        .await;
        Ok(Self {
            sandbox,
            address,
            function,
            _dir: dir,
            _ports: ports,
        })
    }
}

/// Gives the nodes the native runtime, without spares, which they would prepare during the first turns.
pub(super) fn with_containers(builder: Builder) -> Builder {
    builder
        .containers()
        .env("HEARTH_CONTAINERS__RUNTIME", "native")
        .env(NO_CONTAINERS.0, NO_CONTAINERS.1)
        .env(NO_SANDBOXES.0, NO_SANDBOXES.1)
}

/// The function as one container of the image of [`import_image`], on the servers' core.
pub(super) fn container_record(cores: &Cores) -> anyhow::Result<Record> {
    let command = [
        function::program()?,
        "contained".to_owned(),
        cores.servers.to_string(),
    ];
    let provider = json!({ "image": IMAGE, "command": command });
    Ok(Record::remote(FUNCTION, "container", &provider).max(1))
}

/// Gives the engine an image with this program.
pub(super) async fn import_image() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    Engine::suite()
        .program_image(dir.path(), &function::program()?, &[], IMAGE)
        .await;
    Ok(())
}

/// The request for one of [`CallPath::DOMAINS`], to a node or its reference.
pub(super) fn subject(way: CallPath, address: SocketAddr) -> anyhow::Result<Subject> {
    let (path, expected) = match way {
        CallPath::Page => (function::PAGE_PATH, Expected::Len(function::PAGE_LEN)),
        CallPath::Compressed => (function::HTML_PATH, Expected::Success),
        CallPath::Download => (
            function::DOWNLOAD_PATH,
            Expected::Len(function::DOWNLOAD_LEN),
        ),
        _ => ("/", Expected::Len(ANSWER.len())),
    };
    let transport = match way {
        CallPath::Https => Transport::Http2,
        CallPath::Handshake => Transport::Reconnect,
        _ => Transport::Http1,
    };
    let (method, body) = match way {
        CallPath::Domain => (Method::POST, Payload::Small.bytes()),
        _ => (Method::GET, Bytes::new()),
    };
    Ok(Subject {
        method,
        host: HOST,
        tls: way
            .has_tls()
            .then(|| Tls::new(HOST, transport))
            .transpose()?,
        transport,
        expected,
        accepts_gzip: way == CallPath::Compressed,
        ..Subject::new(address, path, body)
    })
}

/// The size of a compressed response. Fails if the server did not compress it.
pub(super) async fn compressed_len(subject: &Subject) -> anyhow::Result<usize> {
    let (head, body) = load::once(subject).await?;
    let coding = head.headers.get("content-encoding");
    ensure!(
        coding.is_some_and(|coding| coding == "gzip"),
        "the response is not compressed: {head:?}"
    );
    Ok(body.len())
}

/// Creates a `raw` function, a version, an alias and its domain, as `hearth up` does.
async fn create_domain(sandbox: &Sandbox, way: CallPath, record: Record) -> anyhow::Result<()> {
    sandbox
        .register(&record.event_format("raw").concurrency(SLOTS))
        .await;
    let node = sandbox.node(0);
    let function = function_path(FUNCTION);
    let alias = json!({ "version": 1 });
    let mut domain = json!({ "name": HOST, "functionId": FUNCTION, "alias": "live" });
    if way == CallPath::Compressed {
        domain["compress"] = true.into();
    }
    let domains = "/v1/spaces/default/domains".to_owned();
    for (method, path, body) in [
        (Method::POST, format!("{function}/versions"), None),
        (Method::PUT, format!("{function}/aliases/live"), Some(alias)),
        (Method::POST, domains, Some(domain)),
    ] {
        let answer = node.config(method, &path, body.as_ref()).await;
        ensure!(matches!(answer.status, 200 | 201), "{path}: {answer:?}");
    }
    Ok(())
}
