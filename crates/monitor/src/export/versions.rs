//! Exports the calls of published versions, so that a canary can be compared with the version that it replaces.

use std::collections::{BTreeMap, HashMap};

use actors::calls::{FunctionKey, VersionCalls};
use metrics::{Counter, counter};
use protocol::Version;

/// A series is never removed, so versions after this many share one with empty labels.
const VERSIONS_MAX: usize = 5_000;

type VersionKey = (FunctionKey, Version);

#[derive(Default)]
pub(super) struct VersionExporter(HashMap<Option<VersionKey>, Series>);

struct Series {
    calls: Counter,
    errors: Counter,
    duration_us: Counter,
}

impl VersionExporter {
    pub(super) fn count(
        &mut self,
        function: Option<&FunctionKey>,
        versions: &BTreeMap<Version, VersionCalls>,
    ) {
        for (version, counts) in versions {
            let key = function.map(|function| (function.clone(), *version));
            let has_room = self.0.len() < VERSIONS_MAX || self.0.contains_key(&key);
            let entry = self.0.entry(key.filter(|_| has_room));
            let series = entry.or_insert_with_key(|key| Series::new(key.as_ref()));
            series.calls.increment(counts.calls);
            series.errors.increment(counts.errors);
            series.duration_us.increment(counts.duration_us);
        }
    }
}

impl Series {
    fn new(key: Option<&VersionKey>) -> Self {
        let (space, function, version) = key
            .map(|((space, id), version)| (space.to_string(), id.to_string(), version.to_string()))
            .unwrap_or_default();
        let labels = [
            ("space", space),
            ("function", function),
            ("version", version),
        ];
        Self {
            calls: counter!("hearth_version_calls_total", &labels),
            errors: counter!("hearth_version_errors_total", &labels),
            duration_us: counter!("hearth_version_duration_microseconds_total", &labels),
        }
    }
}
