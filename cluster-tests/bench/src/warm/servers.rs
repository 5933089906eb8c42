//! The processes of one round of a comparison.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::bail;
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::ports::Ports;

use crate::cell::{CallPath, Cell, Comparison, Load};
use crate::cores::Cores;
use crate::function::Upstream;
use crate::load::Subject;
use crate::nginx::Nginx;
use crate::nodes::{self, Nodes};
use crate::payload::Payload;
use crate::proxies::Proxy;
use crate::site::{self, Site};
use crate::turns::{Side, start_pair};

/// The servers, which stop when this is dropped.
pub(super) struct Servers {
    way: CallPath,
    /// Ours, and the reference.
    pair: [Server; 2],
    function: Upstream,
    _ports: Ports,
    _dir: tempfile::TempDir,
}

/// The processes between the callers and the function.
enum Server {
    Nodes(Box<Nodes>),
    Site(Box<Site>),
    Proxy(Box<Proxy>),
    Chain(Box<Nginx>),
}

impl Servers {
    /// Starts both sides. The build `against` replaces the reference.
    pub(super) async fn start(
        comparison: Comparison,
        against: Option<&Path>,
        round: usize,
        cores: &Cores,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let ports = Ports::reserve();
        let function = Upstream::start(dir.path(), &ports).await?;
        let way = comparison.ours;
        let hearth = async |side: usize| {
            Box::pin(Server::hearth(
                way,
                [None, against][side],
                function.address(),
                cores,
            ))
            .await
        };
        let pair = if against.is_some() {
            start_pair(round, hearth).await?
        } else {
            let ours = hearth(0).await?;
            let upstream = match &ours {
                // Both sides cross the same bridge to the same container.
                Server::Site(site) if way == CallPath::Https => site.function,
                _ => function.address(),
            };
            [
                ours,
                Server::reference(comparison, dir.path(), &ports, upstream).await?,
            ]
        };
        Ok(Self {
            way,
            pair,
            function,
            _ports: ports,
            _dir: dir,
        })
    }

    /// Ours, the reference, and for one caller the direct call.
    pub(super) fn sides(&self, cell: Cell) -> anyhow::Result<Vec<Side>> {
        let [ours, reference] = self
            .pair
            .each_ref()
            .map(|server| server.side(self.way, cell.payload));
        let mut sides = vec![ours?, reference?];
        if cell.load == Load::Callers(1) {
            sides.push(Side::new(
                Subject::new(self.function.address(), "/", cell.payload.bytes()),
                &[],
            ));
        }
        Ok(sides)
    }

    /// The nodes of both sides.
    pub(super) fn nodes(&self) -> Vec<Node> {
        let nodes = self.pair.iter().flat_map(|server| match server {
            Server::Nodes(nodes) => nodes.sandbox.nodes(),
            Server::Site(site) => site.sandbox.nodes(),
            Server::Proxy(_) | Server::Chain(_) => Vec::new(),
        });
        nodes.collect()
    }
}

impl Server {
    async fn hearth(
        way: CallPath,
        binary: Option<&Path>,
        webhook: SocketAddr,
        cores: &Cores,
    ) -> anyhow::Result<Self> {
        if CallPath::DOMAINS.contains(&way) {
            return Ok(Self::Site(Box::new(
                Box::pin(Site::start(way, binary, cores)).await?,
            )));
        }
        let options = NodeOptions {
            binary: binary.map(Path::to_owned),
            ..NodeOptions::default()
        };
        let nodes = Box::pin(Nodes::start(
            nodes::builder(&[way]),
            &[way],
            webhook,
            &options,
        ))
        .await?;
        Ok(Self::Nodes(Box::new(nodes)))
    }

    async fn reference(
        comparison: Comparison,
        dir: &Path,
        ports: &Ports,
        function: SocketAddr,
    ) -> anyhow::Result<Self> {
        let proxy = match comparison.reference {
            CallPath::Chain => {
                return Ok(Self::Chain(Box::new(
                    Nginx::start(dir, ports, function).await?,
                )));
            }
            CallPath::Nginx => Proxy::nginx(comparison.ours, dir, ports, function).await?,
            CallPath::Haproxy => Proxy::haproxy(dir, ports, function).await?,
            CallPath::Caddy => Proxy::caddy(dir, ports, function).await?,
            CallPath::Pingora => Proxy::pingora(dir, ports, function).await,
            other => bail!("{} is no reference", other.label()),
        };
        Ok(Self::Proxy(Box::new(proxy)))
    }

    fn side(&self, way: CallPath, payload: Payload) -> anyhow::Result<Side> {
        let subject = |address| {
            if CallPath::DOMAINS.contains(&way) {
                site::subject(way, address)
            } else {
                Ok(Subject::new(address, "/", payload.bytes()))
            }
        };
        Ok(match self {
            Self::Nodes(nodes) => nodes.side(way, payload),
            Self::Site(site) => Side::of_nodes(subject(site.address)?, &site.sandbox.nodes()),
            Self::Proxy(proxy) => Side::new(subject(proxy.address)?, &[proxy.process.id()]),
            Self::Chain(nginx) => Side::new(subject(nginx.chain)?, &nginx.process_ids()),
        })
    }
}
