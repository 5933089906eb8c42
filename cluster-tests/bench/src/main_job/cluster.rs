//! Three nodes with HTTPS and authentication, and one container on the first of them.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::{eventually, outage};
use http::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::caller::{Expected, Transport};
use crate::cell::CallPath;
use crate::cores::Cores;
use crate::function::{ADDRESS_REQUEST, ANSWER};
use crate::load::{self, Subject};
use crate::nginx::Certificate;
use crate::nodes::{self, FUNCTION, READY_WITHIN};
use crate::payload::Payload;
use crate::stream::Tls;
use crate::turns::Side;
use crate::{processor_time, site, users};

/// The headers of each response: the first node ran the call, in an instance that was already running.
const HEADERS: &[(&str, &str)] = &[("x-hearth-node", "n1"), ("x-hearth-start", "warm")];

/// The nodes count as idle if they use less than a third of a core for this long.
const IDLE_TIME: Duration = Duration::from_millis(300);

/// The nodes, which stop when this is dropped.
#[derive(Debug)]
pub(super) struct Cluster {
    /// The measured call.
    pub(super) subject: Subject,
    pub(super) certificate: Certificate,
    /// The address of the container.
    pub(super) container: SocketAddr,
    /// The ids of each node's instances at the start.
    instances: Vec<Vec<String>>,
    sandbox: Sandbox,
    _dir: TempDir,
}

impl Cluster {
    /// Starts the nodes and the container, and checks that every node requires the token. Needs [`site::import_image`] first.
    /// `binary` replaces the measured build.
    pub(super) async fn start(
        binary: Option<&Path>,
        slots: u32,
        cores: &Cores,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let certificate = Certificate::write(dir.path())?;
        let sandbox = Box::pin(start_nodes(binary, &certificate)).await;
        let record = site::container_record(cores)?.concurrency(slots);
        let record = record.event_format("raw").on_nodes_with("home", "yes");
        sandbox.register(&record).await;

        let tls = Tls::new("localhost", Transport::Http1)?;
        let nodes = sandbox.nodes();
        let mut subject = Subject {
            authorization: Some(users::create_member(&sandbox, Some(&tls)).await?),
            tls: Some(tls),
            other_addresses: nodes[1..].iter().map(Node::functions_address).collect(),
            ..nodes::invocation(&nodes[0], Payload::Small)
        };
        let mut addresses = Vec::new();
        for node in &nodes {
            addresses.push(check_entry(&subject, node).await?);
        }
        addresses.dedup();
        ensure!(addresses.len() == 1, "several containers: {addresses:?}");
        eventually("the nodes are settled", READY_WITHIN, || {
            check_settled(&nodes)
        })
        .await;

        let (_, body) = load::once(&subject).await?;
        let response: Value = serde_json::from_slice(&body)?;
        ensure!(
            response["result"] == serde_json::from_slice::<Value>(ANSWER)?,
            "unexpected response {response}"
        );
        subject.expected = Expected::Exact {
            body,
            headers: HEADERS,
        };
        Ok(Self {
            subject,
            certificate,
            container: addresses[0],
            instances: instances(&nodes).await?,
            sandbox,
            _dir: dir,
        })
    }

    pub(super) fn nodes(&self) -> Vec<Node> {
        self.sandbox.nodes()
    }

    pub(super) fn side(&self) -> Side {
        Side::of_nodes(self.subject.clone(), &self.nodes())
    }

    /// The same call through `/function/NAME`.
    pub(super) fn url_side(&self) -> Side {
        Side::of_nodes(self.proxied("/function/bench"), &self.nodes())
    }

    /// Creates a domain for the function, and returns the same call through it. Clients of a domain need no token.
    pub(super) async fn domain_side(&self) -> anyhow::Result<Side> {
        let nodes = self.nodes();
        let domain = json!({ "name": site::HOST, "functionId": FUNCTION });
        let path = "/v1/spaces/default/domains";
        let answer = nodes[0].config(Method::POST, path, Some(&domain)).await;
        ensure!(answer.status == 201, "{path}: {answer:?}");
        let subject = Subject {
            address: nodes[0].events_address(),
            other_addresses: nodes[1..].iter().map(Node::events_address).collect(),
            host: site::HOST,
            authorization: None,
            ..self.proxied("/")
        };
        for node in &nodes {
            let probe = Subject {
                address: node.events_address(),
                ..subject.clone()
            };
            eventually("the domain is served", READY_WITHIN, || async {
                let (head, body) = load::once(&probe).await?;
                ensure!(body == ANSWER, "{head:?} {body:?}");
                Ok(())
            })
            .await;
        }
        Ok(Side::of_nodes(subject, &nodes))
    }

