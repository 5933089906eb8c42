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
    let bytes = |name: &str| {
        // Only cgroup v1 has totals.
        let total = fields.get(&format!("total_{name}"));
        total.or_else(|| fields.get(name)).copied().unwrap_or(0)
    };
    let cpu = stats.cpu_stats.unwrap_or_default();
    let cpu_ns = cpu.cpu_usage.and_then(|usage| usage.total_usage);
    Some(InstanceUsage {
        cpu_time: cpu_ns.map(Duration::from_nanos),
        throttled_periods: cpu.throttling_data.and_then(|data| data.throttled_periods),
        memory_bytes: memory.usage?.saturating_sub(bytes("inactive_file")),
        cache_bytes: bytes("active_file"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn throttling_and_active_cache_are_reported() {
        let stats = json!({
            "cpu_stats": {"throttling_data": {"periods": 9, "throttled_periods": 4}},
            "memory_stats": {"usage": 9, "stats": {"active_file": 2}},
        });
        let usage = from_stats(serde_json::from_value(stats).unwrap()).unwrap();
        assert_eq!((usage.throttled_periods, usage.cache_bytes), (Some(4), 2));
    }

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
