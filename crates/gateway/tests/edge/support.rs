//! An edge on free ports with a scripted node behind it, and a client that sends exactly the given bytes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use background::testing::Queues;
use config::Settings;
use config::settings::Secret;
use gateway::{Access, Addresses, Edge, InnerListener, Listeners, RunningEdge};
use protocol::NodeId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::inner::ScriptedCallers;

mod http;
mod node;

pub(crate) use http::{Answer, Call};
pub(crate) use node::{ScriptedNode, failed, replied};

/// The timeout for every wait in these tests.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// An edge that is served until it is dropped.
pub(crate) struct Sandbox {
    pub(crate) node: ScriptedNode,
    pub(crate) addresses: Addresses,
    pub(crate) shutdown: CancellationToken,
    pub(crate) queues: Queues,
    /// The address of the inner listener, which instances call.
    pub(crate) inner: SocketAddr,
    pub(crate) serving: Option<RunningEdge>,
}

impl Sandbox {
    pub(crate) fn start() -> Self {
        Self::with(|_| {})
    }

    /// Starts an edge with other settings than the defaults.
    pub(crate) fn with(change: impl FnOnce(&mut Settings)) -> Self {
        Self::with_propagate(change, None)
    }

    pub(crate) fn with_propagate(
        change: impl FnOnce(&mut Settings),
        propagate: Option<gateway::TracePropagator>,
    ) -> Self {
        Self::with_all(change, propagate, None, None, None, usize::MAX)
    }

    pub(crate) fn with_hooks(
        change: impl FnOnce(&mut Settings),
        hooks: Option<Arc<dyn ::plugins::Hooks>>,
    ) -> Self {
        Self::with_all(change, None, hooks, None, None, usize::MAX)
    }

    pub(crate) fn with_accounts(
        change: impl FnOnce(&mut Settings),
        accounts: ::accounts::Accounts,
    ) -> Self {
        Self::with_all(change, None, None, Some(accounts), None, usize::MAX)
    }

    pub(crate) fn with_certificates(
        change: impl FnOnce(&mut Settings),
        service: certificates::Service,
    ) -> Self {
        Self::with_all(change, None, None, None, Some(service), usize::MAX)
    }

    /// Starts an edge that assumes that the process can open `files_max` files.
    pub(crate) fn with_files_max(files_max: usize) -> Self {
        Self::with_all(|_| {}, None, None, None, None, files_max)
    }

    fn with_all(
        change: impl FnOnce(&mut Settings),
        propagate: Option<gateway::TracePropagator>,
        hooks: Option<Arc<dyn ::plugins::Hooks>>,
        accounts: Option<::accounts::Accounts>,
        certificates: Option<certificates::Service>,
        files_max: usize,
    ) -> Self {
        let mut settings = Settings::default();
        for address in [
            &mut settings.listen.functions,
            &mut settings.listen.events,
            &mut settings.listen.config,
        ] {
            address.set_port(0);
        }
        change(&mut settings);
        let node = ScriptedNode::new();
        let queues = Queues::start(&settings, Arc::new(node.clone()), hooks);
        let render = Arc::new(|| "hearth_up 1\n".to_owned());
        let access = Access {
            admin_token: Some(Secret::new("0123456789abcdef")),
            accounts,
            verifier: oidc::Verifier::new(
                None,
                Arc::new(store::MemoryStore::new()),
                Default::default(),
            ),
            sign_in: None,
        };
        let listeners = Listeners::bind(&settings)
            .unwrap()
            .with_files_max(files_max);
        let args = gateway::EdgeArgs {
            node: Arc::new(node.clone()),
            emitter: Arc::clone(&queues.emitter),
            services: None,
            certificates: certificates
                .map(certificates::Certificates::new)
                .unwrap_or_default(),
            access,
            render_metrics: render,
            propagate,
        };
        let edge = Edge::new(listeners, &settings, args);
        let data_dir = tempfile::tempdir().unwrap();
        let inner = InnerListener::bind(0, &NodeId::random(), data_dir.path()).unwrap();
        let inner_address = inner.address();
        let edge = edge.with_inner(inner, Arc::new(ScriptedCallers));
        let addresses = edge.addresses();
        let shutdown = CancellationToken::new();
        let serving = Some(edge.serve(shutdown.clone(), &TaskTracker::new()));
        Self {
            node,
            addresses,
            shutdown,
            queues,
            inner: inner_address,
            serving,
        }
    }

    /// Shuts down, and returns whether all connections ended in time.
    pub(crate) async fn finish(&mut self, within: Duration) -> bool {
        self.shutdown.cancel();
        self.serving
            .take()
            .unwrap()
            .finish(Instant::now() + within)
            .await
    }

    /// Posts a body to `/invoke`.
    pub(crate) async fn invoke(&self, body: impl AsRef<[u8]>) -> Answer {
        Call::post("/invoke", body)
            .send(self.addresses.functions)
            .await
    }

    /// Sends a request to the config API.
    pub(crate) async fn admin(&self, call: Call) -> Answer {
        call.send(self.addresses.config).await
    }

    /// Registers a function of type `http`.
    pub(crate) async fn register(&self, id: &str) -> Answer {
        let body = format!(
            r#"{{"functionId":"{id}","type":"http","provider":{{"url":"http://a.example/b"}}}}"#
        );
        self.admin(Call::post("/v1/spaces/default/functions", body))
            .await
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// Waits until a condition holds.
pub(crate) async fn eventually(what: &str, holds: impl Fn() -> bool) {
    ::support::testing::until_within(what, PATIENCE, holds).await;
}