    /// The measured call without the envelope of `/invoke`.
    pub(super) fn proxied(&self, path: &'static str) -> Subject {
        Subject {
            path,
            body: Payload::Small.bytes(),
            expected: Expected::Exact {
                body: Bytes::from_static(ANSWER),
                headers: &[],
            },
            ..self.subject.clone()
        }
    }

    /// Checks that the first node still runs the same container, and that no node has started another.
    pub(super) async fn check_container(&self) -> anyhow::Result<()> {
        let now = instances(&self.nodes()).await?;
        ensure!(
            now == self.instances && now.iter().map(Vec::len).eq([1, 0, 0]),
            "expected one container that stays on the first node, but the instances were {:?} and are {now:?}",
            self.instances
        );
        Ok(())
    }
}

async fn start_nodes(binary: Option<&Path>, certificate: &Certificate) -> Sandbox {
    let peer = NodeOptions {
        binary: binary.map(Path::to_owned),
        ..NodeOptions::default()
    };
    let home = NodeOptions {
        env: vec![("HEARTH_NODE__LABELS__HOME".to_owned(), "yes".to_owned())],
        ..peer.clone()
    };
    let chain = certificate.chain.to_string_lossy();
    let key = certificate.key.to_string_lossy();
    let builder = site::with_containers(nodes::builder(&[CallPath::Forward]))
        .auth_required()
        // Three saturated nodes share one core, so each can stall for longer than its peers tolerate by default.
        .env("HEARTH_CLUSTER__PHI_THRESHOLD", "20")
        .env("HEARTH_CLUSTER__PROBE_INTERVAL", "10s")
        .env("HEARTH_TLS__FUNCTIONS__CERT_FILE", &chain)
        .env("HEARTH_TLS__FUNCTIONS__KEY_FILE", &key)
        .env("HEARTH_TLS__EVENTS__CERT_FILE", &chain)
        .env("HEARTH_TLS__EVENTS__KEY_FILE", &key);
    builder
        .node(home)
        .node(peer.clone())
        .node(peer)
        .start()
        .await
}

/// Checks that a node runs calls with the token and rejects those without. Returns the address of the container that responded.
async fn check_entry(subject: &Subject, node: &Node) -> anyhow::Result<SocketAddr> {
    let body = format!(r#"{{"function_name":"{FUNCTION}","payload":{ADDRESS_REQUEST}}}"#);
    let mut probe = Subject {
        address: node.functions_address(),
        body: body.into(),
        ..subject.clone()
    };
    // The node may not know the member yet, and the first call is cold.
    let address = eventually("the container responds", READY_WITHIN, || async {
        let (head, body) = load::once(&probe).await?;
        ensure!(head.status == 200, "{head:?} {body:?}");
        let response: Value = serde_json::from_slice(&body)?;
        let address = response["result"].as_str().context("read the address")?;
        Ok(address.parse::<SocketAddr>()?)
    })
    .await;
    probe.authorization = None;
    let (head, _) = load::once(&probe).await?;
    let name = node.name();
    ensure!(head.status == 401, "{name} needs no token: {head:?}");
    Ok(address)
}

/// Checks that the peers know of the container, and that work from its start, such as storing its image, has ended.
async fn check_settled(nodes: &[Node]) -> anyhow::Result<()> {
    for peer in &nodes[1..] {
        let route = peer.route(FUNCTION).await.map_err(|error| anyhow!(error))?;
        ensure!(route.choice == "peer", "{}: {route:?}", peer.name());
    }
    let used = || -> anyhow::Result<Duration> {
        let ids = nodes.iter().map(Node::process_id);
        ids.map(processor_time::with_ended_threads).sum()
    };
    let before = used()?;
    outage(IDLE_TIME).await;
    let busy = used()?.saturating_sub(before);
    ensure!(busy < IDLE_TIME / 3, "the nodes used {busy:?} of CPU time");
    Ok(())
}

async fn instances(nodes: &[Node]) -> anyhow::Result<Vec<Vec<String>>> {
    let mut instances = Vec::new();
    for node in nodes {
        instances.push(node.instance_ids().await.map_err(|error| anyhow!(error))?);
    }
    Ok(instances)
}
