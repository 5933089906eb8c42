//! Converts a node's state to gossip keys and values, and back.
//!
//! | key | value |
//! |---|---|
//! | `about` | JSON: name, version, commit, protocol version, cluster version, the features of 0.2, certificate fingerprint, zone, labels; constant while the node runs |
//! | `addresses` | JSON: addresses of its APIs |
//! | `status` | JSON: leaving, draining, an admin's drain, engine, processes, ids of the cluster's secrets, why it cannot deliver or start instances |
//! | `load` | JSON: its load and processors |
//! | `hint:<instance key>` | `<free slots>/<instances>` |
//! | `frozen:<instance key>` | frozen instances, if any |
//! | `failing:<instance key>` | instances that fail their health check, if any |
//! | `unproven:<instance key>` | instances that have only responded with 5xx, if any |
//! | `handoff:<instance key>` | instances that a leaving node waits for on its peers, if any |
//! | `work:<instance key>` | `<calls>/<starting instances>`, unless both are 0 |
//! | `img:<digest>` | empty |
//!
//! JSON groups are read with defaults, so that nodes of neighbouring versions understand each other. A malformed value is skipped
//! and counted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use config::settings::SECRETS_MAX;
use protocol::api::DrainProgress;
use protocol::api::NodeAddresses;
use protocol::{ClusterVersion, InstanceKey};
use serde::{Deserialize, Serialize};

use super::{Load, LocalState, Processors};
use crate::hint::CapacityHint;
use crate::peer::Fingerprint;
use crate::v0_2;

const ABOUT: &str = "about";
const ADDRESSES: &str = "addresses";
const STATUS: &str = "status";
const LOAD: &str = "load";
const HINT: &str = "hint:";
const FAILING: &str = "failing:";
const FROZEN: &str = "frozen:";
const UNPROVEN: &str = "unproven:";
const HANDOFF: &str = "handoff:";
const WORK: &str = "work:";
const IMAGE: &str = "img:";

/// Maximum hints, and maximum images, read from one peer. This exceeds what any node is configured to send.
const READ_MAX: usize = 4096;
/// The longest name, version and commit that are accepted from a peer.
const NAME_BYTES_MAX: usize = 128;
/// The longest id of a secret that is accepted from a peer.
const SECRET_ID_BYTES_MAX: usize = 64;
/// The longest digest that is sent or accepted.
const DIGEST_BYTES_MAX: usize = 256;
/// The longest URL that is accepted from a peer: a host name, with scheme and port.
const URL_BYTES_MAX: usize = 300;
/// Problem descriptions are truncated to this length.
const PROBLEM_BYTES_MAX: usize = 400;

