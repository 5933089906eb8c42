//! Selects the backend of the event queue.

use std::sync::Arc;

use cluster::Membership;
use cluster::identity::Identity;
use cluster::membership::Members;
use config::Settings;
use config::settings::{QueueBackend, QueueSettings};
use metrics::Counter;
use protocol::{Generation, NodeId};
use queue::backend::transfer::{self, Export};
use queue::backend::{Counters, FailureDetector, Limits, embedded, etcd, memory};
use queue::{EmbeddedQueue, EtcdQueue, MemoryQueue, Queue};
use tokio::sync::watch;

use super::{bytes, error_chain};
use crate::node::StartError;

/// The event queue's dependencies.
pub(crate) struct QueueParts<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) identity: &'a Identity,
    pub(crate) membership: &'a Membership,
    /// Counts the deliveries with an unknown outcome.
    pub(crate) lost: Counter,
}

/// Reports dead nodes according to gossip.
#[derive(Debug)]
struct GossipFailureDetector(watch::Receiver<Arc<Members>>);

impl FailureDetector for GossipFailureDetector {
    fn is_dead(&self, node: &NodeId, generation: Generation) -> bool {
        let members = Arc::clone(&self.0.borrow());
        // A restarted node has a new generation, so the process with the old one is dead.
        members.get(node).is_some_and(|member| {
            member.generation > generation || (member.generation == generation && !member.is_alive)
        })
    }
}

/// Opens the queue of custom events.
pub(crate) async fn queue(parts: QueueParts<'_>) -> Result<Arc<dyn Queue>, StartError> {
    let settings = parts.settings;
    match settings.queue.backend_for(&settings.store) {
        QueueBackend::Memory => Ok(in_memory(&settings.queue, parts.lost)),
        QueueBackend::Embedded => on_disk(settings).await,
        QueueBackend::Etcd => in_etcd(&parts).await,
        QueueBackend::JetStream => in_nats(&parts).await,
    }
}

/// Reads the content of the embedded queue.
pub(super) async fn export_embedded(settings: &Settings) -> Result<Export, transfer::Error> {
    let options = embedded_options(&settings.queue);
    let path = settings.node.data_dir.join("queue");
    let read = tokio::task::spawn_blocking(move || embedded::export(&path, options)).await;
    read.map_err(|error| transfer::Error::Failed(error.to_string()))?
}

/// Imports the embedded queue's contents into the configured shared queue, which must not be open yet.
pub(super) async fn import(
    settings: &Settings,
    identity: &Identity,
    members: &store::etcd::Members,
    export: &Export,
) -> Result<(), transfer::Error> {
    match settings.queue.backend_for(&settings.store) {
        QueueBackend::Etcd => {
            let cluster_id = &settings.cluster.id;
            let node = identity.node_id();
            etcd::import(members, &settings.store.etcd, cluster_id, node, export).await
        }
        #[cfg(feature = "jetstream")]
        QueueBackend::JetStream => {
            let options = nats_options(settings, identity);
            queue::backend::jetstream::import(&options, export).await
        }
        backend => Err(transfer::Error::Failed(format!(
            "setting queue.backend is {}, expected a shared queue that this hearth was built with",
            backend.as_str()
        ))),
    }
}

pub(crate) fn queue_limits(settings: &QueueSettings) -> Limits {
    Limits {
        len_max: settings.len_max,
        bytes_max: bytes(settings.bytes_max),
        function_share: settings.function_share,
        space_share: settings.space_share,
        lease_timeout: settings.lease_timeout,
    }
}

fn in_memory(settings: &QueueSettings, lost: Counter) -> Arc<dyn Queue> {
    tracing::info!("events are queued in memory and delivered at most once");
    let backlog = metrics::gauge!("gateway_events_backlog");
    let meters = memory::Meters {
        backlog,
        lost,
        changes: Counters::exported(),
    };
    Arc::new(MemoryQueue::new(queue_limits(settings), meters))
}

async fn on_disk(settings: &Settings) -> Result<Arc<dyn Queue>, StartError> {
    let options = embedded_options(&settings.queue);
    let meters = embedded::Meters {
        backlog: metrics::gauge!("gateway_events_backlog"),
        dead: metrics::gauge!("hearth_dead_letters"),
        bytes: metrics::gauge!("hearth_queue_disk_bytes"),
        lost: metrics::counter!("hearth_delivery_leases_lost_total"),
        dropped: metrics::counter!("hearth_dead_letters_dropped_total"),
        changes: Counters::exported(),
    };
    let path = settings.node.data_dir.join("queue");
    let opened =
        tokio::task::spawn_blocking(move || EmbeddedQueue::open(&path, options, meters)).await;
    let opened = opened.map_err(|error| StartError::Queue(error.to_string()))?;
    let queue = opened.map_err(|error| StartError::Queue(error_chain(&error)))?;
    Ok(Arc::new(queue))
}

