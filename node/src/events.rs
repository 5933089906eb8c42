//! The queues for custom and system events, and their delivery loops.

use std::sync::Arc;

use background::{DeliveryInvoker, Destinations, Emitter, Executions};
use cluster::Membership;
use cluster::identity::Identity;
use config::Settings;
use config::settings::QueueSettings;
use queue::audit;
use queue::backend::{Counters, Limits, memory};
use queue::delivery::{self, Retry};
use queue::{Deliver, DeliveryGuarantee, DeliveryLoop, MemoryQueue, Queue, Stats};
use tokio::time::Instant;
use workflows::Workflows;

use crate::node::StartError;
use crate::wire::{self, Plugins, QueueParts};

/// The custom event queue, opened but not delivering yet. Dropping it closes the queue.
#[derive(Debug)]
pub(crate) struct Queues {
    custom: Arc<dyn Queue>,
    custom_meters: delivery::Meters,
}

/// The running delivery loops.
#[derive(Debug)]
pub(crate) struct Events {
    /// Emits events into the queues.
    pub(crate) emitter: Arc<Emitter>,
    custom: DeliveryLoop,
    custom_guarantee: DeliveryGuarantee,
    system: DeliveryLoop,
}

impl Queues {
    /// Opens the configured queue. The metrics recorder must already be installed.
    ///
    /// # Errors
    /// Fails if the stored deliveries cannot be read, or another process is using the queue.
    pub(crate) async fn open(
        settings: &Settings,
        identity: &Identity,
        membership: &Membership,
    ) -> Result<Self, StartError> {
        let custom_meters = delivery::Meters::custom();
        let custom = wire::queue(QueueParts {
            settings,
            identity,
            membership,
            lost: custom_meters.lost(),
        })
        .await?;
        Ok(Self {
            custom,
            custom_meters,
        })
    }

    /// The queue of custom events.
    pub(crate) fn custom(&self) -> &Arc<dyn Queue> {
        &self.custom
    }

    /// Returns the task that compares the queue's counters with its storage.
    pub(crate) fn audit(&self, settings: &Settings) -> impl Future<Output = ()> + use<> {
        audit::run(audit::Args {
            queue: Arc::clone(&self.custom),
            interval: settings.queue.audit_interval,
            node: settings.node.name.to_string(),
            backend: settings.queue.backend_for(&settings.store).as_str(),
            meters: audit::Meters::exported(),
        })
    }

    /// Starts the delivery loops.
    pub(crate) fn start(
        self,
        settings: &Settings,
        (control, executions, workflows): (&actors::Control, Executions, Arc<Workflows>),
        plugins: &Plugins,
        destinations: Destinations,
    ) -> Events {
        let Self {
            custom,
            custom_meters,
        } = self;
        let lambda = &settings.lambda;
        let bodies_max = settings.limits.bodies_max.as_u64();
        let settings = &settings.queue;
        let system_meters = delivery::Meters::system();
        let limits = Limits {
            len_max: settings.system_len_max,
            ..wire::queue_limits(settings)
        };
        let system_queue_meters = memory::Meters {
            backlog: metrics::Gauge::noop(),
            lost: system_meters.lost(),
            changes: Counters::none(),
        };
        let system = Arc::new(MemoryQueue::new(limits, system_queue_meters));
        let node = Arc::new(control.clone());
        let queue = Arc::clone(&custom);
        let emitter = Emitter::new(node, executions, queue, Arc::clone(&system), destinations);
        let is_durable = custom.guarantee() == DeliveryGuarantee::AtLeastOnce;
        let emitter = emitter
            .with_aws_account(lambda)
            .with_durable_age_max(is_durable.then_some(settings.max_age))
            .with_workflows(Arc::clone(&workflows));
        let emitter = Arc::new(match plugins.hooks() {
            Some(hooks) => emitter.with_plugins(hooks),
            None => emitter,
        });
        workflows.set_end_hook(Arc::downgrade(&emitter) as _);
        let start = |queue: Arc<dyn Queue>, invoker: DeliveryInvoker, permits, meters| {
            let guarantee = queue.guarantee();
            let deliver: Arc<dyn Deliver> = Arc::new(invoker);
            DeliveryLoop::start(delivery::Args {
                queue,
                deliver,
                permits,
                lease_timeout: settings.lease_timeout,
                retry: retry(settings, guarantee),
                meters,
            })
        };
        let custom_guarantee = custom.guarantee();
        let invoker = DeliveryInvoker::new(Arc::clone(&emitter), custom_guarantee)
            .with_memory_budget(bodies_max);
        let custom = start(custom, invoker, settings.permits, custom_meters);
        let invoker = DeliveryInvoker::new(Arc::clone(&emitter), system.guarantee());
        let system = start(system, invoker, settings.system_permits, system_meters);
        Events {
            emitter,
            custom,
            custom_guarantee,
            system,
        }
    }
}

fn retry(settings: &QueueSettings, guarantee: DeliveryGuarantee) -> Retry {
    Retry {
        backoff: settings.retry_backoff,
        backoff_max: settings.retry_backoff_max,
        until_age: match guarantee {
            DeliveryGuarantee::AtMostOnce => settings.retry_for,
            DeliveryGuarantee::AtLeastOnce => settings.max_age,
        },
        attempts_max: settings.attempts_max,
    }
}

impl Events {
    /// Pauses the delivery of custom events and executions until [`Self::drain`].
    pub(crate) fn pause(&self) {
        self.custom.pause();
    }

    /// Like [`Self::pause`], but also pauses system events.
    pub(crate) fn pause_all(&self) {
        self.custom.pause();
        self.system.pause();
    }

    /// Starts no more durable deliveries, and delivers those that exist only in memory.
    pub(crate) fn begin_drain(&self) {
        self.custom.begin_drain();
    }

    /// Stops delivering by `deadline`, letting running deliveries finish.
    ///
    /// Durable deliveries stay on disk, or in etcd for other nodes. In-memory deliveries continue until the deadline,
    /// and any that remain are lost. Call this only once clients can no longer emit events. System events are drained
    /// last, because the final deliveries emit more of them.
    pub(crate) async fn drain(self, deadline: Instant) {
        let remaining = self.custom.drain(deadline).await;
        warn("events", self.custom_guarantee, remaining);
        let remaining = self.system.drain(deadline).await;
        warn("system events", DeliveryGuarantee::AtMostOnce, remaining);
    }
}

fn warn(what: &str, guarantee: DeliveryGuarantee, remaining: Stats) {
    let Stats {
        waiting,
        leased: running,
        ..
    } = remaining;
    match guarantee {
        _ if waiting + running == 0 => {}
        DeliveryGuarantee::AtMostOnce => tracing::warn!(
            waiting,
            running,
            "{what} were lost at the end of the drain: accepted, but not delivered within node.drain_timeout"
        ),
        DeliveryGuarantee::AtLeastOnce => tracing::info!(
            waiting,
            running,
            "undelivered {what} are kept: in etcd or NATS for the other nodes, or on disk until this node starts again"
        ),
    }
}
