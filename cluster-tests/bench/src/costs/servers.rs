//! Two nodes and two nginx under a tool that counts their work.

use std::path::PathBuf;

use cluster_tests::node::NodeOptions;
use cluster_tests::ports::Ports;
use cluster_tests::sandbox::Sandbox;
use tempfile::TempDir;

use crate::cell::CallPath;
use crate::cores::Cores;
use crate::function::Upstream;
use crate::http::Client;
use crate::load::Subject;
use crate::nginx::Nginx;
use crate::nodes::Nodes;
use crate::payload::Payload;

/// Requests on each route before anything is counted, which open connections and grow buffers.
const WARM_UP_CALLS: u32 = 50;

/// The servers, which stop when this is dropped.
pub(super) struct Servers {
    nodes: Nodes,
    nginx: Nginx,
    _function: Upstream,
    _ports: Ports,
    dir: TempDir,
}

impl Servers {
    /// Starts them under the command `wrapper`, in which `{dir}` stands for the directory of [`Self::file`].
    pub(super) async fn start(wrapper: &[&str], cores: &Cores) -> anyhow::Result<Self> {
        Cores::pin(cores.servers)?;
        let dir = tempfile::tempdir()?;
        let ports = Ports::reserve();
        let path = dir.path().to_string_lossy();
        let wrapper: Vec<_> = wrapper
            .iter()
            .map(|word| word.replace("{dir}", &path))
            .collect();
        let function = Upstream::start(dir.path(), &ports).await?;
        // A node pauses while valgrind translates its code, and neither it nor its peer may take that for a failure.
        let builder = Sandbox::builder()
            .env("HEARTH_STORE__ETCD__OPERATION_TIMEOUT", "20s")
            .env("HEARTH_CLUSTER__PHI_THRESHOLD", "20")
            .env("HEARTH_CLUSTER__PROBE_INTERVAL", "10s")
            .env("HEARTH_CLUSTER__CONNECT_TIMEOUT", "10s");
        let options = NodeOptions {
            wrapper: wrapper.clone(),
            ..NodeOptions::default()
        };
        let servers = Self {
            nodes: Nodes::start(builder, &CallPath::HEARTH, function.address(), &options).await?,
            nginx: Nginx::start_under(&wrapper, dir.path(), &ports, function.address()).await?,
            _function: function,
            _ports: ports,
            dir,
        };
        Cores::pin(cores.generator)?;
        for way in super::WAYS {
            servers.call(way, WARM_UP_CALLS).await?;
        }
        Ok(servers)
    }

    /// Sends requests on one connection, one after the other.
    pub(super) async fn call(&self, way: CallPath, count: u32) -> anyhow::Result<()> {
        let subject = match way {
            CallPath::Nginx => Subject::new(self.nginx.single, "/", Payload::Small.bytes()),
            CallPath::Chain => Subject::new(self.nginx.chain, "/", Payload::Small.bytes()),
            _ => self.nodes.subject(way, Payload::Small),
        };
        let mut client = Client::connect(subject.address, None).await?;
        subject.repeat(&mut client, count).await
    }

    /// The processes that a request passes, without the function.
    pub(super) fn process_ids(&self, way: CallPath) -> Vec<i32> {
        let node = |at| self.nodes.sandbox.node(at).process_id();
        let [back, front] = self.nginx.process_ids();
        match way {
            CallPath::Nginx => vec![back],
            CallPath::Chain => vec![front, back],
            CallPath::Forward => vec![node(1), node(0)],
            _ => vec![node(0)],
        }
    }

    /// A file for the output of a tool.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}