#[derive(Serialize, Deserialize)]
struct NodeMetadata {
    name: String,
    #[serde(default)]
    version: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    commit: Option<String>,
    protocol: u32,
    #[serde(default)]
    cluster_version: Option<ClusterVersion>,
    #[serde(default)]
    features: Vec<String>,
    fingerprint: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
struct Addresses {
    functions: SocketAddr,
    config: SocketAddr,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    urls: Option<NodeAddresses>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Status {
    draining: bool,
    engine: bool,
    processes: bool,
    secrets: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery_problem: Option<String>,
    leaving: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    drain: Option<DrainProgress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct LoadValue {
    in_flight: u32,
    instances: u32,
    instances_max: u32,
    memory_used_mb: u64,
    memory_max_mb: u64,
    /// The number of sleeping instances and their MiB, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    sleeping: Option<(u32, u64)>,
    /// Total CPU, requested CPU, pressure and saturation. A tuple keeps this frequently sent value small.
    cpu: (u32, u32, u8, bool),
}

/// How many hints and images are gossiped.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) hints_max: usize,
    pub(super) images_max: usize,
}

/// Converts a state to keys and values.
pub(super) fn write(
    state: &LocalState,
    fingerprint: Fingerprint,
    bounds: Bounds,
) -> BTreeMap<String, String> {
    let mut entries = BTreeMap::from([
        (
            ABOUT.to_owned(),
            json(&NodeMetadata {
                name: state.name.clone(),
                version: state.version.clone(),
                commit: state.commit.clone(),
                protocol: state.protocol_version,
                cluster_version: Some(state.cluster_version),
                features: v0_2::FEATURES.map(str::to_owned).into(),
                fingerprint: hex::encode(fingerprint.0),
                zone: state.zone.clone(),
                labels: state.labels.clone(),
            }),
        ),
        (
            ADDRESSES.to_owned(),
            json(&Addresses {
                functions: state.functions_address,
                config: state.config_address,
                urls: state.urls.as_deref().cloned(),
            }),
        ),
        (
            STATUS.to_owned(),
            json(&Status {
                draining: state.is_draining,
                engine: state.has_engine,
                processes: state.allows_processes,
                secrets: state.secrets.clone(),
                delivery_problem: state.delivery_problem.clone(),
                leaving: state.is_leaving,
                drain: state.drain.as_ref().map(short_progress),
                problem: state.problem.as_deref().map(short_line),
            }),
        ),
        (
            LOAD.to_owned(),
            json(&LoadValue {
                in_flight: state.load.in_flight,
                instances: state.load.instances,
                instances_max: state.load.instances_max,
                memory_used_mb: state.load.memory_used_mb,
                memory_max_mb: state.load.memory_max_mb,
                sleeping: (state.load.sleeping > 0)
                    .then_some((state.load.sleeping, state.load.sleeping_mb)),
                cpu: (
                    state.processors.total_millis,
                    state.processors.asked_millis,
                    state.processors.pressure_percent,
                    state.processors.is_saturated,
                ),
            }),
        ),
    ]);
    let hints = state.hints.iter().take(bounds.hints_max);
    let frozen = hints.clone().filter(|hint| hint.frozen > 0);
    entries.extend(frozen.map(|hint| (format!("{FROZEN}{}", hint.key), hint.frozen.to_string())));
    let failing = hints.clone().filter(|hint| hint.failing > 0);
    entries
        .extend(failing.map(|hint| (format!("{FAILING}{}", hint.key), hint.failing.to_string())));
    let unproven = hints.clone().filter(|hint| hint.unproven > 0);
    entries.extend(
        unproven.map(|hint| (format!("{UNPROVEN}{}", hint.key), hint.unproven.to_string())),
    );
    let handed_over = hints.clone().filter(|hint| hint.handoff_target > 0);
    entries.extend(handed_over.map(|hint| {
        (
            format!("{HANDOFF}{}", hint.key),
            hint.handoff_target.to_string(),
        )
    }));
    let working = hints
        .clone()
        .filter(|hint| hint.busy > 0 || hint.starting > 0);
    entries.extend(working.map(|hint| {
        let value = format!("{}/{}", hint.busy, hint.starting);
        (format!("{WORK}{}", hint.key), value)
    }));
    entries.extend(hints.map(|hint| (format!("{HINT}{}", hint.key), hint.pack())));
    let images = state
        .images
        .iter()
        .filter(|digest| is_digest(digest))
        .take(bounds.images_max);
    entries.extend(images.map(|digest| (format!("{IMAGE}{digest}"), String::new())));
    entries
}

/// Reads a peer's state; `None` until it is complete enough to call the peer.
pub(super) fn read<'a>(
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Option<(LocalState, Fingerprint)> {
    let mut about = None;
    let mut addresses = None;
    let mut status = None;
    let mut load = None;
    let mut hints = Vec::new();
    let mut images = Vec::new();
    let mut frozen = BTreeMap::new();
    let mut failing = BTreeMap::new();
    let mut unproven = BTreeMap::new();
    let mut handoff = BTreeMap::new();
    let mut work = BTreeMap::new();
    for (key, value) in pairs {
        if let Some(instance_key) = key.strip_prefix(HINT) {
            if hints.len() < READ_MAX {
                hints.extend(count_malformed("hint", read_hint(instance_key, value)));
            }
        } else if let Some(instance_key) = key.strip_prefix(FROZEN) {
            if frozen.len() < READ_MAX {
                frozen.extend(count_malformed("hint", read_count(instance_key, value)));
            }
        } else if let Some(instance_key) = key.strip_prefix(FAILING) {
            if failing.len() < READ_MAX {
                failing.extend(count_malformed("hint", read_count(instance_key, value)));
            }
        } else if let Some(instance_key) = key.strip_prefix(UNPROVEN) {
            if unproven.len() < READ_MAX {
                unproven.extend(count_malformed("hint", read_count(instance_key, value)));
            }
        } else if let Some(instance_key) = key.strip_prefix(HANDOFF) {
            if handoff.len() < READ_MAX {
                handoff.extend(count_malformed("hint", read_count(instance_key, value)));
            }
        } else if let Some(instance_key) = key.strip_prefix(WORK) {
            if work.len() < READ_MAX {
                work.extend(count_malformed("hint", read_work(instance_key, value)));
            }
        } else if let Some(digest) = key.strip_prefix(IMAGE) {
            if images.len() < READ_MAX {
                images.extend(count_malformed(
                    "image",
                    is_digest(digest).then(|| digest.to_owned()),
                ));
            }
        } else {
            match key {
                ABOUT => about = count_malformed("about", read_about(value)),
                ADDRESSES => addresses = count_malformed::<Addresses>("addresses", parse(value)),
                STATUS => status = count_malformed("status", read_status(value)),
                LOAD => load = count_malformed::<LoadValue>("load", parse(value)),
                _ => {} // from a later version
            }
        }
    }
    for hint in &mut hints {
        hint.frozen = frozen.remove(&hint.key).unwrap_or(0).min(hint.instances);
        hint.failing = failing.remove(&hint.key).unwrap_or(0).min(hint.instances);
        hint.unproven = unproven.remove(&hint.key).unwrap_or(0).min(hint.instances);
        hint.handoff_target = handoff.remove(&hint.key).unwrap_or(0);
        (hint.busy, hint.starting) = work.remove(&hint.key).unwrap_or_default();
    }
    let (about, fingerprint) = about?;
    let addresses = addresses?;
    let status = status.unwrap_or_default();
    let load = load.unwrap_or_default();
    let (total_millis, asked_millis, pressure_percent, is_saturated) = load.cpu;
    let (sleeping, sleeping_mb) = load.sleeping.unwrap_or_default();
    let state = LocalState {
        name: about.name,
        version: about.version,
        commit: about.commit,
        protocol_version: about.protocol,
        cluster_version: about
            .cluster_version
            .unwrap_or_else(|| v0_2::version_with(&about.features)),
        functions_address: addresses.functions,
        config_address: addresses.config,
        urls: addresses.urls.filter(are_urls).map(Arc::new),
        is_draining: status.draining,
        is_leaving: status.leaving,
        drain: status.drain.as_ref().map(short_progress),
        problem: status.problem.as_deref().map(short_line),
        zone: about.zone.as_deref().map(short_line),
        labels: about.labels,
        processors: Processors {
            total_millis,
            asked_millis,
            pressure_percent: pressure_percent.min(100),
            is_saturated,
        },
        has_engine: status.engine,
        allows_processes: status.processes,
        delivery_problem: status.delivery_problem.as_deref().map(short_line),
        secrets: status.secrets,
        load: Load {
            in_flight: load.in_flight,
            instances: load.instances,
            instances_max: load.instances_max,
            memory_used_mb: load.memory_used_mb,
            memory_max_mb: load.memory_max_mb,
            sleeping,
            sleeping_mb,
        },
        hints,
        images,
    };
    Some((state, fingerprint))
}

fn short_progress(progress: &DrainProgress) -> DrainProgress {
    DrainProgress {
        revision: progress.revision,
        waiting_for: progress.waiting_for.as_deref().map(short_line),
    }
}

/// Truncates text and replaces control characters with spaces, so that it fits in gossip and is safe to print.
pub(super) fn short_line(text: &str) -> String {
    text[..text.floor_char_boundary(PROBLEM_BYTES_MAX)].replace(char::is_control, " ")
}

fn read_hint(instance_key: &str, value: &str) -> Option<CapacityHint> {
    let instance_key: InstanceKey = instance_key.parse().ok()?;
    CapacityHint::unpack(instance_key, value)
}

fn read_count(instance_key: &str, value: &str) -> Option<(InstanceKey, u32)> {
    Some((instance_key.parse().ok()?, value.parse().ok()?))
}

fn read_work(instance_key: &str, value: &str) -> Option<(InstanceKey, (u32, u32))> {
    let (busy, starting) = value.split_once('/')?;
    let counts = (busy.parse().ok()?, starting.parse().ok()?);
    Some((instance_key.parse().ok()?, counts))
}

fn read_about(value: &str) -> Option<(NodeMetadata, Fingerprint)> {
    let about: NodeMetadata = parse(value)?;
    let is_text = |text: &str| {
        text.len() <= NAME_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    let commit = about.commit.as_deref().unwrap_or_default();
    let texts = [about.name.as_str(), about.version.as_str(), commit];
    if about.name.is_empty() || !texts.into_iter().all(is_text) {
        return None;
    }
    let mut fingerprint = [0; 32];
    hex::decode_to_slice(&about.fingerprint, &mut fingerprint).ok()?;
    Some((about, Fingerprint(fingerprint)))
}

fn read_status(value: &str) -> Option<Status> {
    let status: Status = parse(value)?;
    let is_valid = status.secrets.len() <= SECRETS_MAX
        && status
            .secrets
            .iter()
            .all(|id| id.len() <= SECRET_ID_BYTES_MAX);
    is_valid.then_some(status)
}

fn are_urls(urls: &NodeAddresses) -> bool {
    [&urls.api, &urls.functions_api, &urls.events_api]
        .iter()
        .all(|url| url.len() <= URL_BYTES_MAX && url.bytes().all(|byte| byte.is_ascii_graphic()))
}

fn is_digest(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= DIGEST_BYTES_MAX
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn parse<'a, T: Deserialize<'a>>(value: &'a str) -> Option<T> {
    serde_json::from_str(value).ok()
}

fn json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("structs of strings and numbers serialize to JSON")
}

fn count_malformed<T>(what: &'static str, value: Option<T>) -> Option<T> {
    if value.is_none() {
        metrics::counter!("hearth_gossip_malformed_total", "value" => what).increment(1);
    }
    value
}

#[cfg(test)]
mod tests;