pub(super) fn embedded_options(settings: &QueueSettings) -> embedded::Options {
    let segment_bytes = settings.segment_size.as_u64();
    embedded::Options {
        limits: queue_limits(settings),
        disk_bytes_max: settings.disk_max.as_u64(),
        segment_bytes: u32::try_from(segment_bytes).unwrap_or(u32::MAX),
        cache_bytes: bytes(settings.cache_max),
        dead_len_max: settings.dead_len_max,
        dead_bytes_max: settings.dead_bytes_max.as_u64(),
        dead_age_max: settings.dead_age_max,
    }
}

async fn in_etcd(parts: &QueueParts<'_>) -> Result<Arc<dyn Queue>, StartError> {
    let Settings {
        queue: settings,
        store,
        cluster,
        ..
    } = parts.settings;
    let options = etcd::Options {
        limits: queue_limits(settings),
        node: parts.identity.node_id().clone(),
        generation: parts.identity.generation(),
        session_timeout: settings.session_timeout,
        operation_timeout: store.etcd.operation_timeout,
        cluster_bytes_max: settings.cluster_bytes_max.as_u64(),
        storage_max: settings.storage_max.as_u64(),
        compact_after: settings.compact_after_for(store),
        dead_len_max: settings.dead_len_max,
        dead_bytes_max: settings.dead_bytes_max.as_u64(),
        dead_age_max: settings.dead_age_max,
    };
    let storage_limit = etcd::storage_limit(options.storage_max);
    metrics::gauge!("hearth_queue_etcd_bytes_max").set(storage_limit as f64);
    let meters = etcd::Meters {
        backlog: metrics::gauge!("gateway_events_backlog"),
        dead: metrics::gauge!("hearth_dead_letters"),
        bytes: metrics::gauge!("hearth_queue_etcd_bytes"),
        lost: metrics::counter!("hearth_delivery_leases_lost_total"),
        dropped: metrics::counter!("hearth_dead_letters_dropped_total"),
        taken_over: metrics::counter!("hearth_deliveries_taken_over_total"),
        sessions_lost: metrics::counter!("hearth_queue_sessions_lost_total"),
        changes: Counters::exported(),
    };
    let failure_detector = Arc::new(GossipFailureDetector(parts.membership.members()));
    let opened = EtcdQueue::open(&store.etcd, &cluster.id, options, failure_detector, meters).await;
    let queue = opened.map_err(|error| StartError::Queue(error_chain(&error)))?;
    Ok(Arc::new(queue))
}

#[cfg(feature = "jetstream")]
fn nats_options(settings: &Settings, identity: &Identity) -> queue::backend::jetstream::Options {
    let cluster = settings.cluster.id.clone();
    let settings = &settings.queue;
    queue::backend::jetstream::Options {
        limits: queue_limits(settings),
        settings: settings.jetstream.clone(),
        cluster,
        node: identity.node_id().clone(),
        generation: identity.generation(),
        dead_len_max: settings.dead_len_max,
        dead_bytes_max: settings.dead_bytes_max.as_u64(),
        dead_age_max: settings.dead_age_max,
    }
}

#[cfg(feature = "jetstream")]
async fn in_nats(parts: &QueueParts<'_>) -> Result<Arc<dyn Queue>, StartError> {
    use queue::backend::jetstream::{JetStreamQueue, Meters};

    let options = nats_options(parts.settings, parts.identity);
    let meters = Meters {
        backlog: metrics::gauge!("gateway_events_backlog"),
        dead: metrics::gauge!("hearth_dead_letters"),
        lost: metrics::counter!("hearth_delivery_leases_lost_total"),
        taken_over: metrics::counter!("hearth_deliveries_taken_over_total"),
        changes: Counters::exported(),
        dropped: metrics::counter!("hearth_dead_letters_dropped_total"),
    };
    let failure_detector = Arc::new(GossipFailureDetector(parts.membership.members()));
    let opened = JetStreamQueue::open(options, failure_detector, meters).await;
    let queue = opened.map_err(|error| StartError::Queue(error_chain(&error)))?;
    Ok(Arc::new(queue))
}

/// Always fails, because the `jetstream` feature is disabled.
#[cfg(not(feature = "jetstream"))]
async fn in_nats(_parts: &QueueParts<'_>) -> Result<Arc<dyn Queue>, StartError> {
    Err(StartError::Queue(
        "setting queue.backend is jetstream, expected another one: this hearth was built without the feature jetstream".to_owned(),
    ))
}
