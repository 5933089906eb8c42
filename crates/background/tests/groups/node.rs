//! A node with the real background tasks and delivery loop. Its functions are scripted.

use std::sync::Arc;
use std::time::Duration;

use actors::invoker::{CompletedInvocation, FailedInvocation, Request, StartGate};
use background::{
    DeliveryInvoker, Destinations, Emitter, Executions, MessageSender, WebhookRequest,
    WebhookSender,
};
use boxed_async::boxed_async;
use catalog::testing::TestCatalog;
use catalog::{Quotas, Reader, Registry};
use config::Settings;
use protocol::destination::{Message, MessageArn};
use protocol::invocation::{Body, StartKind};
use protocol::{Component, Effect, ErrorCode, Failure, Phases, Reply, Space};
use queue::delivery::{self, Retry};
use queue::{DeliveryLoop, Queue};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use workflows::Workflows;

use crate::durable_queue::{Disk, DurableQueue, LEASE_TIMEOUT, memory_queue};
use crate::history::{History, Reaction, item_in};
use crate::store::{Connection, Fault, Outage};

/// The pause after a failed attempt, before jitter.
const BACKOFF: Duration = Duration::from_secs(6);

const DAY: Duration = Duration::from_hours(24);

/// The maximum age of work, which is longer than a test.
pub(crate) const AGE_MAX: Duration = DAY;

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) emitter: Arc<Emitter>,
    pub(crate) connection: Arc<Connection>,
    queue: Arc<DurableQueue>,
    deliveries: DeliveryLoop,
    is_draining: watch::Sender<bool>,
    died: CancellationToken,
    _tasks: JoinSet<()>,
}

/// Runs the functions of a node, and records their runs.
#[derive(Debug)]
struct Functions {
    registry: Reader<Registry>,
    history: Arc<History>,
    died: CancellationToken,
}

#[derive(Debug)]
struct NoDestinations;

pub(crate) fn function_name(is_durable: bool) -> &'static str {
    if is_durable { "durable" } else { "plain" }
}

impl Node {
    pub(crate) fn start(
        name: &str,
        records: &TestCatalog,
        connection: Connection,
        disk: Disk,
        history: Arc<History>,
    ) -> Self {
        let settings = Settings::default();
        let connection = Arc::new(connection);
        let queue = Arc::new(DurableQueue::open(disk, Arc::clone(&connection)));
        let died = CancellationToken::new();
        let functions = Functions {
            registry: records.registry.clone(),
            history,
            died: died.clone(),
        };
        let workflows = Arc::new(Workflows::new(workflows::Args {
            settings: settings.workflows,
            bytes_max: 1 << 30,
            lambda: settings.lambda,
            node_name: name.into(),
            store: Arc::clone(&connection) as _,
            queue: Arc::clone(&queue) as _,
            registry: records.registry.clone(),
            catalog: records.catalog.clone(),
            packages: None,
            is_fenced: true,
        }));
        let executions = Executions::new(
            Arc::clone(&connection) as _,
            settings.executions,
            name.into(),
        );
        let emitter = Emitter::new(
            Arc::new(functions),
            executions,
            Arc::clone(&queue) as _,
            Arc::new(memory_queue()),
            Destinations {
                settings: settings.destinations,
                post: Arc::new(NoDestinations),
                messages: Arc::new(NoDestinations),
            },
        );
        let emitter = Arc::new(emitter.with_workflows(Arc::clone(&workflows)));
        workflows.set_end_hook(Arc::downgrade(&emitter) as _);

        let is_draining = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        let executions = emitter.executions().clone();
        tasks.spawn(Box::pin(
            executions.run_maintenance(Arc::clone(&emitter) as _),
        ));
        tasks.spawn(Box::pin(
            Arc::clone(&emitter).run_timers(is_draining.subscribe()),
        ));
        let paused = is_draining.subscribe();
        tasks.spawn(async move { Box::pin(workflows.run_maintenance(paused)).await });
        Self {
            deliveries: start_deliveries(&emitter, &queue),
            emitter,
            connection,
            queue,
            is_draining,
            died,
            _tasks: tasks,
        }
    }

