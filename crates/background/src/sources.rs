//! Event source mappings: polls SQS queues and invokes functions with their messages.
//!
//! `leases` decides which node polls a mapping, and `poller` does it. A message is deleted only after its function succeeded, so
//! the queue holds all state, and a killed node loses nothing. See docs/adr/0040.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use catalog::{Reader, Registry};
use cluster::Members;
use config::Settings;
use protocol::{EventSourceMapping, Generation, NodeId};
use store::Store;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

mod batch;
mod fields;
mod leases;
mod message;
mod meters;
mod pattern;
mod poller;
mod sqs;
mod target;

use self::leases::Leases;
pub use self::pattern::Pattern;
pub use self::sqs::{Queue, SqsApi, SqsError};
use crate::node::Node;

/// Mappings, each as `<space>/<uuid>`.
type Keys = BTreeSet<String>;

/// Arguments of [`EventSources::start`].
#[derive(Debug, Clone)]
pub struct Args {
    pub settings: Arc<Settings>,
    /// This node.
    pub node_id: NodeId,
    pub generation: Generation,
    /// The store of the leases.
    pub store: Arc<dyn Store>,
    /// The mappings that this node has loaded.
    pub registry: Reader<Registry>,
    /// The other nodes.
    pub members: watch::Receiver<Arc<Members>>,
    /// While `true`, this node leaves all mappings to its peers.
    pub paused: watch::Receiver<bool>,
    /// Invokes functions.
    pub node: Arc<dyn Node>,
    /// Calls SQS.
    pub sqs: Arc<dyn SqsApi>,
}

/// A node's running pollers. Dropping this does not stop them: use [`EventSources::stop`].
#[derive(Debug, Clone)]
pub struct EventSources {
    tasks: TaskTracker,
    pollers: TaskTracker,
    stop: CancellationToken,
    abort: CancellationToken,
}

impl EventSources {
    /// Starts polling. No requests go to the store or to AWS until a mapping is enabled.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn start(args: Args) -> Self {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let abort = CancellationToken::new();
        let enabled = watch::Sender::new(Keys::new());
        let held = watch::Sender::new(Keys::new());
        let enabled_changes = enabled.subscribe();
        let held_changes = held.subscribe();
        let leases = Leases::new(
            Arc::clone(&args.store),
            (args.node_id.clone(), args.generation),
            args.members.clone(),
            args.settings.event_sources.lease_timeout,
        );
        tasks.spawn(leases.run(enabled_changes, held, args.paused.clone(), stop.clone()));
        let pollers = TaskTracker::new();
        let polling = run_pollers(args, enabled, held_changes, pollers.clone(), abort.clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(polling));
        tasks.close();
        pollers.close();
        Self {
            tasks,
            pollers,
            stop,
            abort,
        }
    }

    /// Stops polling and leaves the mappings to other nodes. Messages that were received are still processed.
    pub fn begin_drain(&self) {
        self.stop.cancel();
    }

    /// Whether received messages are still being processed after [`EventSources::begin_drain`], or during a pause.
    pub fn has_batches(&self) -> bool {
        !self.pollers.is_empty()
    }

    /// Stops polling, and waits for the received messages to be processed, at most until the deadline.
    pub async fn stop(self, deadline: Instant) {
        self.begin_drain();
        let ended = async {
            self.tasks.wait().await;
            self.pollers.wait().await;
        };
        if tokio::time::timeout_at(deadline, ended).await.is_err() {
            tracing::warn!(
                "stopped with unfinished SQS batches, their messages return to the queue"
            );
        }
        self.abort.cancel();
    }
}

/// Runs a poller for each enabled mapping whose lease this node holds. Dropping the future stops them.
async fn run_pollers(
    args: Args,
    enabled_keys: watch::Sender<Keys>,
    mut held_keys: watch::Receiver<Keys>,
    tasks: TaskTracker,
    abort: CancellationToken,
) {
    let mut pollers: BTreeMap<String, DropGuard> = BTreeMap::new();
    loop {
        let registry = args.registry.get();
        let mut mappings = enabled_mappings(&registry);
        let keys: Keys = mappings.keys().cloned().collect();
        enabled_keys.send_if_modified(|known| std::mem::replace(known, keys) != *known);
        let held = held_keys.borrow_and_update().clone();
        mappings.retain(|key, _| held.contains(key));
        pollers.retain(|key, _| mappings.contains_key(key));
        for (key, mapping) in mappings {
            pollers.entry(key).or_insert_with(|| {
                let stop = CancellationToken::new();
                let poller = poller::run(poller::Source {
                    settings: Arc::clone(&args.settings),
                    node: Arc::clone(&args.node),
                    sqs: Arc::clone(&args.sqs),
                    mapping,
                    stop: stop.clone(),
                });
                tasks.spawn(abort.clone().run_until_cancelled_owned(poller));
                stop.drop_guard()
            });
        }
        metrics::gauge!("hearth_event_source_pollers").set(pollers.len() as f64);
        tokio::select! {
            true = wait_for_change(&args.registry, &registry) => {}
            Ok(()) = held_keys.changed() => {}
            else => return,
        }
    }
}

/// Waits until the mappings or functions differ from `known`. Returns `false` if the registry has shut down.
async fn wait_for_change(registry: &Reader<Registry>, known: &Registry) -> bool {
    let mut changes = registry.changes();
    let is_unchanged = || {
        let registry = registry.load();
        let table = registry.table::<EventSourceMapping>();
        table
            .changes_since(known.table::<EventSourceMapping>())
            .is_empty()
            && registry
                .functions
                .changes_since(&known.functions)
                .is_empty()
    };
    while is_unchanged() {
        if changes.changed().await.is_err() {
            return false;
        }
    }
    true
}

/// Returns the mappings to poll. Paused functions are excluded, because SQS counts each receipt as an attempt.
fn enabled_mappings(registry: &Registry) -> BTreeMap<String, Arc<EventSourceMapping>> {
    let table = registry.table::<EventSourceMapping>();
    let all = table.iter().map(|stored| &stored.record);
    all.filter(|mapping| {
        mapping.enabled && !registry.is_paused(&mapping.space, &mapping.function_id)
    })
    .map(|mapping| {
        (
            format!("{}/{}", mapping.space, mapping.uuid),
            Arc::clone(mapping),
        )
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use catalog::Versioned;
    use protocol::{Function, Space};

    use super::*;

    #[test]
    fn mapping_of_a_paused_function_is_not_polled() {
        for is_paused in [true, false] {
            let body = br#"{"type":"http","provider":{"url":"http://a.example/"}}"#;
            let mut function = Function::parse("default", Some("f"), body).unwrap();
            function.set_paused(is_paused, 1);
            let mapping = EventSourceMapping::new(
                Space::default_space(),
                "arn:aws:sqs:eu-west-1:123456789012:q".parse().unwrap(),
                function.function_id.clone(),
            );
            let mut registry = catalog::testing::registry([function], []);
            registry.insert::<EventSourceMapping>(Versioned::new(mapping, store::Revision(1)));
            assert_eq!(enabled_mappings(&registry).is_empty(), is_paused);
        }
    }
}
