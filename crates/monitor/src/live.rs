//! Live reports as JSON. Each is computed and encoded once a tick, however many read it. A stream has no task and no buffer: it
//! fetches the current report when its reader is ready for one, so a slow reader only skips some.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use peer_requests::Kind;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::activity::{self, NodeReport};
use crate::api::HistoryRange;
use crate::cache::TickCache;
use crate::requests::{NodeResponses, ReadActivity, ReadHistory};
use crate::{Monitor, Scope, history};

/// The maximum number of concurrent streams per node.
pub const STREAMS_MAX: usize = 256;

const TICK: Duration = Duration::from_secs(2);
const TICKS_PER_HISTORY: u32 = 3;
/// A stream ends after this time, so that its reader has to present a valid credential again.
const STREAM_LIFETIME: Duration = Duration::from_mins(1);

/// The reports of the current tick.
#[derive(Debug)]
pub(crate) struct Live {
    started: Instant,
    streams: Arc<Semaphore>,
    reports: TickCache<(), Arc<NodeResponses<NodeReport>>>,
    activities: TickCache<Scope, Bytes>,
    histories: TickCache<(Scope, HistoryRange), Bytes>,
}

impl Live {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            reports: TickCache::default(),
            activities: TickCache::default(),
            histories: TickCache::default(),
        }
    }

    pub(crate) fn tick(&self) -> u32 {
        u32::try_from(self.started.elapsed().as_millis() / TICK.as_millis())
            .expect("a node runs for less than 272 years")
    }
}

impl Monitor {
    /// The [`Activity`](crate::api::Activity) of a scope.
    pub async fn activity(&self, scope: &Scope) -> Bytes {
        let tick = self.live.tick();
        let gather = async {
            Arc::new(
                self.gather(ReadActivity, async { self.node_report() })
                    .await,
            )
        };
        let merge = async {
            let reports = self.live.reports.get(tick, (), Box::pin(gather)).await;
            let mut merged = activity::merge(&reports, scope);
            self.add_settings(&mut merged);
            merged.gaps.extend(self.departed_nodes());
            if *scope == Scope::Cluster {
                self.add_nodes(&mut merged, &reports);
            }
            encode(&merged)
        };
        self.live
            .activities
            .get(tick, scope.clone(), Box::pin(merge))
            .await
    }

    /// The [`CallHistory`](crate::api::CallHistory) of a scope.
    pub async fn history(&self, scope: &Scope, range: HistoryRange) -> Bytes {
        let merge = async {
            let kind = if range.is_saved() {
                Kind::SearchCalls
            } else {
                Kind::ReadHistory
            };
            let request = ReadHistory {
                scope: scope.clone(),
                range,
            };
            let peers = self.control.peers.within(kind.timeout()).ask_all(&request);
            let mut parts =
                NodeResponses::gather(&self.control, peers, self.history_here(scope, range)).await;
            parts.down.extend(self.departed_nodes());
            encode(&history::merge(parts, range))
        };
        self.live
            .histories
            .get(self.live.tick(), (scope.clone(), range), Box::pin(merge))
            .await
    }

    /// Streams named reports: `activity`, and `history` if a range is given. Returns `None` if [`STREAMS_MAX`] streams
    /// are already open.
    pub fn follow(
        self: Arc<Self>,
        scope: Scope,
        range: Option<HistoryRange>,
    ) -> Option<impl Stream<Item = (&'static str, Bytes)> + Send + use<>> {
        let permit = Arc::clone(&self.live.streams).try_acquire_owned().ok()?;
        let state = (self, scope, permit, None);
        let ticks = stream::unfold(
            state,
            move |(monitor, scope, permit, last): (_, _, _, Option<u32>)| async move {
                if let Some(last) = last {
                    tokio::time::sleep_until(monitor.live.started + TICK * (last + 1)).await;
                }
                let tick = monitor.live.tick();
                let mut reports = vec![("activity", monitor.activity(&scope).await)];
                let is_due =
                    last.is_none_or(|last| last / TICKS_PER_HISTORY < tick / TICKS_PER_HISTORY);
                if let Some(range) = range.filter(|_| is_due) {
                    reports.push(("history", monitor.history(&scope, range).await));
                }
                Some((stream::iter(reports), (monitor, scope, permit, Some(tick))))
            },
        );
        Some(
            ticks
                .flatten()
                .take_until(tokio::time::sleep(STREAM_LIFETIME)),
        )
    }
}

fn encode(report: &impl Serialize) -> Bytes {
    let json = serde_json::to_vec(report).expect("the keys of all maps are text or numbers");
    json.into()
}
