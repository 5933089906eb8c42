//! Records the demand for each pool. For functions without `scaling.idleSeconds`, it decides how many instances to keep
//! or prewarm.

use std::time::Duration;

use protocol::Function;
use protocol::api::ScalingForecast;
use protocol::time::unix_ms;
use scaling::Seconds;
use scaling::demand::Demand;
use scaling::policy::{Decision, Reason, call_rate, decide};
use scaling::price::Price;
use tokio::time::Instant;

use crate::instances::pool::{InstanceDemand, Pool};

const MINUTE: Seconds = 60.0;

/// A pool is in regular use if this many sweeps have seen new calls within this time. One call a minute is enough.
const REGULAR_USES: usize = 3;
const REGULAR_WITHIN: Seconds = 3.5 * MINUTE;

/// The demand for the instances of one pool.
#[derive(Debug, Clone, Default)]
pub(super) struct PoolDemand {
    demand: Demand,
    /// When the first sweep saw the pool.
    watched_since: Option<Seconds>,
    need: InstanceDemand,
    decision: Option<Decision>,
    /// The most instances that were needed in the last ten minutes.
    recent_peak: u32,
    /// The latest sweeps that saw new calls, newest first.
    used_at: [Option<Seconds>; REGULAR_USES],
    is_in_regular_use: bool,
    /// Instances to start before an invocation needs them.
    ahead: u32,
    /// Whether to start an instance without waiting for a call, because the function's previous record had one here.
    wants_replacement: bool,
    /// Whether the last sweep found the pool's first instances starting.
    was_starting: bool,
}

/// The memory of functions without `scaling.idleSeconds` on this node, and its price.
#[derive(Debug)]
pub(super) struct MemoryUse {
    start: Instant,
    price: Price,
    /// When the last sweep was, and the time since the one before.
    swept_at: Seconds,
    passed: Seconds,
    /// When the price was last adjusted. `used` is the memory consumed since then, in MiB-seconds, and `usual` is what
    /// a fixed idle timeout of ten minutes would have consumed.
    adjusted_at: Seconds,
    used: Seconds,
    usual: Seconds,
}

impl MemoryUse {
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            price: Price::default(),
            swept_at: 0.0,
            passed: 0.0,
            adjusted_at: 0.0,
            used: 0.0,
            usual: 0.0,
        }
    }

    /// Adjusts the price once a minute, steering memory use towards `memory_share` times the usual amount.
    pub(super) fn begin_sweep(&mut self, now: Instant, memory_share: f64) {
        let now = now.saturating_duration_since(self.start).as_secs_f64();
        self.passed = now - self.swept_at;
        self.swept_at = now;
        if now - self.adjusted_at >= MINUTE {
            self.price.adjust(self.used, self.usual * memory_share);
            (self.adjusted_at, self.used, self.usual) = (now, 0.0, 0.0);
        }
    }
}

impl PoolDemand {
    /// The target number of instances; `None` before the first forecast.
    pub(super) fn instances(&self) -> Option<u32> {
        self.decision.map(|decision| decision.instances)
    }

    /// Whether sweeps must continue without another call, because a start or a call is expected, or recent calls still
    /// affect the price of memory.
    pub(super) fn is_active(&self) -> bool {
        let expects = |decision: Decision| decision.instances > 0 || decision.next_call.is_some();
        self.wants_replacement || self.recent_peak > 0 || self.decision.is_some_and(expects)
    }

