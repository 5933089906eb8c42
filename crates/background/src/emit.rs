//! Accepts events and queues one delivery for each subscriber. The subscribers are fixed when the event is accepted.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use catalog::Registry;
use config::settings::LambdaSettings;
use metrics::Counter;
use plugins::{Hooks, Stage};
use protocol::event::AwsAccount;
use protocol::subscription::WhenFull;
use protocol::{Event, Failure, FunctionId, Space, Subscription};
use queue::{Delivery, DeliveryId, MemoryQueue, Origin, Queue};
use store::Transaction;
use tokio::sync::watch;
use workflows::Workflows;

mod internal;
mod redrive;
mod scheduled;
mod system;

pub use crate::plugins::{Outcome, SystemEventDetails};

use crate::callee::Callee;
use crate::event_log::{EventLog, Step, StepKind};
use crate::executions::{Executions, JobContext};
use crate::groups;
use crate::node::{Node, loaded};
use crate::plugins::{EventSubject, Plugins};
use crate::senders::Destinations;

/// Queues client events and the node's system events for their subscribers.
pub struct Emitter {
    jobs: JobContext,
    /// System events have their own queue, so that they cannot displace others.
    system: Arc<MemoryQueue>,
    plugins: Plugins,
    destinations: Destinations,
    event_log: EventLog,
    aws_account: AwsAccount,
    meters: Meters,
}

struct Meters {
    received: Counter,
    /// Events without subscribers are processed at once.
    processed: Counter,
    dropped: Counter,
    system_dropped: Counter,
}

/// An event to be queued.
#[derive(Debug)]
pub struct Emission<'a> {
    pub event: &'a Event,
    /// The typed subscriptions that match, each with the event as its subscriber may see it. Their filters are not applied yet.
    pub typed: Vec<(Arc<Subscription>, Cow<'a, Event>)>,
    /// Whether this is a custom event, which is also delivered to subscriptions to its name.
    pub is_custom: bool,
    /// Whether the data cannot be decompressed to JSON or text.
    pub is_unreadable: bool,
}

/// What became of the events of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Emitted {
    /// No event had a subscriber.
    Unsubscribed,
    Queued,
    /// Some wait in groups, and the receipt was committed with them.
    Grouped,
}

/// Why events were not accepted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A subscriber needs uncompressed data, but the event cannot be decompressed.
    #[error("a subscriber needs uncompressed data, but the event cannot be decompressed")]
    Unreadable,
    /// The node has not loaded the subscribers yet, the queue is full, or an event cannot join its group.
    #[error(transparent)]
    Failed(#[from] Failure),
}

fn aws_account(settings: &LambdaSettings) -> AwsAccount {
    AwsAccount {
        id: settings.account_id.clone(),
        region: settings.region.clone(),
    }
}

impl Emitter {
    /// Creates an emitter. Install the metrics recorder first, because metric handles are looked up only once.
    pub fn new(
        node: Arc<dyn Node>,
        executions: Executions,
        queue: Arc<dyn Queue>,
        system: Arc<MemoryQueue>,
        destinations: Destinations,
    ) -> Self {
        let custom =
            |name: &'static str| metrics::counter!(name, "space" => "", "type" => "custom");
        Self {
            jobs: JobContext::new(node, queue, executions),
            system,
            plugins: Plugins::default(),
            destinations,
            event_log: EventLog::default(),
            aws_account: aws_account(&LambdaSettings::default()),
            meters: Meters {
                received: custom("gateway_events_received_total"),
                processed: custom("gateway_events_processed_total"),
                dropped: custom("gateway_events_dropped_total"),
                system_dropped: metrics::counter!("hearth_system_events_dropped_total"),
            },
        }
    }

    pub(crate) fn node(&self) -> &dyn Node {
        self.jobs.node()
    }

    /// The records of asynchronous invocations.
    pub fn executions(&self) -> &Executions {
        self.jobs.executions()
    }

    /// The dependencies for submitting jobs.
    pub fn jobs(&self) -> &JobContext {
        &self.jobs
    }

    /// Queues delayed jobs when they are due, and group members when it is their turn. Also applies holds, early retries and
    /// deletions of functions to this node. No timers fire while `paused` is true. Never returns.
    ///
    /// # Cancel safety
    /// Cancel safe: another node, or this one after a restart, completes the work.
    pub async fn run_timers(self: Arc<Self>, paused: watch::Receiver<bool>) {
        let timers = self.jobs.delay_timers();
        let groups = self.jobs.group_dispatcher();
        let executions = self.executions();
        tokio::join!(
            timers.run(&paused),
            groups.run(&paused),
            Box::pin(self.jobs.groups().follow_holds()),
            Box::pin(executions.follow_wakeups(self.queue())),
            Box::pin(executions.follow_deletions()),
        );
    }

