//! Limits the CPU time spent on a space's output. Readers over the limit pause, which applies backpressure to their
//! instances.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::Space;
use tokio::time::Instant;

/// A space that was quiet may use the allowance of this much time at once.
const BURST: Duration = Duration::from_millis(250);
/// The cost after which a reader lets other tasks run: some 250 lines.
const YIELD_COST: usize = 256 * 1024;

/// The paces of all spaces.
#[derive(Debug)]
pub(super) struct Paces {
    cost_per_second: u64,
    paid_until: Mutex<HashMap<Space, Arc<Mutex<Instant>>>>,
}

/// One reader's access to the allowance of its space.
#[derive(Debug)]
pub(super) struct Pace {
    cost_per_second: u64,
    /// The time at which the space's rate limit will have paid for all work done so far.
    paid_until: Arc<Mutex<Instant>>,
    cost_since_pause: usize,
}

/// What a reader must do before it continues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Pause {
    #[default]
    None,
    Yield,
    Until(Instant),
}

impl Paces {
    pub(super) fn new(cost_per_second: u64) -> Self {
        Self {
            cost_per_second: cost_per_second.max(1),
            paid_until: Mutex::default(),
        }
    }

    pub(super) fn of(&self, space: &Space) -> Pace {
        let now = Instant::now();
        let mut spaces = self.paid_until.lock();
        if !spaces.contains_key(space) {
            spaces.retain(|_, until| Arc::strong_count(until) > 1 || *until.lock() > now);
        }
        let paid_until = spaces.entry(space.clone());
        Pace {
            cost_per_second: self.cost_per_second,
            paid_until: Arc::clone(paid_until.or_insert_with(|| Arc::new(Mutex::new(now)))),
            cost_since_pause: 0,
        }
    }
}

impl Pace {
    /// Counts work that was done, in the unit of `logs.space_rate`.
    pub(super) fn charge(&mut self, cost: usize) -> Pause {
        let now = Instant::now();
        let nanos = (cost as u64).saturating_mul(1_000_000_000) / self.cost_per_second;
        let mut paid_until = self.paid_until.lock();
        *paid_until = now.max(*paid_until) + Duration::from_nanos(nanos);
        self.cost_since_pause += cost;
        let pause = if *paid_until > now + BURST {
            Pause::Until(*paid_until - BURST)
        } else if self.cost_since_pause >= YIELD_COST {
            Pause::Yield
        } else {
            return Pause::None;
        };
        self.cost_since_pause = 0;
        pause
    }
}

impl Pause {
    pub async fn wait(self) {
        match self {
            Self::None => {}
            Self::Until(until) if until > Instant::now() => tokio::time::sleep_until(until).await,
            Self::Yield | Self::Until(_) => tokio::task::yield_now().await,
        }
    }
}
