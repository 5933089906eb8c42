//! Label values that are known at startup.

/// `inner` is the listener that the node's own instances call.
pub(super) const LISTENERS: &[&str] = &["functions", "events", "config", "http", "https", "inner"];
pub(super) const CLIENT_LISTENERS: &[&str] = &["functions", "events", "config"];
/// Status codes that alerts use. Other series appear with their first response.
pub(super) const STATUSES: &[&str] = &["200", "429", "500", "502", "503", "504"];
pub(super) const FREEZER_OPERATIONS: &[&str] = &["freeze", "sleep", "thaw", "reclaim"];
pub(super) const DROPPED: &[&str] = &[
    "short",
    "version",
    "key",
    "malformed",
    "replay",
    "stale",
    "incomplete",
    "own",
    "stray",
];
/// The kinds of records in the store.
pub(super) const RECORDS: &[&str] = &[
    "functions",
    "subscriptions",
    "eventtypes",
    "eventsources",
    "cors",
    "schedules",
    "secrets",
    "versions",
    "aliases",
];
pub(super) const GOSSIPED: &[&str] = &["about", "addresses", "status", "load", "hint", "image"];
pub(super) const CHANGES: &[&str] = &[
    "accepted",
    "found",
    "taken_over",
    "redriven",
    "retried",
    "delivered",
    "dead_lettered",
    "failed",
    "void",
    "cancelled",
    "given_up",
    "lost",
];
pub(super) const DENIED: &[&str] = &["invalid", "expired", "ended", "unavailable", "busy"];
pub(super) const LOGINS: &[&str] = &["succeeded", "wrong", "slowed", "busy", "failed"];
pub(super) const ACTORS: &[&str] = &["registry_cache", "executor", "router"];

/// Spaces are not known at the start, so these series appear with their first event.
pub(super) const OF_SPACE_AND_TYPE: &[(&str, &[&str])] = &[("space", &[]), ("type", &[])];
pub(super) const OF_FUNCTION: &[(&str, &[&str])] = &[("space", &[]), ("function", &[])];
pub(super) const OF_VERSION: &[(&str, &[&str])] =
    &[("space", &[]), ("function", &[]), ("version", &[])];
pub(super) const OF_VOLUME: &[(&str, &[&str])] = &[("space", &[]), ("volume", &[])];
