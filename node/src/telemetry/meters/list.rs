//! The list of all metrics.

use super::labels::{
    ACTORS, CHANGES, CLIENT_LISTENERS, DENIED, DROPPED, FREEZER_OPERATIONS, GOSSIPED, LISTENERS,
    LOGINS, OF_FUNCTION, OF_SPACE_AND_TYPE, OF_VERSION, OF_VOLUME, RECORDS, STATUSES,
};
use super::{Kind, Meter, counter, gauge};

/// All metrics. The `gateway_` metrics keep the names and labels of the serverless Event Gateway.
pub const METERS: &[Meter] = &[
    counter(
        "hearth_http_requests_total",
        &[("listener", LISTENERS), ("status", STATUSES)],
        "HTTP responses by listener and status; `inner` is the listener that functions call",
    ),
    gauge(
        "hearth_http_connections",
        &[("listener", LISTENERS)],
        "open connections from clients and from functions (`inner`); at `limits.connections_max`, new connections wait",
    ),
    counter(
        "hearth_http_connections_refused_total",
        &[("listener", LISTENERS)],
        "connections closed immediately because their address had reached `limits.connections_per_address_max`",
    ),
    counter(
        "hearth_http_connections_over_files_total",
        &[("listener", LISTENERS), ("outcome", &["served", "refused"])],
        "connections that arrived while the process had only its reserve of open files left (up to half of `ulimit -n`): `served` after closing idle ones, or `refused` with 503",
    ),
    counter(
        "hearth_tls_handshakes_failed_total",
        &[("listener", LISTENERS)],
        "failed TLS handshakes, for example because of an unknown certificate authority or `tls.handshake_timeout`",
    ),
    counter(
        "hearth_tls_reloads_total",
        &[
            ("listener", CLIENT_LISTENERS),
            ("outcome", &["replaced", "refused"]),
        ],
        "certificate reloads: `replaced`, or `refused` if the new certificate is invalid and the previous one stays in use",
    ),
    gauge(
        "hearth_tls_certificate_end_seconds",
        // Not registered at the start: zero would mean a certificate that expired in 1970.
        &[("listener", &[])],
        "expiry time of the listener's certificate, as a Unix timestamp",
    ),
    Meter {
        kind: Kind::Histogram,
        ..counter(
            "hearth_invocation_duration_seconds",
            &[("start", &["warm", "cold", "none"])],
            "histogram of the time from request to response, or to the end of a streamed response; `none` \
             means that the function did not respond or its response was interrupted",
        )
    },
    Meter {
        kind: Kind::Histogram,
        ..counter(
            "hearth_registry_rebuild_seconds",
            &[("records", RECORDS)],
            "histogram of the time that the node needed to read changed records and rebuild their index",
        )
    },
    Meter {
        kind: Kind::Histogram,
        ..counter(
            "hearth_registry_swap_seconds",
            &[("records", RECORDS)],
            "histogram of the time from the store reporting a change until calls see it",
        )
    },
    counter(
        "hearth_function_calls_total",
        OF_FUNCTION,
        "calls and delivery attempts that entered the cluster at this node. Functions after the first 1,000 share series with empty labels",
    ),
    counter(
        "hearth_function_errors_total",
        OF_FUNCTION,
        "calls that failed, were rejected, or returned a status of 500 or above, and calls whose client gave up waiting for a slot on this node",
    ),
    counter(
        "hearth_version_calls_total",
        OF_VERSION,
        "calls of a published version that entered the cluster at this node. Versions after the first 5,000 share series with empty labels",
    ),
    counter(
        "hearth_version_errors_total",
        OF_VERSION,
        "calls of a version that failed, were rejected, or returned a status of 500 or above",
    ),
    counter(
        "hearth_version_duration_microseconds_total",
        OF_VERSION,
        "total duration of the calls of a version; divide it by their number for the mean",
    ),
    counter(
        "hearth_function_cold_starts_total",
        OF_FUNCTION,
        "calls served by a newly started instance",
    ),
    counter(
        "hearth_function_forwards_total",
        OF_FUNCTION,
        "calls forwarded to another node",
    ),
    counter(
        "hearth_function_duration_seconds_bucket",
        &[("space", &[]), ("function", &[]), ("le", &[])],
        "calls that took at most `le` seconds, for `histogram_quantile`",
    ),
    Meter {
        kind: Kind::Histogram,
        ..counter(
            "hearth_function_call_duration_seconds",
            OF_FUNCTION,
            "histogram of call durations, with the same buckets as `hearth_function_duration_seconds_bucket`. \
             The sum is an estimate, within 12.5% for calls from 16 µs to 18 minutes",
        )
    },
    gauge(
        "hearth_function_cpu_cores",
        OF_FUNCTION,
        "CPU cores that the function's instances use on this node",
    ),
    gauge(
        "hearth_function_memory_bytes",
        OF_FUNCTION,
        "memory that the function's instances use on this node, excluding inactive page cache",
    ),
    gauge(
        "hearth_function_instances",
        &[("space", &[]), ("function", &[]), ("state", &[])],
        "instances on this node: `warm` or `frozen`",
    ),
    gauge(
        "hearth_function_queued",
        OF_FUNCTION,
        "waiting and running deliveries in this node's queue, plus `hearth_function_queued_in_groups`",
    ),
    gauge(
        "hearth_function_queued_in_groups",
        OF_FUNCTION,
        "jobs, events and workflows that wait for their turn in a group; one node reports them for the whole cluster",
    ),
    gauge(
        "hearth_function_queued_oldest_seconds",
        OF_FUNCTION,
        "age of the function's oldest work in `hearth_function_queued`; in the node's queue, this includes any requested delay",
    ),
    counter(
        "hearth_streams_total",
        &[("outcome", &["finished", "cut", "left"])],
        "streamed responses, by how they ended: `finished`, `cut` (by the function, its node or its time limit; the client's connection is closed too), `left` (the client disconnected)",
    ),
    gauge(
        "hearth_websockets",
        &[],
        "open WebSockets of this node's clients",
    ),
    gauge(
        "hearth_buffer_bytes",
        &[],
        "disk space used by request and response bodies that wait for slow clients",
    ),
    counter(
        "hearth_buffer_full_total",
        &[(
            "limit",
            &["request", "client", "space", "function", "node", "disk"],
        )],
        "times that a body could not be buffered, by the part of `limits.buffer_max` that it reached; `disk` means that writing failed",
    ),
    counter(
        "hearth_instances_lost_total",
        &[],
        "instances that died, or were removed by something other than the node",
    ),
    gauge(
        "hearth_instances_frozen",
        &[],
        "frozen instances, including sleeping ones",
    ),
    gauge("hearth_instances_sleeping", &[], "sleeping instances"),
    gauge(
        "hearth_instances_sleeping_bytes",
        &[],
        "memory that sleeping instances reserve",
    ),
    counter(
        "hearth_freezer_operations_total",
        &[("operation", FREEZER_OPERATIONS)],
        "operations that froze an instance, put it to sleep, thawed it, or reclaimed its memory",
    ),
    counter(
        "hearth_freezer_failures_total",
        &[("operation", FREEZER_OPERATIONS)],
        "freeze, sleep, thaw and reclaim operations that failed or timed out",
    ),
    counter(
        "hearth_build_steps_total",
        &[("outcome", &["built", "cached", "failed", "cancelled"])],
        "build steps that clients requested from this node",
    ),
    gauge(
        "hearth_engine_up",
        &[],
        "1 while the container engine responds",
    ),
    gauge(
        "hearth_findings",
        &[
            ("check", doctor::CHECKS),
            ("severity", &["error", "warning"]),
        ],
        "problems found by this node's latest `hearth doctor` checks, which run every minute",
    ),
    gauge(
        "hearth_volume_problems",
        &[("check", volumes::CHECKS)],
        "volumes that fail a `hearth doctor` check, on this node or on nodes that are down",
    ),
    gauge(
        "hearth_volume_used_bytes",
        OF_VOLUME,
        "disk space used by a volume on this node; 0 once the volume has left the node",
    ),
    gauge(
        "hearth_volume_size_bytes",
        OF_VOLUME,
        "size of a volume on this node",
    ),
    gauge(
        "hearth_volume_backup_timestamp_seconds",
        OF_VOLUME,
        "Unix timestamp of the volume's latest backup; 0 if it has none",
    ),
    gauge(
        "hearth_domain_certificates",
        &[(
            "state",
            &["valid", "ordering", "failed", "expired", "missing"],
        )],
        "domain hosts, by certificate state",
    ),
    counter(
        "hearth_certificate_orders_total",
        &[("outcome", &["ok", "failed"])],
        "certificate orders that this node has finished",
    ),
    counter(
        "hearth_log_export_dropped_total",
        &[("reason", &["queue_full", "failed"])],
        "function log lines dropped because the OTLP collector was too slow or failed",
    ),
    counter(
        "hearth_log_records_dropped_total",
        &[("kind", &["line", "call", "failed_call", "counts"])],
        "log store records dropped because this node's disk was too slow or failed",
    ),
    gauge(
        "hearth_log_store_bytes",
        &[],
        "size of the records in this node's log store; at `logs.disk_max` old ones are removed",
    ),
    gauge("hearth_processors", &[], "number of CPUs on this node"),
    gauge(
        "hearth_processor_pressure",
        &[],
        "CPU utilization of this node, from 0 to 1",
    ),
    counter(
        "hearth_engine_timeouts_total",
        &[],
        "calls to the engine that exceeded `docker.call_timeout`",
    ),
    counter(
        "hearth_image_pulls_total",
        &[("outcome", &["ok", "failed"])],
        "images pulled, and pulls that failed",
    ),
    counter(
        "hearth_webhook_ejections_total",
        &[],
        "webhooks and cloud functions ejected after connection failures",
    ),
    counter(
        "hearth_cloud_retries_total",
        &[(
            "type",
            &[
                "awslambda",
                "awskinesis",
                "awsfirehose",
                "awssqs",
                "gcloudfunction",
                "azurefunction",
                "openwhisk",
            ],
        )],
        "calls to other clouds that were retried because they had not been accepted",
    ),
    gauge(
        "hearth_store_staleness_seconds",
        &[],
        "seconds since the store last responded; 0 while it responds",
    ),
    gauge(
        "hearth_accounts_staleness_seconds",
        &[],
        "seconds since this node last synchronized revocations; it still accepts tokens and keys revoked since then",
    ),
    counter(
        "hearth_credentials_denied_total",
        &[("reason", DENIED)],
        "rejected tokens and keys: `unavailable` (too new to verify while the store is unreachable, or an \
         access key that the node cannot decrypt), `busy` (more than `auth.asks_max` concurrent lookups)",
    ),
    counter(
        "hearth_issuer_key_fetches_total",
        &[("outcome", &["succeeded", "failed"])],
        "requests for identity providers' signing keys; after a failure, the cached keys stay in use",
    ),
    counter(
        "hearth_logins_total",
        &[("outcome", LOGINS)],
        "login attempts; `slowed` means throttled before the password check, and `busy` means rejected at `auth.hashes_waiting_max`",
    ),
    counter(
        "hearth_limits_refused_total",
        &[
            ("of", &["caller", "function", "space"]),
            ("limit", &["rate", "concurrent", "queued"]),
        ],
        "calls, requests and deliveries that exceeded a configured limit",
    ),
    counter(
        "hearth_limits_settle_failures_total",
        &[],
        "failed updates of limits that the nodes share through the store",
    ),
    counter(
        "hearth_store_watch_reconnects_total",
        &[],
        "reconnections of the config store watch",
    ),
    counter(
        "hearth_store_watch_relists_total",
        &[],
        "full reloads of the records from the config store",
    ),
    counter(
        "hearth_store_history_changes_total",
        &[],
        "how often the node found the config store restored, wiped or replaced",
    ),
    counter(
        "hearth_damaged_records_total",
        &[],
        "reads of stored records that are damaged or from a newer version; the log names their keys",
    ),
    counter(
        "hearth_gossip_dropped_total",
        &[("reason", DROPPED)],
        "dropped gossip datagrams: `key` means a wrong cluster secret, `replay` and `stale` mean an old \
         datagram (`stale` is normal after a restart)",
    ),
    counter(
        "hearth_gossip_malformed_total",
        &[("value", GOSSIPED)],
        "malformed values from peers, whose versions may be too far apart",
    ),
    counter(
        "hearth_gossip_send_errors_total",
        &[],
        "gossip datagrams that could not be sent",
    ),
    counter(
        "hearth_gossip_sent_bytes_total",
        &[],
        "gossip bytes sent to peers, including IP and UDP headers",
    ),
    gauge(
        "hearth_private_connections",
        &[],
        "connections to private names through this node, open or waiting for an instance",
    ),
    counter(
        "hearth_private_connections_opened_total",
        &[],
        "connections of this node's instances to private names that reached their function",
    ),
    counter(
        "hearth_private_connections_failed_total",
        &[],
        "connections of this node's instances to private names that did not reach their function; the caller's log says why",
    ),
    counter(
        "hearth_peer_strangers_total",
        &[],
        "peer connections with an unknown certificate; a few are normal for a new node",
    ),
    counter(
        "hearth_peer_connections_shed_total",
        &[],
        "peer connections refused because of `cluster.peer_connections_max`",
    ),
    counter(
        "hearth_actor_restarts_total",
        &[("actor", ACTORS)],
        "actor restarts, each of which indicates a bug; see the log",
    ),
    counter(
        "hearth_deliveries_total",
        &[
            ("lane", &["custom", "system"]),
            (
                "outcome",
                &["delivered", "void", "failed", "refused", "lost"],
            ),
        ],
        "delivery attempts by outcome: `delivered`, `void` (its execution had already ended, for example by a cancel), `failed` (with `embedded`, `etcd` and `jetstream` it became a dead letter, or ended its execution), `refused` (retried), `lost` (with `memory`: undelivered at the end of a drain)",
    ),
    counter(
        "hearth_queue_deliveries_total",
        &[("change", CHANGES)],
        "changes to the deliveries in this node's queue since it started. Added: `accepted`, `found` (at the start, with `embedded`), `taken_over`, `redriven`. Removed: `delivered`, `dead_lettered`, `failed` (recorded in its execution), `void` (its execution had ended), `cancelled`, `given_up` (to another node), `lost` (with `memory`). `retried` is neither",
    ),
    gauge(
        "hearth_queue_pending",
        &[],
        "waiting and running deliveries on this node according to `hearth_queue_deliveries_total`, as of the last audit",
    ),
    gauge(
        "hearth_queue_drift",
        &[],
        "counted deliveries minus those that the last audit found in the queue's storage; 0 if none is lost, negative if some may be delivered again",
    ),
    counter(
        "hearth_queue_audits_total",
        &[("outcome", &["done", "failed"])],
        "audits, at most one per `queue.audit_interval`; `failed` if etcd, NATS or the disk did not respond",
    ),
    counter(
        "hearth_delivery_leases_lost_total",
        &[],
        "repeated deliveries, because their lease was not renewed within `queue.lease_timeout` or, with `etcd` and `jetstream`, their node lost its session",
    ),
    gauge(
        "hearth_dead_letters",
        &[],
        "stored dead letters: on this node with `embedded`; in the whole cluster, reported by every node, with `etcd` and `jetstream`",
    ),
    counter(
        "hearth_queue_overflow_total",
        &[],
        "deliveries dead-lettered without an attempt, because their subscriber was failing and its share of \
         the queue was full (`delivery.whenFull`)",
    ),
    gauge(
        "hearth_queue_stalled",
        &[],
        "1 while this node cannot deliver queued work; `hearth cluster` says why",
    ),
    counter(
        "hearth_dead_letters_dropped_total",
        &[],
        "dead letters deleted after their retention period (`queue.dead_age_max`)",
    ),
    gauge(
        "hearth_queue_disk_bytes",
        &[],
        "size of the queue's files in bytes; at `queue.disk_max`, events are rejected with 503",
    ),
    gauge(
        "hearth_queue_etcd_bytes",
        &[],
        "with `etcd`: bytes that etcd uses; at 75% of `queue.storage_max`, events are rejected with 503",
    ),
    gauge(
        "hearth_queue_etcd_bytes_max",
        &[],
        "with `etcd`: the value of `hearth_queue_etcd_bytes` at which events are rejected",
    ),
    counter(
        "hearth_queue_sessions_lost_total",
        &[],
        "with `etcd`: how often this node lost its session and other nodes took over its deliveries; see the log",
    ),
    counter(
        "hearth_deliveries_taken_over_total",
        &[],
        "with `etcd` and `jetstream`: deliveries that this node took over from dead nodes or, with `etcd`, from nodes without free permits",
    ),
    counter(
        "hearth_deliveries_ungrouped_total",
        &[],
        "deliveries of events that could not join their groups, and were rejected or became dead letters",
    ),
    counter(
        "hearth_group_requeues_total",
        &[],
        "times that the next member of a group was requeued because it was rejected, was lost, or had not started for 10 minutes",
    ),
    counter(
        "hearth_executions_total",
        &[(
            "status",
            &["accepted", "succeeded", "failed", "cancelled", "expired"],
        )],
        "asynchronous invocations that this node accepted or finished, by status",
    ),
    counter(
        "hearth_execution_waits_skipped_total",
        &[],
        "requests for executions that got their response without waiting, because too many requests were waiting already",
    ),
    gauge(
        "hearth_job_blob_bytes",
        &[("kind", &["payload", "result", "notification"])],
        "size of the large payloads, results and notifications of jobs in the whole cluster, without further copies; updated every `executions.sweep_interval`",
    ),
    gauge(
        "hearth_job_blob_limit_bytes",
        &[],
        "`executions.blobs_bytes_max`, or the lower limit that this node's disk allows",
    ),
    counter(
        "hearth_workflows_total",
        &[(
            "status",
            &["running", "succeeded", "failed", "timed_out", "stopped"],
        )],
        "workflows that this node started or resumed (`running`) or finished, by status",
    ),
    counter(
        "hearth_workflow_checkpoints_total",
        &[],
        "checkpoints of workflows that this node acknowledged",
    ),
    gauge(
        "hearth_workflow_store_bytes",
        &[],
        "storage used by workflows across all nodes and spaces, limited by `workflows.bytes_max`",
    ),
    gauge(
        "hearth_domains",
        &[("space", &[])],
        "domains in the cluster, reported by every node",
    ),
    gauge(
        "hearth_function_urls",
        &[("space", &[])],
        "function URLs in the cluster, reported by every node",
    ),
    gauge(
        "hearth_schedules",
        &[("space", &[])],
        "schedules in the cluster, reported by every node",
    ),
    gauge(
        "hearth_secrets",
        &[("space", &[])],
        "secrets in the cluster, reported by every node",
    ),
    gauge(
        "hearth_versions",
        &[("space", &[])],
        "function versions in the cluster, reported by every node",
    ),
    gauge(
        "hearth_aliases",
        &[("space", &[])],
        "aliases in the cluster, reported by every node",
    ),
    gauge(
        "hearth_volumes",
        &[("space", &[])],
        "volumes in the cluster, reported by every node",
    ),
    gauge(
        "hearth_applications",
        &[("space", &[])],
        "applications in the cluster, reported by every node",
    ),
    gauge(
        "hearth_event_source_mappings",
        &[("space", &[])],
        "event source mappings in the cluster, reported by every node",
    ),
    gauge(
        "hearth_event_source_pollers",
        &[],
        "event source mappings that this node polls",
    ),
    counter(
        "hearth_event_source_messages_total",
        &[
            ("space", &[]),
            ("outcome", &["succeeded", "failed", "filtered"]),
        ],
        "SQS messages that this node received: `succeeded`, `failed` (left in the queue) or `filtered` (deleted without an invocation)",
    ),
    counter(
        "hearth_event_source_failures_total",
        &[
            ("space", &[]),
            ("step", &["receive", "invoke", "extend", "delete"]),
        ],
        "event source mapping failures on this node: `receive` (reading the queue), `invoke` (a whole batch \
         failed), `extend` (extending the visibility timeout for the rest of a split batch), `delete` \
         (processed messages stay in the queue)",
    ),
    counter(
        "hearth_schedule_slots_total",
        &[("outcome", &["fired", "missed", "skipped"])],
        "scheduled runs: `fired` by this node, `skipped` because the previous run had not finished, or \
         `missed` because no node could fire them in time (counted by the node that fired the next run)",
    ),
    counter(
        "hearth_schedule_failures_total",
        &[("reason", &["store", "queue"])],
        "failed attempts by this node to fire a schedule: `store` (the config store was unavailable), `queue` \
         (the queue rejected the event); another node or attempt may have succeeded",
    ),
    Meter {
        kind: Kind::Histogram,
        ..counter(
            "hearth_schedule_late_seconds",
            &[],
            "histogram of the delay from the scheduled time until the event was queued",
        )
    },
    gauge(
        "hearth_clock_skew_seconds",
        &[],
        "by how many seconds this node's clock is ahead of the cluster time, or 0 within `schedules.clock_skew_max`; negative if behind",
    ),
    counter(
        "hearth_system_events_dropped_total",
        &[],
        "system events dropped because their queue was full; included in `gateway_events_dropped_total`",
    ),
    counter(
        "hearth_plugin_calls_total",
        &[("plugin", &[]), ("stage", &[]), ("outcome", &[])],
        "plugin calls by outcome: `passed`, `changed`, `vetoed`, `failed`, `timed_out`, `busy` (waited too long for its turn), `dropped` (the queue of an async plugin was full)",
    ),
    Meter {
        kind: Kind::Histogram,
        ..counter(
            "hearth_plugin_call_duration_seconds",
            &[("plugin", &[])],
            "histogram of the duration of plugin calls, without the wait for their turn",
        )
    },
    counter(
        "hearth_plugin_reloads_total",
        &[("plugin", &[]), ("outcome", &[])],
        "plugin reloads: `loaded`, or `refused` if the previous version stays in use",
    ),
    counter(
        "gateway_events_received_total",
        OF_SPACE_AND_TYPE,
        "received events, counted as in the Event Gateway; system events (`gateway.function.…`) only if they have subscribers",
    ),
    counter(
        "gateway_events_processed_total",
        OF_SPACE_AND_TYPE,
        "processed events; a queued one (`custom`) counts at its first delivery attempt, or at once if it has no subscribers",
    ),
    counter(
        "gateway_events_dropped_total",
        OF_SPACE_AND_TYPE,
        "events dropped because a queue was full: custom events, which are rejected with 503, and system events",
    ),
    gauge(
        "gateway_events_backlog",
        &[],
        "waiting deliveries of custom events, one for each subscriber",
    ),
    Meter {
        kind: Kind::Histogram,
        ..counter(
            "gateway_events_custom_processing_seconds",
            &[],
            "histogram of the time from acceptance to the start of each delivery",
        )
    },
    gauge(
        "gateway_functions_total",
        &[("space", &[])],
        "functions in the cluster; unlike in the Event Gateway, every node reports the same value",
    ),
    gauge(
        "gateway_subscriptions_total",
        &[("space", &[])],
        "subscriptions in the cluster, reported by every node",
    ),
    gauge(
        "gateway_eventtypes_total",
        &[("space", &[])],
        "event types in the cluster, reported by every node",
    ),
    gauge(
        "gateway_cors_total",
        &[("space", &[])],
        "CORS configurations in the cluster, reported by every node",
    ),
    counter(
        "gateway_config_requests_total",
        &[("space", &[]), ("resource", &[]), ("operation", &[])],
        "requests for functions, subscriptions, event types and CORS configurations on the config API, except those whose body is not JSON",
    ),
    Meter {
        kind: Kind::Histogram,
        ..counter(
            "gateway_config_request_duration_seconds",
            &[],
            "histogram of the duration of the requests in `gateway_config_requests_total`",
        )
    },
];
