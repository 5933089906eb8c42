//! A node's connection to the shared store, with latency and injected faults.

use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use parking_lot::Mutex;
use protocol::Effect;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{Entry, Error, Listing, MemoryStore, Revision, Store, Transaction, Watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::TaskTracker;

/// How long a request waits for a stalled store.
const TIMEOUT: Duration = Duration::from_secs(2);

const SLOW_RESPONSE: Duration = Duration::from_millis(700);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Requests fail without an effect.
    Down,
    /// Writes fail without an effect.
    ReadOnly,
    /// Requests wait until the fault ends. A write that times out still takes effect then.
    Stall,
    /// Writes have no effect, and their outcome is unknown.
    LostRequests,
    /// Writes take effect, and their outcome is unknown.
    LostResponses,
    /// Requests take effect at once, so a response may be outdated when it arrives.
    SlowResponses,
}

/// A fault that affects a share of the requests for some time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outage {
    pub(crate) fault: Fault,
    pub(crate) percent: u32,
    pub(crate) until: Instant,
}

#[derive(Debug)]
pub(crate) struct Connection {
    /// The store itself, without faults.
    pub(crate) records: Arc<MemoryStore>,
    outage: Mutex<Option<Outage>>,
    rng: Mutex<StdRng>,
}

impl Connection {
    pub(crate) fn new(records: Arc<MemoryStore>, seed: u64) -> Self {
        Self {
            records,
            outage: Mutex::default(),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
        }
    }

    pub(crate) fn inject(&self, outage: Outage) {
        *self.outage.lock() = Some(outage);
    }

    /// Decides which fault affects the next request, and returns it with its end.
    pub(crate) fn next_fault(&self) -> Option<(Fault, Instant)> {
        let outage = (*self.outage.lock())?;
        let is_affected =
            Instant::now() < outage.until && self.rng.lock().random_ratio(outage.percent, 100);
        is_affected.then_some((outage.fault, outage.until))
    }

    async fn travel(&self) {
        let latency = Duration::from_millis(self.rng.lock().random_range(1..=4));
        sleep(latency).await;
    }

    async fn read<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let fault = self.next_fault();
        if let Some((Fault::Down, _)) = fault {
            self.travel().await;
            return Err(unavailable(Effect::Refused));
        }
        self.exchange(fault, request).await
    }

    pub(crate) async fn write<T>(
        &self,
        fault: Option<(Fault, Instant)>,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let effect = match fault {
            Some((Fault::Down | Fault::ReadOnly, _)) => Effect::Refused,
            Some((Fault::LostRequests, _)) => Effect::Interrupted,
            Some((Fault::LostResponses, _)) => {
                drop(self.exchange(None, request).await);
                Effect::Interrupted
            }
            _ => return self.exchange(fault, request).await,
        };
        self.travel().await;
        Err(unavailable(effect))
    }

    async fn exchange<T>(
        &self,
        fault: Option<(Fault, Instant)>,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        match fault {
            Some((Fault::Stall, until)) if times_out(until) => {
                sleep(TIMEOUT).await;
                return Err(unavailable(Effect::Refused));
            }
            Some((Fault::Stall, until)) => sleep_until(until).await,
            _ => self.travel().await,
        }
        let response = request.await;
        match fault {
            Some((Fault::SlowResponses, _)) => sleep(SLOW_RESPONSE).await,
            _ => self.travel().await,
        }
        response
    }
}

#[boxed_async]
impl Store for Connection {
    async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.read(async { self.records.get(key).await }).await
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        self.read(async { self.records.list(prefix).await }).await
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        self.read(async { self.records.list_page(prefix, after, max).await })
            .await
    }

    async fn list_range(
        &self,
        prefix: &str,
        range: (Option<&str>, &str),
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        self.read(async { self.records.list_range(prefix, range, max).await })
            .await
    }

    async fn list_first_pages(&self, pages: &[(String, usize)]) -> Result<Vec<Vec<Entry>>, Error> {
        self.read(async { self.records.list_first_pages(pages).await })
            .await
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        let records = Arc::clone(&self.records);
        let commit = async move { records.commit(transaction).await };
        match self.next_fault() {
            Some((Fault::Stall, until)) if times_out(until) => {
                TaskTracker::new().spawn(async move {
                    sleep_until(until).await;
                    drop(commit.await);
                });
                sleep(TIMEOUT).await;
                Err(unavailable(Effect::Interrupted))
            }
            fault => self.write(fault, commit).await,
        }
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.records.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        Duration::ZERO
    }
}

fn times_out(stalled_until: Instant) -> bool {
    stalled_until > Instant::now() + TIMEOUT
}

pub(crate) fn unavailable(effect: Effect) -> Error {
    let why = "injected fault".to_owned();
    Error::Unavailable { why, effect }
}