    /// Sets how long the queue keeps a delivery by default; `None` if it is not durable.
    #[must_use]
    pub fn with_durable_age_max(mut self, age_max: Option<Duration>) -> Self {
        self.jobs.set_durable_age_max(age_max);
        self
    }

    /// Enables durable functions.
    #[must_use]
    pub fn with_workflows(mut self, workflows: Arc<Workflows>) -> Self {
        self.jobs.set_workflows(workflows);
        self
    }

    /// Returns the service that runs durable functions.
    ///
    /// # Errors
    /// Fails unless the emitter was built with [`Emitter::with_workflows`].
    pub fn workflows(&self) -> Result<&Workflows, Failure> {
        self.jobs.workflows()
    }

    pub(crate) fn destinations(&self) -> &Destinations {
        &self.destinations
    }

    /// The plugins that hook into events.
    pub fn plugins(&self) -> &Plugins {
        &self.plugins
    }

    /// The queue of custom events.
    pub fn queue(&self) -> &dyn Queue {
        self.jobs.queue().inner()
    }

    /// The log of what recently happened to events on this node.
    pub fn event_log(&self) -> &EventLog {
        &self.event_log
    }

    /// Sets the account and region of events in AWS's formats.
    #[must_use]
    pub fn with_aws_account(self, settings: &LambdaSettings) -> Self {
        Self {
            aws_account: aws_account(settings),
            ..self
        }
    }

    /// The account and region of events in AWS's formats.
    pub fn aws_account(&self) -> &AwsAccount {
        &self.aws_account
    }

    /// Adds plugins.
    #[must_use]
    pub fn with_plugins(self, hooks: Arc<dyn Hooks>) -> Self {
        Self {
            plugins: Plugins::new(hooks),
            ..self
        }
    }

    /// Runs the plugins that precede a function call. They may modify the event's data.
    ///
    /// # Errors
    /// Fails if a plugin rejects the event.
    pub async fn run_invoking_plugins(
        &self,
        space: &Space,
        function_id: &FunctionId,
        event: &mut Event,
    ) -> Result<(), Failure> {
        // Plugins do not see the delivery of system events.
        if event.is_system() {
            return Ok(());
        }
        let about = SystemEventDetails::invoking(space, function_id);
        let mut subject = EventSubject { event, about };
        self.plugins.run_sync(Stage::Invoking, &mut subject).await
    }

