//! A node behind an edge, with real records. Each test scripts how it handles invocations.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use actors::invoker::{CompletedInvocation, FailedInvocation, Request};
use actors::output::Output;
use actors::view::Readiness;
use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::testing::TestCatalog;
use catalog::{Backup, Capabilities, Catalog, Quotas, Registry};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use gateway::Node;
use parking_lot::Mutex;
use protocol::invocation::{Body, StartKind};
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Phases, Reply, Space, api};
use store::{FaultyStore, MemoryStore, Store};

/// How the scripted node handles an invocation.
pub(crate) type Run = Box<
    dyn Fn(Request) -> BoxFuture<'static, Result<CompletedInvocation, Box<FailedInvocation>>>
        + Send
        + Sync,
>;

/// A node with real records, on a store in memory. Everything else is scripted.
#[derive(Clone)]
pub(crate) struct ScriptedNode(Arc<Script>);

pub(crate) struct Script {
    name: Arc<str>,
    run: Mutex<Arc<Run>>,
    /// Requests that reached the node.
    pub(crate) requests: Mutex<Vec<Request>>,
    /// Invocations whose future was dropped before it ended.
    pub(crate) cancelled: AtomicUsize,
    pub(crate) is_draining: AtomicBool,
    /// The store of the records, which can be made unreachable.
    pub(crate) store: Arc<FaultyStore>,
    /// The functions and subscriptions that events see.
    pub(crate) registry: Mutex<Arc<Registry>>,
    records: OnceLock<TestCatalog>,
    backup: Backup,
}

impl fmt::Debug for ScriptedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScriptedNode")
    }
}

impl std::ops::Deref for ScriptedNode {
    type Target = Script;

    fn deref(&self) -> &Script {
        &self.0
    }
}

impl ScriptedNode {
    pub(super) fn new() -> Self {
        let echo: Run = Box::new(|request: Request| {
            Box::pin(async move { Ok(replied(Some("application/json"), request.payload)) })
        });
        Self(Arc::new(Script {
            name: "n1".into(),
            run: Mutex::new(Arc::new(echo)),
            requests: Mutex::default(),
            cancelled: AtomicUsize::new(0),
            is_draining: AtomicBool::new(false),
            store: Arc::default(),
            registry: Mutex::new(Arc::new(Registry {
                is_loaded: true,
                ..Registry::default()
            })),
            records: OnceLock::new(),
            backup: {
                let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
                Backup::new(Arc::clone(&store), catalog::testing::vault(&store))
            },
        }))
    }

    /// Replaces how the node handles invocations. By default it responds with the payload.
    pub(crate) fn on_invoke<F>(&self, run: impl Fn(Request) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<CompletedInvocation, Box<FailedInvocation>>> + Send + 'static,
    {
        *self.run.lock() = Arc::new(Box::new(move |request| Box::pin(run(request))));
    }

    pub(crate) fn calls(&self) -> usize {
        self.requests.lock().len()
    }

    /// The records, which are created on first use.
    pub(crate) fn records(&self) -> &TestCatalog {
        let start = || TestCatalog::start_with(Arc::clone(&self.store) as _, Arc::new(NoProcesses));
        self.records.get_or_init(start)
    }
}

/// A cluster that runs no commands. The image `present` exists, `missing` does not, and for all others no engine is available.
#[derive(Debug)]
struct NoProcesses;

#[boxed_async]
impl Capabilities for NoProcesses {
    async fn resolve_image(&self, image: &str) -> Result<String, Failure> {
        let code = match image {
            "present" => return Ok(format!("sha256:{}", "a".repeat(64))),
            "missing" => ErrorCode::ImageNotFound,
            _ => ErrorCode::EngineUnavailable,
        };
        let message = "image was not found";
        Err(Failure::new(
            code,
            Component::Provider,
            Effect::Refused,
            message,
        ))
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    fn allows_processes(&self) -> bool {
        false
    }
}

/// The result of a function that ran warm on this node.
pub(crate) fn replied(content_type: Option<&str>, body: impl Into<Bytes>) -> CompletedInvocation {
    CompletedInvocation {
        reply: Reply {
            status: 200,
            content_type: content_type.map(str::to_owned),
            body: Body::Whole(body.into()),
            ..Reply::default()
        },
        node: "n1".into(),
        start: StartKind::Warm,
        is_forwarded: false,
        phases: Phases {
            route: Some(4),
            run: Some(1_250),
            ..Phases::default()
        },
        rate_limit_status: None,
    }
}

/// An invocation that failed after it was routed.
pub(crate) fn failed(
    code: ErrorCode,
    component: Component,
    effect: Effect,
) -> Box<FailedInvocation> {
    let failure = Failure::new(code, component, effect, "the reason");
    Box::new(FailedInvocation {
        failure,
        is_forwarded: false,
        phases: Phases {
            route: Some(4),
            ..Phases::default()
        },
        rate_limit_status: None,
    })
}

struct CountDrop<'a>(Option<&'a AtomicUsize>);

impl Drop for CountDrop<'_> {
    fn drop(&mut self) {
        if let Some(count) = self.0 {
            count.fetch_add(1, Ordering::SeqCst);
        }
    }
}

#[boxed_async]
impl background::Node for ScriptedNode {
    fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.0.registry.lock())
    }

    fn quotas(&self) -> Option<&Quotas> {
        None
    }

    async fn invoke(&self, request: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        self.requests.lock().push(request.clone());
        let run = Arc::clone(&self.run.lock());
        let mut cancelled = CountDrop(Some(&self.0.cancelled));
        let outcome = run(request).await;
        cancelled.0 = None;
        outcome
    }
}

#[boxed_async]
impl Node for ScriptedNode {
    fn name(&self) -> &Arc<str> {
        &self.0.name
    }

    fn catalog(&self) -> &Catalog {
        &self.records().catalog
    }

    fn backup(&self) -> &Backup {
        &self.0.backup
    }

    async fn output(&self, _: &Space, id: &FunctionId, follow: bool) -> Output {
        let lines = [
            format!("{{\"line\":\"{id} one\"}}\n"),
            "{\"line\":\"two\"}\n".to_owned(),
        ];
        let lines = stream::iter(lines.map(|line| Ok(Bytes::from(line))));
        let lines = if follow {
            lines.chain(stream::pending()).boxed()
        } else {
            lines.boxed()
        };
        Output {
            lines,
            missing_nodes: vec!["n2".to_owned()],
        }
    }

    async fn scaling(&self, _: &Space, _: &FunctionId) -> Vec<api::NodeScaling> {
        Vec::new()
    }

    fn readiness(&self) -> Readiness {
        if self.is_draining.load(Ordering::SeqCst) {
            Readiness::Draining
        } else {
            Readiness::Ready
        }
    }

    fn cluster(&self) -> api::Cluster {
        api::Cluster {
            cluster: "hearth".to_owned(),
            node: "n1".to_owned(),
            revision: 7,
            store_staleness_seconds: 0.0,
            nodes: Vec::new(),
            version: None,
        }
    }

    async fn sign_up_exposure(&self) -> actors::control::SignUpExposure {
        Default::default()
    }

    async fn actors(&self) -> api::Actors {
        api::Actors { actors: Vec::new() }
    }

    fn route(&self, space: &Space, id: &FunctionId) -> Option<api::Route> {
        let registry = self.records.get()?.registry.get();
        registry.function(space, id)?;
        Some(api::Route {
            choice: "cold".to_owned(),
            node: None,
            why: "no slot".to_owned(),
            inputs: BTreeMap::new(),
        })
    }

    fn kill_actor(&self, name: &str) -> bool {
        name == "router"
    }
}
