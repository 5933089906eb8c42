//! Names, subjects and settings of the queue's streams.

use config::settings::JetStreamSettings;
use protocol::NodeId;
use serde_json::{Map, Value, json};

use super::api::{Api, RequestError};
use super::{OpenError, Options, reserve};
use crate::backend::DeliveryId;

/// How long the last heartbeat of a node is kept.
const NODES_KEPT_SECONDS: u64 = 3_600;

/// The size limit for heartbeats: enough for some thousand nodes within that time. Accounts may require a limit for every stream.
const NODES_BYTES_MAX: u64 = 1 << 20;

/// The replicas of a new stream, unless the settings say otherwise or NATS has too few servers.
const DEFAULT_REPLICAS: u32 = 3;

/// "no suitable peers for placement" and "insufficient resources": too few servers are up.
const TOO_FEW: [u64; 2] = [10_005, 10_023];

/// The key of a record: its first delivery, and whether that is the only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct BatchKey {
    pub(super) id: DeliveryId,
    pub(super) is_one: bool,
}

/// The names of the streams, and their subjects.
#[derive(Debug, Clone)]
pub(super) struct Names {
    /// Deliveries that wait or run.
    pub(super) held: String,
    /// Dead letters.
    pub(super) dead: String,
    /// The heartbeats of the nodes.
    pub(super) nodes: String,
    prefix: String,
}

impl Names {
    pub(super) fn new(stream: &str, cluster: &str) -> Self {
        // A dot would separate the tokens of a subject, and no stream may have one.
        let cluster = cluster.replace('.', "=");
        let name = |what| format!("{stream}-{cluster}-{what}");
        Self {
            held: name("held"),
            dead: name("dead"),
            nodes: name("nodes"),
            prefix: format!("{stream}.{cluster}"),
        }
    }

    /// The subject of a record of deliveries.
    pub(super) fn batch(&self, key: BatchKey) -> String {
        let kind = if key.is_one { "one" } else { "many" };
        format!("{}.held.{kind}.{}", self.prefix, key.id)
    }

    /// The subjects of all records of deliveries.
    pub(super) fn batches(&self) -> String {
        format!("{}.held.>", self.prefix)
    }

    /// The subjects of all records of several deliveries.
    pub(super) fn batches_of_many(&self) -> String {
        format!("{}.held.many.*", self.prefix)
    }

    /// The subject of the mark that a node writes for a sweep.
    pub(super) fn mark(&self, node: &NodeId) -> String {
        let node = node.as_str().replace('.', "=");
        format!("{}.held.mark.{node}", self.prefix)
    }

    /// The key of the record with this subject.
    pub(super) fn batch_key(&self, subject: &str) -> Option<BatchKey> {
        let rest = subject.strip_prefix(&self.prefix)?.strip_prefix(".held.")?;
        let (kind, id) = rest.split_once('.')?;
        let is_one = match kind {
            "one" => true,
            "many" => false,
            _ => return None,
        };
        let id = id.parse().ok()?;
        Some(BatchKey { id, is_one })
    }

    /// The subject of a dead letter.
    pub(super) fn dlq_subject(&self, id: DeliveryId) -> String {
        format!("{}.dead.{id}", self.prefix)
    }

    /// The subjects of all dead letters.
    pub(super) fn dlq_subjects(&self) -> String {
        format!("{}.dead.*", self.prefix)
    }

    /// The subject of a session's heartbeats.
    pub(super) fn node(&self, session: &str) -> String {
        format!("{}.node.{session}", self.prefix)
    }

    /// The subjects of all heartbeats.
    pub(super) fn all_nodes(&self) -> String {
        self.node("*")
    }

    /// The session whose heartbeats have this subject.
    pub(super) fn session<'a>(&self, subject: &'a str) -> Option<&'a str> {
        subject.strip_prefix(&self.prefix)?.strip_prefix(".node.")
    }

    /// The subject of requests to a session to cancel a delivery.
    pub(super) fn cancel(&self, session: &str) -> String {
        format!("{}.cancel.{session}", self.prefix)
    }
}

/// Creates missing streams, changes the settings that may be changed, and refuses a stream with other settings.
/// Returns the number of replicas of the stream of deliveries.
///
/// # Errors
/// [`OpenError::Stream`] names the stream and the field; [`OpenError::Unavailable`] and [`OpenError::Refused`] are answers of JetStream.
pub(super) async fn ensure(api: &Api, names: &Names, options: &Options) -> Result<u64, OpenError> {
    let version = api.version();
    if let Some(replicas @ 2..) = options.settings.replicas
        && !keeps_replicas(&version)
    {
        return Err(OpenError::Version { version, replicas });
    }
    let mut held_replicas = 1;
    for (stream, mut wanted) in configs(names, options) {
        let configured = match api.stream(&stream).await? {
            Some(existing) => {
                let current = &existing["config"];
                (wanted.entry("num_replicas")).or_insert_with(|| current["num_replicas"].clone());
                if stream != names.nodes {
                    keep_records(&existing, &mut wanted);
                }
                if compare(&stream, current, &wanted)? {
                    update(api, names, &stream, current, &wanted).await
                } else {
                    Ok(())
                }
            }
            None => create(api, &stream, &mut wanted, &options.settings).await,
        };
        check_configured(names, &stream, &wanted, configured)?;
        if stream == names.held {
            let replicas = wanted.get("num_replicas").and_then(Value::as_u64);
            held_replicas = replicas.unwrap_or(1);
        }
    }
    Ok(held_replicas)
}

