//! Measures the instances of this node through their providers, without involving an actor.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use protocol::{Function, InstanceId};
use providers::Launch;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep, timeout};

use crate::calls::FunctionKey;
use crate::instances::{Kind, Launchers, Pools};

const INSTANCE_TIMEOUT: Duration = Duration::from_secs(3);
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENCY: usize = 8;

/// The resource usage of one instance at one moment.
#[derive(Debug, Clone)]
pub struct Measurement {
    pub function: FunctionKey,
    pub instance: InstanceId,
    /// When the measurement was taken.
    pub at: Instant,
    /// CPU time since the instance started, if known.
    pub cpu_time: Option<Duration>,
    /// The number of scheduler periods in which the instance reached its CPU limit, if known.
    pub throttled_periods: Option<u64>,
    /// Memory in use.
    pub memory_bytes: u64,
    /// The share of its memory limit that the instance uses, without any page cache.
    pub memory_share: f64,
}

pub(crate) async fn measure_all(pools: &Pools, launchers: &Launchers) -> Vec<Measurement> {
    let mut pending = Vec::new();
    for (_, pool, registered) in pools.active() {
        let function = &registered.function;
        if let Some(pool) = pool.pool()
            && let Some(launcher) = launchers.get(Kind::of(function))
        {
            for instance in pool.instance_ids() {
                pending.push(measure(
                    Arc::clone(launcher),
                    Arc::clone(function),
                    instance,
                ));
            }
        }
    }
    // If rounds time out, they must not always skip the same instances.
    pending.shuffle(&mut rand::rng());
    let round = stream::iter(pending)
        .buffer_unordered(CONCURRENCY)
        .take_until(sleep(ROUND_TIMEOUT))
        .collect::<Vec<_>>()
        .boxed();
    round.await.into_iter().flatten().collect()
}

async fn measure(
    launcher: Arc<dyn Launch>,
    function: Arc<Function>,
    instance: InstanceId,
) -> Option<Measurement> {
    let usage = timeout(INSTANCE_TIMEOUT, launcher.usage(&instance))
        .await
        .ok()??;
    let limit_bytes = u64::from(function.limits().memory_mb) << 20;
    let needed_bytes = usage.memory_bytes.saturating_sub(usage.cache_bytes);
    Some(Measurement {
        function: (function.space.clone(), function.function_id.clone()),
        instance,
        at: Instant::now(),
        cpu_time: usage.cpu_time,
        throttled_periods: usage.throttled_periods,
        memory_bytes: usage.memory_bytes,
        memory_share: needed_bytes as f64 / limit_bytes as f64,
    })
}
