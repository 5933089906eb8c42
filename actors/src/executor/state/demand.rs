//! Notes the demand for functions, and decides how many instances of those without `scaling.idleSeconds` stay or start ahead.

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
    /// Instances to start before an invocation needs them.
    ahead: u32,
    /// Whether to start an instance without waiting for a call, because the function's previous record had one here.
    wants_replacement: bool,
}

/// The memory of functions without `scaling.idleSeconds` on this node, and its price.
#[derive(Debug)]
pub(super) struct MemoryUse {
    start: Instant,
    price: Price,
    /// When the last sweep was, and the time since the one before.
    swept_at: Seconds,
    passed: Seconds,
    /// When the price was adjusted, and the memory since then in MiB and seconds: what was used, and what is usual, which is what a
    /// fixed idle time of ten minutes would have used.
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

    /// Adjusts the price once a minute, so that the instances use this multiple of what is usual.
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
    /// The number of instances to have; `None` before the first one.
    pub(super) fn instances(&self) -> Option<u32> {
        self.decision.map(|decision| decision.instances)
    }

    /// Whether sweeps must go on without another invocation: one is expected, or recent ones still count for the price of memory.
    pub(super) fn is_active(&self) -> bool {
        let expects = |decision: Decision| decision.instances > 0 || decision.next_call.is_some();
        self.wants_replacement || self.recent_peak > 0 || self.decision.is_some_and(expects)
    }

    /// Why that number of instances is wanted.
    pub(super) fn reason(&self) -> &'static str {
        match self.decision.map(|decision| decision.reason) {
            Some(Reason::LikelyCall) => "another call is likely",
            Some(Reason::RegularCall) => "a regular call is expected",
            Some(Reason::RisingLoad) => "the load usually rises further",
            Some(Reason::NoSpare) if self.instances() > Some(0) => "current calls need them",
            Some(Reason::NoSpare) | None => "no call is expected soon",
        }
    }

    /// How many invocations a second are expected for the instance that is the first to stop, of `up` instances.
    pub(super) fn call_rate(&self, up: u32, memory_use: &MemoryUse) -> f64 {
        call_rate(&self.demand, up, memory_use.swept_at)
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

    /// Notes what a pool was needed for since the last sweep, and decides how many instances it should have.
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
        let need = pool.take_need();
        let up = pool.status().open.saturating_add(coming);
        if need == InstanceDemand::default() && up == 0 && self.decision.is_none() {
            return;
        }
        let is_same = need == self.need && need.peak == need.now;
        let is_due = |decision: &Decision| now >= decision.until || decision.instances != up;
        if !is_same || self.decision.as_ref().is_none_or(is_due) {
            self.demand.observe(now, watched_since, need.peak, need.now);
            let cost = memory.price.of_instance(memory_mb);
            let decision = decide(&self.demand, up, cost, now);
            self.ahead = decision.instances.saturating_sub(up.max(need.now));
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
        if function.scaling().idle.is_some() {
            // The demand only decides whose instance stops when memory is short.
            self.ahead = 0;
            return;
        }
        memory.used += f64::from(up) * f64::from(memory_mb) * memory.passed;
        memory.usual += f64::from(self.recent_peak) * f64::from(memory_mb) * memory.passed;
    }
}
