//! Three proxies in place of the three nodes. All accept HTTPS. The first passes requests to the container, and the others pass
//! them to the first over TLS. Only the first has an access log, so each call is logged once, as it is by the nodes.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, ensure};
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::proxy::wait_listening;
use cluster_tests::wait::eventually;
use serde_json::json;
use tempfile::TempDir;

use super::cluster::Cluster;
use crate::function::ANSWER;
use crate::load::{self, Subject};
use crate::nginx::{self, Certificate, NextHop};
use crate::nodes::READY_WITHIN;
use crate::turns::Side;

/// Traefik on `PATH`, or where `scripts/bench.sh` installs it.
const TRAEFIK: [&str; 2] = [
    "traefik",
    concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../target/traefik/bin/traefik"
    ),
];

/// The program of a reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Traefik,
    Nginx,
}

/// The proxies, which stop when this is dropped.
#[derive(Debug)]
pub(super) struct Proxies {
    addresses: [SocketAddr; 3],
    processes: Vec<Process>,
    _ports: Ports,
    _dir: TempDir,
}

impl Program {
    pub(super) const ALL: [Self; 2] = [Self::Traefik, Self::Nginx];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Traefik => "traefik",
            Self::Nginx => "nginx",
        }
    }

    /// Fails with instructions if the program is missing. `make deps` installs nginx, but Debian has no Traefik.
    pub(super) fn check_installed(self) -> anyhow::Result<()> {
        if self == Self::Traefik {
            find_traefik()?;
        }
        Ok(())
    }
}

impl Proxies {
    /// Starts the proxies in front of the cluster's container, and waits until each passes requests to it.
    pub(super) async fn start(program: Program, cluster: &Cluster) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let ports = Ports::reserve();
        let addresses = [(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take())));
        let mut processes = Vec::new();
        for (index, address) in addresses.into_iter().enumerate() {
            let next = match index {
                0 => NextHop::Function(cluster.container),
                _ => NextHop::Proxy(addresses[0]),
            };
            let dir = dir.path().join(index.to_string());
            std::fs::create_dir(&dir)?;
            let spawn = match program {
                Program::Traefik => spawn_traefik,
                Program::Nginx => nginx::spawn_https,
            };
            processes.push(spawn(&dir, address, &cluster.certificate, next)?);
        }
        for (process, address) in processes.iter().zip(addresses) {
            wait_listening(process, address).await;
            let probe = Subject {
                address,
                ..cluster.subject.clone()
            };
            // Traefik listens before it has read its routes.
            eventually("the proxy has its route", READY_WITHIN, || async {
                let (head, body) = load::once(&probe).await?;
                ensure!(body == ANSWER, "{head:?} {body:?}\n{}", process.log());
                Ok(())
            })
            .await;
        }
        Ok(Self {
            addresses,
            processes,
            _ports: ports,
            _dir: dir,
        })
    }

    /// The cluster's call without its envelope. It still has the token, which the proxies pass on unchecked.
    pub(super) fn side(&self, cluster: &Cluster) -> Side {
        let subject = Subject {
            address: self.addresses[0],
            other_addresses: self.addresses[1..].to_vec(),
            ..cluster.proxied(cluster.subject.path)
        };
        let ids: Vec<_> = self.processes.iter().map(Process::id).collect();
        Side::new(subject, &ids)
    }
}

fn find_traefik() -> anyhow::Result<&'static str> {
    static FOUND: OnceLock<Option<&str>> = OnceLock::new();
    let runs = |program: &&str| Command::new(program).arg("version").output().is_ok();
    let found = FOUND.get_or_init(|| TRAEFIK.into_iter().find(runs));
    found.context(
        "Traefik is not installed; put version 3 from https://github.com/traefik/traefik/releases on PATH, or install micromamba and run make bench again",
    )
}

/// Starts Traefik with its defaults, except that it contacts no other host, and uses HTTP/1.1 between hops like the other sides.
fn spawn_traefik(
    dir: &Path,
    address: SocketAddr,
    certificate: &Certificate,
    next: NextHop,
) -> anyhow::Result<Process> {
    let mut settings = json!({
        "global": { "checkNewVersion": false, "sendAnonymousUsage": false },
        "entryPoints": { "https": { "address": address } },
        "providers": { "file": { "filename": "routes.yml" } },
    });
    let url = match next {
        NextHop::Function(function) => {
            settings["accessLog"] = json!({ "filePath": "access.log" });
            format!("http://{function}")
        }
        NextHop::Proxy(proxy) => format!("https://{proxy}"),
    };
    let routes = json!({
        "http": {
            "routers": { "all": { "rule": "PathPrefix(`/`)", "service": "next", "tls": {} } },
            "services": {
                "next": { "loadBalancer": { "servers": [{ "url": url }], "serversTransport": "next" } },
            },
            "serversTransports": {
                "next": {
                    "serverName": "localhost",
                    "rootCAs": [certificate.chain],
                    "disableHTTP2": true,
                    // As in the default transport.
                    "maxIdleConnsPerHost": 200,
                },
            },
        },
        "tls": { "certificates": [{ "certFile": certificate.chain, "keyFile": certificate.key }] },
    });
    // JSON is valid YAML.
    std::fs::write(dir.join("traefik.yml"), settings.to_string())?;
    std::fs::write(dir.join("routes.yml"), routes.to_string())?;
    let mut command = Command::new(find_traefik()?);
    command.arg("--configFile=traefik.yml").current_dir(dir);
    Ok(Process::spawn("traefik", command, &dir.join("log")))
}