    /// Queues the events of one request for all their subscribers, or for none. Custom events match subscriptions in
    /// the [`Registry::scope`] of `space`. `path` is the decoded request path.
    ///
    /// # Errors
    /// Fails if the queue is full, if an event cannot join its group, or if a subscriber needs uncompressed data and the
    /// event cannot be decompressed.
    pub async fn emit(
        &self,
        emissions: &[Emission<'_>],
        space: Option<&Space>,
        path: &str,
    ) -> Result<(), Error> {
        let emitted = self.queue_events(emissions, space, path, Transaction::default());
        emitted.await.map(drop)
    }

    /// Like [`Emitter::emit`]. If an event joins a group, `receipt` is committed with it.
    pub(crate) async fn queue_events(
        &self,
        emissions: &[Emission<'_>],
        space: Option<&Space>,
        path: &str,
        receipt: Transaction,
    ) -> Result<Emitted, Error> {
        let count = emissions.len() as u64;
        self.meters.received.increment(count);
        let registry = loaded(self.node())?;
        let mut deliveries = Vec::new();
        let mut grouped = Vec::new();
        let mut unsubscribed = 0;
        let mut steps = Vec::new();
        for (index, emission) in emissions.iter().enumerate() {
            let before = deliveries.len();
            Self::add_deliveries(&registry, emission, space, path, &mut deliveries);
            emission.check_readers(&registry, &deliveries[before..])?;
            let queued = |delivery| Step::of_delivery(emission.event, delivery, StepKind::Queued);
            steps.extend(deliveries[before..].iter().map(queued));
            if deliveries.len() == before {
                unsubscribed += 1;
                let space = space.cloned().unwrap_or_else(Space::default_space);
                steps.push(Step::unmatched(emission.event, space));
            }
            let event = (index, emission.event);
            grouped.extend(groups::take_grouped(
                &registry,
                event,
                &mut deliveries,
                before,
            ));
        }
        let queue = self.jobs.queue();
        let (emitted, queued) = if !grouped.is_empty() {
            let groups = self.jobs.groups();
            let joining = Box::pin(groups.enqueue_events(queue, deliveries, grouped, receipt));
            (Emitted::Grouped, joining.await)
        } else if !deliveries.is_empty() {
            (Emitted::Queued, queue.enqueue(deliveries).await)
        } else {
            (Emitted::Unsubscribed, Ok(()))
        };
        if let Err(failure) = queued {
            self.meters.dropped.increment(count);
            return Err(failure.into());
        }
        self.event_log.extend(steps);
        if unsubscribed > 0 {
            self.meters.processed.increment(unsubscribed);
        }
        Ok(emitted)
    }

    /// Adds a delivery for each subscriber. The event is encoded lazily, and once for all subscribers that receive the
    /// same form.
    fn add_deliveries(
        registry: &Registry,
        emission: &Emission<'_>,
        space: Option<&Space>,
        path: &str,
        deliveries: &mut Vec<Delivery>,
    ) {
        // Only the gateway itself may emit system events: one from a client has no subscribers.
        let event = emission.event;
        if event.is_system() {
            return;
        }
        let custom = emission
            .is_custom
            .then(|| {
                registry
                    .subscriptions
                    .subscribers(registry.scope(space), &event.event_type, path)
            })
            .into_iter()
            .flatten()
            .map(|subscription| (subscription, event));
        let typed = emission.typed.iter();
        let typed = typed.map(|(subscription, event)| (subscription, &**event));
        let subscribers = custom
            .chain(typed)
            .filter(|(subscription, event)| subscription.accepts(|name| attribute(event, name)));
        let mut last: Option<(&Event, Bytes)> = None;
        let mut accepted_at = None;
        for (ordinal, (subscription, event)) in (0..).zip(subscribers) {
            let bytes = match &last {
                Some((encoded, bytes)) if std::ptr::eq(*encoded, event) => bytes.clone(),
                _ => write(event),
            };
            last = Some((event, bytes.clone()));
            let accepted_at = *accepted_at.get_or_insert_with(support::clock::now);
            let mut queued = delivery(subscription, bytes, ordinal, accepted_at);
            // A function is often paused because it fails, and its events must then be kept.
            queued.may_overflow &= !registry.is_paused(&queued.space, &queued.function_id);
            deliveries.push(queued);
        }
    }
}

impl Emission<'_> {
    /// Checks that all subscribers can read the data.
    fn check_readers(&self, registry: &Registry, deliveries: &[Delivery]) -> Result<(), Error> {
        if !self.is_unreadable {
            return Ok(());
        }
        // The data of an HTTP request's event contains the body, so only other events keep their compressed form.
        let is_as_sent = self.event.attributes.compression.is_some();
        let can_read = |delivery: &Delivery| {
            let callee = Callee::of(registry, delivery).ok();
            callee.is_none_or(|known| is_as_sent && known.function.takes_compressed_data())
        };
        if deliveries.iter().all(can_read) {
            Ok(())
        } else {
            Err(Error::Unreadable)
        }
    }
}

impl fmt::Debug for Emitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Emitter")
            .field("queue", &self.queue())
            .finish_non_exhaustive()
    }
}

fn delivery(
    subscription: &Subscription,
    event: Bytes,
    ordinal: u32,
    accepted_at: SystemTime,
) -> Delivery {
    let when_full = subscription
        .delivery
        .as_ref()
        .and_then(|spec| spec.when_full);
    Delivery {
        id: DeliveryId::random(),
        event,
        space: subscription.space.clone(),
        function_id: subscription.function_id.clone(),
        alias: subscription.alias.clone(),
        origin: Origin::Subscription(subscription.subscription_id.clone()),
        ordinal,
        accepted_at,
        not_before: None,
        priority: queue::Priority::Normal,
        group_ticket: None,
        may_overflow: when_full == Some(WhenFull::DeadLetter),
        is_redriven: false,
    }
}

/// Encodes an event without spare capacity, since 100,000 of them may be waiting in memory.
fn write(event: &Event) -> Bytes {
    let bytes = rmp_serde::to_vec_named(event).expect("an event can be serialized");
    bytes.into_boxed_slice().into()
}

/// The attribute of an event that a filter matches, by its CloudEvents name.
fn attribute<'a>(event: &'a Event, name: &str) -> Option<&'a str> {
    let attributes = &event.attributes;
    match name {
        "id" => Some(&event.id),
        "type" => Some(&event.event_type),
        "source" => Some(event.source()),
        "datacontenttype" => Some(&event.data_type),
        "subject" => attributes.subject.as_deref(),
        "time" => attributes.time.as_deref(),
        "dataschema" => attributes.data_schema.as_deref(),
        name => {
            let extensions: &BTreeMap<String, String> = &attributes.extensions;
            extensions.get(name).map(String::as_str)
        }
    }
}