/// Creates a stream, and adds its number of replicas to `wanted` if the settings have none.
async fn create(
    api: &Api,
    stream: &str,
    wanted: &mut Map<String, Value>,
    settings: &JetStreamSettings,
) -> Result<(), RequestError> {
    /// "replicas > 1 not supported in non-clustered mode".
    const NOT_CLUSTERED: u64 = 10_074;
    tracing::info!(stream, "creating a stream");
    if settings.replicas.is_none() && keeps_replicas(&api.version()) {
        // A client cannot count the servers, but NATS rejects more replicas than it can place. If the settings list
        // enough servers, one is merely down, and the caller tries again later.
        let may_be_too_few = settings.servers.len() < DEFAULT_REPLICAS as usize;
        wanted.insert("num_replicas".to_owned(), DEFAULT_REPLICAS.into());
        let config = Value::Object(wanted.clone());
        match api.configure(stream, false, &config).await {
            Err(RequestError::Refused { code, .. })
                if code == NOT_CLUSTERED || (may_be_too_few && TOO_FEW.contains(&code)) => {}
            created => return created,
        }
    }
    let replicas = settings.replicas.unwrap_or(1);
    wanted.insert("num_replicas".to_owned(), replicas.into());
    let config = Value::Object(wanted.clone());
    api.configure(stream, false, &config).await
}

async fn update(
    api: &Api,
    names: &Names,
    stream: &str,
    current: &Value,
    wanted: &Map<String, Value>,
) -> Result<(), RequestError> {
    tracing::info!(stream, "updating a stream to the settings of this node");
    let mut merged = merge(current, wanted);
    let configured = api.configure(stream, true, &merged).await;
    if stream == names.held || !is_too_much(&configured) {
        return configured;
    }
    // Earlier versions reserved less storage for the other streams, and the account may have no more.
    tracing::warn!(
        stream,
        "the limits of the NATS account do not allow a larger stream, so it keeps its size"
    );
    merged["max_bytes"] = current["max_bytes"].clone();
    api.configure(stream, true, &merged).await
}

/// Keeps a stream's current limits if its reserve is open, or if the new limits are below its usage. NATS would
/// otherwise drop the oldest records.
fn keep_records(existing: &Value, wanted: &mut Map<String, Value>) {
    for (limit, used) in [("max_msgs", "messages"), ("max_bytes", "bytes")] {
        let current = &existing["config"][limit];
        let is_too_low =
            wanted.get(limit).and_then(Value::as_u64) < existing["state"][used].as_u64();
        if is_too_low || reserve::is_open(existing) {
            wanted.insert(limit.to_owned(), current.clone());
        }
    }
}

/// Whether servers of this version replicate a stream as ADR 0019 needs it: they check the expected sequence of a subject in the order
/// in which records are stored, and a killed server does not become leader with less than it acknowledged.
pub(super) fn keeps_replicas(version: &str) -> bool {
    let mut numbers = version.split('.').map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => (major, minor) >= (2, 11),
        _ => false,
    }
}

/// Whether the stream exceeds the account's storage limits.
fn is_too_much(configured: &Result<(), RequestError>) -> bool {
    /// "resource limits exceeded for account", "insufficient storage resources available" and "stream max bytes exceeds account
    /// limit max stream bytes": the account's `max_file` or `disk_max_stream_bytes` is less than the stream is to have.
    const TOO_MUCH: [u64; 3] = [10_002, 10_047, 10_122];
    matches!(configured, Err(RequestError::Refused { code, .. }) if TOO_MUCH.contains(code))
}

fn check_configured(
    names: &Names,
    stream: &str,
    wanted: &Map<String, Value>,
    configured: Result<(), RequestError>,
) -> Result<(), OpenError> {
    let is_too_much = is_too_much(&configured);
    match configured {
        Err(RequestError::Refused { code, why }) if TOO_FEW.contains(&code) => {
            Err(OpenError::Unavailable(format!(
                "NATS cannot keep stream {stream} yet: {why} ({code})"
            )))
        }
        Err(RequestError::Refused { code, why }) if is_too_much => {
            let advice = if stream == names.nodes {
                ": raise the limits of the account"
            } else {
                " (queue.jetstream.bytes_max, or twice queue.dead_bytes_max): lower them, or raise the limits of the account"
            };
            let bytes = wanted.get("max_bytes").unwrap_or(&Value::Null);
            Err(OpenError::Refused {
                stream: stream.to_owned(),
                why: format!("{why} ({code}); the stream reserves {bytes} bytes{advice}"),
            })
        }
        Err(RequestError::Refused { code, why }) => Err(OpenError::Refused {
            stream: stream.to_owned(),
            why: format!("{why} ({code})"),
        }),
        other => Ok(other?),
    }
}