    /// Explains the target number of instances.
    pub(super) fn reason(&self) -> &'static str {
        match self.decision.map(|decision| decision.reason) {
            Some(Reason::LikelyCall) => "another call is likely",
            Some(Reason::RegularCall) => "a regular call is expected",
            Some(Reason::RisingLoad) => "the load usually rises further",
            Some(Reason::NoSpare) if self.instances() > Some(0) => "current calls need them",
            Some(Reason::NoSpare) | None => "no call is expected soon",
        }
    }

    /// The expected invocations per second for the least used of `up` instances.
    pub(super) fn call_rate(&self, up: u32, memory_use: &MemoryUse) -> f64 {
        call_rate(&self.demand, up, memory_use.swept_at)
    }

    /// The most instances that were needed in the last ten minutes.
    pub(super) fn recent_peak(&self) -> u32 {
        self.recent_peak
    }

    /// Whether calls keep arriving on this node, so that an evicted instance would have to start again soon.
    pub(super) fn is_in_regular_use(&self) -> bool {
        self.is_in_regular_use
    }

    pub(super) fn ahead(&self) -> u32 {
        self.ahead
    }

    pub(super) fn wants_replacement(&self) -> bool {
        self.wants_replacement
    }

    /// Takes over the demand for the function's previous record, and asks for one instance right away.
    pub(super) fn inherit(&mut self, previous: Self) {
        *self = Self {
            wants_replacement: true,
            ..previous
        };
    }

    pub(super) fn cancel_replacement(&mut self) {
        self.wants_replacement = false;
    }

    pub(super) fn on_start(&mut self) {
        self.wants_replacement = false;
        self.ahead = self.ahead.saturating_sub(1);
    }

    /// Records the pool's use since the last sweep, and updates its target number of instances.
    pub(super) fn forecast(
        &mut self,
        function: &Function,
        pool: &Pool,
        coming: u32,
        memory: &mut MemoryUse,
    ) {
        let now = memory.swept_at;
        let memory_mb = function.limits().memory_mb;
        let watched_since = *self.watched_since.get_or_insert(now);
        let mut need = pool.take_need();
        let status = pool.status();
        // Sleeping instances use only spare memory, so they do not affect its price. They do replace a start ahead of a call.
        let up = status.awake().saturating_add(coming);
        let is_starting = status.open == 0 && coming > 0;
        if std::mem::replace(&mut self.was_starting, is_starting) || is_starting {
            // Calls pile up during a start. They would not have run at the same time.
            need.now = need.now.min(up);
            need.peak = need.peak.min(up.max(1));
        }
        if pool.take_new_calls() {
            self.used_at.rotate_right(1);
            self.used_at[0] = Some(now);
        }
        self.is_in_regular_use =
            self.used_at[REGULAR_USES - 1].is_some_and(|at| now < at + REGULAR_WITHIN);
        if need == InstanceDemand::default() && up == 0 && self.decision.is_none() {
            return;
        }
        let is_same = need == self.need && need.peak == need.now;
        let is_due = |decision: &Decision| now >= decision.until || decision.instances != up;
        if !is_same || self.decision.as_ref().is_none_or(is_due) {
            self.demand.observe(now, watched_since, need.peak, need.now);
            let cost = memory.price.of_instance(memory_mb);
            let decision = decide(&self.demand, up, cost, now);
            let ready = up.saturating_add(status.sleeping);
            self.ahead = decision.instances.saturating_sub(ready.max(need.now));
            self.decision = Some(decision);
            let wall_ms = |due: Seconds| {
                unix_ms(
                    support::clock::now()
                        + Duration::try_from_secs_f64(due - now).unwrap_or_default(),
                )
            };
            pool.set_forecast(ScalingForecast {
                version: function.version,
                instances: decision.instances,
                reason: self.reason().into(),
                next_call_at_ms: decision.next_call.map(wall_ms),
            });
        }
        self.need = need;
        self.recent_peak = self.demand.recent_peak(now);
        pool.set_recent_peak(self.recent_peak);
        if function.scaling().idle.is_some() {
            // The demand only decides whose instance stops when memory is short.
            self.ahead = 0;
            return;
        }
        memory.used += f64::from(up) * f64::from(memory_mb) * memory.passed;
        memory.usual += f64::from(self.recent_peak) * f64::from(memory_mb) * memory.passed;
    }
}
