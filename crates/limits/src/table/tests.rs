use std::num::NonZeroU32;

use futures_util::future::join_all;
use store::{Entry, FaultyStore, Listing, MemoryStore, Revision, Transaction, Watch};

use super::*;

fn limits<S: Store>(store: &Arc<S>, settings: QuotasSettings) -> Limits {
    Limits::start(Args {
        store: Arc::clone(store) as Arc<dyn Store>,
        settings,
        nodes: Arc::new(|| 3),
        tracker: TaskTracker::new(),
        stop: CancellationToken::new(),
    })
}

fn rate(per_second: u32, burst: u32) -> Rate {
    Rate {
        per_second: NonZeroU32::new(per_second).unwrap(),
        burst: NonZeroU32::new(burst).unwrap(),
    }
}

fn subject(name: &str) -> Subject {
    Subject::Caller(name.to_owned())
}

/// The node's own part of an interval would be one call.
#[tokio::test(start_paused = true)]
async fn whole_burst_is_available_on_one_node() {
    let limits = limits(&Arc::<MemoryStore>::default(), QuotasSettings::default());
    let ada = subject("ada");
    let calls = (0..50).map(|_| limits.take(&ada, rate(10, 50)));
    let served = join_all(calls).await;
    assert!(served.iter().all(Result::is_ok), "{served:?}");
    let refused = limits.take(&ada, rate(10, 50)).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        "user ada is limited to 10 calls a second, with bursts of 50 (limits.rate)"
    );
    let rate_limit_status = refused.rate_limit_status.unwrap();
    assert_eq!(
        (rate_limit_status.limit.get(), rate_limit_status.remaining),
        (50, 0)
    );
    assert!(rate_limit_status.reset_seconds > 0 && refused.retry_after > Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn concurrency_limit_holds_across_nodes() {
    let store = Arc::<MemoryStore>::default();
    let nodes = [(); 3].map(|()| limits(&store, QuotasSettings::default()));
    let ada = subject("ada");
    let mut permits = Vec::new();
    for node in nodes.iter().cycle().take(4) {
        permits.push(node.enter(&ada, 4).await.unwrap());
    }
    let begun = Instant::now();
    let refused = nodes[1].enter(&ada, 4).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        "user ada may have 4 calls in flight (limits.concurrent)"
    );
    assert_eq!(begun.elapsed(), QuotasSettings::default().wait);
    permits.remove(2);
    assert!(nodes[0].enter(&ada, 4).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn permit_passes_between_nodes_without_waiting_for_the_interval() {
    let store = Arc::<MemoryStore>::default();
    let nodes = [(); 3].map(|()| limits(&store, QuotasSettings::default()));
    let ada = subject("ada");
    for node in nodes.iter().cycle().take(300) {
        let begun = Instant::now();
        drop(node.enter(&ada, 1).await.unwrap());
        assert!(begun.elapsed() <= 4 * SETTLE_PAUSE, "{:?}", begun.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn limits_beyond_the_bound_of_a_node_refuse() {
    let settings = QuotasSettings {
        limits_max: 2,
        ..QuotasSettings::default()
    };
    let limits = limits(&Arc::<MemoryStore>::default(), settings);
    for name in ["a", "b"] {
        assert!(limits.take(&subject(name), rate(1, 1)).await.is_ok());
        drop(limits.enter(&subject(name), 1).await.unwrap());
    }
    assert!(limits.take(&subject("c"), rate(1, 1)).await.is_err());
    assert!(limits.enter(&subject("c"), 1).await.is_err());
    // They are forgotten when they are at rest, which is when the bucket is full again.
    sleep(Duration::from_secs(10)).await;
    assert!(limits.take(&subject("c"), rate(1, 1)).await.is_ok());
    assert!(limits.enter(&subject("c"), 1).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn changed_rate_applies_to_later_calls() {
    let limits = limits(&Arc::<MemoryStore>::default(), QuotasSettings::default());
    let ada = subject("ada");
    let served = join_all((0..20).map(|_| limits.take(&ada, rate(1, 10)))).await;
    let count = served.iter().filter(|served| served.is_ok()).count();
    assert_eq!(count, 10);
    let served = join_all((0..200).map(|_| limits.take(&ada, rate(100, 100)))).await;
    let count = served.iter().filter(|served| served.is_ok()).count();
    assert!(count <= 100, "{count}");
    sleep(Duration::from_secs(2)).await;
    assert!(limits.take(&ada, rate(100, 100)).await.is_ok());
}

/// A store that does not answer, like an etcd that was stopped.
#[derive(Debug, Default)]
struct Silent(MemoryStore);

impl Silent {
    async fn fail<T>(after: Duration) -> Result<T, store::Error> {
        sleep(after).await;
        Err(store::Error::Unavailable {
            why: "no answer".into(),
            effect: protocol::Effect::Refused,
        })
    }
}

#[boxed_async::boxed_async]
impl Store for Silent {
    async fn get(&self, _: &str) -> Result<Option<Entry>, store::Error> {
        Self::fail(Duration::from_secs(3)).await
    }

    async fn get_within(&self, _: &str, timeout: Duration) -> Result<Option<Entry>, store::Error> {
        Self::fail(timeout).await
    }

    async fn list(&self, _: &str) -> Result<Listing, store::Error> {
        Self::fail(Duration::from_secs(3)).await
    }

    async fn list_page(
        &self,
        _: &str,
        _: Option<&str>,
        _: usize,
    ) -> Result<Vec<Entry>, store::Error> {
        Self::fail(Duration::from_secs(3)).await
    }

    async fn commit(&self, _: Transaction) -> Result<Revision, store::Error> {
        Self::fail(Duration::from_secs(3)).await
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.0.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        Duration::ZERO
    }
}

/// A third of it, as there are three nodes.
#[tokio::test(start_paused = true)]
async fn new_limit_without_store_grants_node_share() {
    let limits = limits(&Arc::<Silent>::default(), QuotasSettings::default());
    let ada = subject("ada");
    let begun = Instant::now();
    let calls = join_all((0..40).map(|_| limits.take(&ada, rate(10, 30)))).await;
    let given = calls.iter().filter(|given| given.is_ok()).count();
    assert!((10..=12).contains(&given), "{given} calls of a burst of 30");
    let entered = join_all((0..40).map(|_| limits.enter(&ada, 30))).await;
    let entered = entered.iter().filter(|entered| entered.is_ok()).count();
    assert_eq!(entered, 10, "of 30 at once");
    assert!(begun.elapsed() <= QuotasSettings::default().wait * 2);
}

#[tokio::test(start_paused = true)]
async fn share_is_unusable_while_it_is_given_back() {
    let store = Arc::<MemoryStore>::default();
    let delayed = Arc::new(FaultyStore {
        records: Arc::clone(&store),
        answer_delay: Duration::from_millis(50),
        ..FaultyStore::default()
    });
    let node = limits(&delayed, QuotasSettings::default());
    let ada = subject("ada");
    drop(node.enter(&ada, 1).await.unwrap());
    while !store.list(SHARES_PREFIX).await.unwrap().entries.is_empty() {
        sleep(delayed.answer_delay / 10).await;
    }
    let other = limits(&store, QuotasSettings::default());
    let _permit = other.enter(&ada, 1).await.unwrap();
    assert!(node.try_enter(&ada, 1).unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn contended_settlement_grants_no_share() {
    let store = Arc::<MemoryStore>::default();
    let other = limits(&store, QuotasSettings::default());
    let ada = subject("ada");
    let _permit = other.enter(&ada, 1).await.unwrap();
    let contended = Arc::new(FaultyStore {
        records: store,
        is_contended: true.into(),
        ..FaultyStore::default()
    });
    let settings = QuotasSettings {
        wait: Duration::from_secs(30),
        ..QuotasSettings::default()
    };
    assert!(limits(&contended, settings).enter(&ada, 1).await.is_err());
}