/// The fields of a stream that can be changed without losing records.
const CHANGEABLE: [&str; 7] = [
    "discard",
    "max_msgs",
    "max_bytes",
    "max_age",
    "num_replicas",
    "max_msg_size",
    "duplicate_window",
];

/// Whether a stream has to be changed.
fn compare(stream: &str, found: &Value, wanted: &Map<String, Value>) -> Result<bool, OpenError> {
    let mut differs = false;
    for (field, value) in wanted {
        // Some versions omit fields that are off.
        if found.get(field).unwrap_or(&Value::Bool(false)) == value {
            continue;
        }
        if !CHANGEABLE.contains(&field.as_str()) {
            return Err(OpenError::Stream {
                stream: stream.to_owned(),
                field: field.clone(),
                found: found.get(field).unwrap_or(&Value::Null).to_string(),
                wanted: value.to_string(),
            });
        }
        differs = true;
    }
    Ok(differs)
}

/// The settings of the stream, with the wanted fields in place of its own.
fn merge(found: &Value, wanted: &Map<String, Value>) -> Value {
    let mut merged = found.as_object().cloned().unwrap_or_default();
    for (field, value) in wanted {
        merged.insert(field.clone(), value.clone());
    }
    Value::Object(merged)
}

fn configs(names: &Names, options: &Options) -> [(String, Map<String, Value>); 3] {
    let JetStreamSettings {
        replicas,
        len_max,
        bytes_max,
        ..
    } = &options.settings;
    let config = |name: &str, subject: String, specific: Value| {
        let mut config = json!({
            "name": name,
            "subjects": [subject],
            "retention": "limits",
            "storage": "file",
            // A record replaces the previous one.
            "max_msgs_per_subject": 1,
            "deny_delete": false,
            "sealed": false,
        });
        if let (Some(config), Value::Object(specific)) = (config.as_object_mut(), specific) {
            config.extend(specific);
        }
        let mut config = config.as_object().cloned().unwrap_or_default();
        config.extend(replicas.map(|replicas| ("num_replicas".to_owned(), replicas.into())));
        (name.to_owned(), config)
    };
    let held = json!({
        // A full stream refuses records, and drops none.
        "discard": "new",
        "max_msgs": len_max,
        "max_bytes": bytes_max.as_u64(),
        "max_age": 0,
    });
    // The stream also holds the excess dead letters, which count toward the backlogs. If it is full, writers wait.
    let dead = json!({
        "discard": "new",
        "max_msgs": options.dead_len_max.saturating_add(*len_max),
        "max_bytes": options.dead_bytes_max.saturating_mul(2).min(i64::MAX as u64),
        "max_age": 0,
    });
    let nodes = json!({
        "discard": "old",
        "max_msgs": -1,
        "max_bytes": NODES_BYTES_MAX,
        "max_age": NODES_KEPT_SECONDS * 1_000_000_000,
    });
    [
        config(&names.held, names.batches(), held),
        config(&names.dead, names.dlq_subjects(), dead),
        config(&names.nodes, names.all_nodes(), nodes),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_names_its_record() {
        let names = Names::new("hearth", "a.b");
        assert_eq!(names.held, "hearth-a=b-held");
        for is_one in [true, false] {
            let key = BatchKey {
                id: DeliveryId::random(),
                is_one,
            };
            assert_eq!(names.batch_key(&names.batch(key)), Some(key));
        }
        assert_eq!(names.batch_key(&names.mark(&"n.1".parse().unwrap())), None);
        assert_eq!(names.session(&names.node("n1-x")), Some("n1-x"));
    }

    #[test]
    fn replicas_need_a_server_that_keeps_them() {
        let check = |version, keeps| assert_eq!(keeps_replicas(version), keeps, "{version}");
        check("2.9.10", false);
        check("2.10.29", false);
        check("2.11.0", true);
        check("2.15.1", true);
        check("2.12.0-RC.1", true);
        check("3.0.0", true);
        check("", false);
        check("next", false);
    }

    #[test]
    fn stream_with_other_settings_is_refused_by_field() {
        let found = json!({ "storage": "memory", "max_msgs": 5, "max_bytes": 7 });
        let wanted = |wanted: Value| wanted.as_object().cloned().unwrap();
        let compare = |value| compare("s", &found, &wanted(value));
        assert!(!compare(json!({ "max_msgs": 5 })).unwrap());
        assert!(compare(json!({ "max_msgs": 6 })).unwrap());
        let error = compare(json!({ "storage": "file" }))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("storage") && error.contains("memory"),
            "{error}"
        );
        let merged = merge(&found, &wanted(json!({ "max_msgs": 6 })));
        assert_eq!(
            merged,
            json!({ "storage": "memory", "max_msgs": 6, "max_bytes": 7 })
        );
    }
}