    /// Stops like after `kill -9`. Requests that are on their way to the store still arrive.
    pub(crate) async fn crash(self) -> Disk {
        let disk = self.queue.take_disk();
        self.died.cancel();
        self.connection.inject(Outage {
            fault: Fault::Down,
            percent: 100,
            until: Instant::now() + DAY,
        });
        self.deliveries.drain(Instant::now()).await;
        disk
    }

    /// Stops like after `SIGTERM`.
    pub(crate) async fn drain(self) -> Disk {
        self.is_draining.send_replace(true);
        self.deliveries.pause();
        self.deliveries.drain(Instant::now() + DAY).await;
        self.queue.take_disk()
    }
}

fn start_deliveries(emitter: &Arc<Emitter>, queue: &Arc<DurableQueue>) -> DeliveryLoop {
    DeliveryLoop::start(delivery::Args {
        queue: Arc::clone(queue) as _,
        deliver: Arc::new(DeliveryInvoker::new(Arc::clone(emitter), queue.guarantee())),
        permits: 100,
        lease_timeout: LEASE_TIMEOUT,
        retry: Retry {
            backoff: BACKOFF,
            backoff_max: BACKOFF,
            until_age: AGE_MAX,
            // Faults use up attempts, but only the script may fail an item.
            attempts_max: 1_000,
        },
        meters: delivery::Meters::custom(),
    })
}

impl Functions {
    async fn run(
        &self,
        request: &Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Failure> {
        let requested = self.history.now();
        gate.start().await?;
        let run = self.history.start_run(item_in(&request.payload), requested);
        sleep(run.duration).await;
        let is_durable = request.function_id.as_str() == function_name(true);
        let status = match self.history.end_run(&run) {
            Reaction::Succeed => "SUCCEEDED",
            Reaction::FailPermanently if is_durable => "FAILED",
            reaction => {
                let code = ErrorCode::FunctionFailed;
                return Err(Failure {
                    is_last: reaction == Reaction::FailPermanently,
                    ..Failure::new(
                        code,
                        Component::Function,
                        Effect::Finished,
                        "scripted failure",
                    )
                });
            }
        };
        let body =
            json!({"Status": status, "Result": "1", "Error": {"ErrorMessage": "scripted failure"}});
        Ok(CompletedInvocation {
            reply: Reply {
                status: 200,
                body: Body::Whole(body.to_string().into()),
                ..Reply::default()
            },
            node: "any".into(),
            start: StartKind::Warm,
            is_forwarded: false,
            phases: Phases::default(),
            rate_limit_status: None,
        })
    }
}

#[boxed_async]
impl background::Node for Functions {
    fn registry(&self) -> Arc<Registry> {
        self.registry.get()
    }

    async fn invoke(&self, _: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        unreachable!("the test makes no synchronous calls")
    }

    async fn invoke_job(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let outcome = tokio::select! {
            biased;
            () = self.died.cancelled() => std::future::pending().await,
            outcome = self.run(&request, gate) => outcome,
        };
        outcome.map_err(|failure| {
            Box::new(FailedInvocation {
                failure,
                is_forwarded: false,
                phases: Phases::default(),
                rate_limit_status: None,
            })
        })
    }

    fn quotas(&self) -> Option<&Quotas> {
        None
    }
}

#[boxed_async]
impl WebhookSender for NoDestinations {
    async fn post(&self, _: &str, _: WebhookRequest) -> Result<(), Failure> {
        unreachable!("the functions have no destinations")
    }
}

#[boxed_async]
impl MessageSender for NoDestinations {
    async fn send(
        &self,
        _: &Space,
        _: &MessageArn,
        _: &Message,
        _: Duration,
    ) -> Result<(), Failure> {
        unreachable!("the functions have no destinations")
    }
}
