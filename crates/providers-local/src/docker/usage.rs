//! Asks the engine for the CPU time and memory that a container uses.

use std::time::Duration;

use bollard::models::ContainerStatsResponse;
use bollard::query_parameters::StatsOptions;
use futures_util::StreamExt;
use protocol::InstanceId;
use providers::InstanceUsage;

use super::engine::Engine;

/// Takes no permit for engine calls, so that a slow measurement cannot delay a cold start.
pub(super) async fn measure(engine: &Engine, id: &InstanceId) -> Option<InstanceUsage> {
    // Without `one_shot`, the engine waits a second for another sample.
    let options = StatsOptions {
        stream: false,
        one_shot: true,
    };
    let client = engine.stream_client().await.ok()?;
    let mut responses = client.stats(id.as_str(), Some(options)).boxed();
    let stats = responses.next().await?.ok()?;
    from_stats(stats)
}

fn from_stats(stats: ContainerStatsResponse) -> Option<InstanceUsage> {
    let memory = stats.memory_stats?;
    let fields = memory.stats.unwrap_or_default();
    // Only cgroup v1 has the first field.
    let cache = fields
        .get("total_inactive_file")
        .or_else(|| fields.get("inactive_file"));
    let cpu_ns = stats.cpu_stats.and_then(|cpu| cpu.cpu_usage?.total_usage);
    Some(InstanceUsage {
        cpu_time: cpu_ns.map(Duration::from_nanos),
        memory_bytes: memory.usage?.saturating_sub(cache.copied().unwrap_or(0)),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn memory_excludes_inactive_page_cache() {
        for (memory, expected) in [
            (
                json!({"usage": 9, "stats": {"inactive_file": 1, "total_inactive_file": 4}}),
                Some(5),
            ),
            (json!({"usage": 9, "stats": {"inactive_file": 1}}), Some(8)),
            (json!({"usage": 9, "stats": {"inactive_file": 10}}), Some(0)),
            (json!({"usage": 9}), Some(9)),
            (json!({}), None),
        ] {
            let stats = serde_json::from_value(json!({"memory_stats": memory})).unwrap();
            assert_eq!(from_stats(stats).map(|usage| usage.memory_bytes), expected);
        }
    }
}
