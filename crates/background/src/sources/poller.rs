//! Polls one mapping: decides how many batches are received and processed at a time.

use std::sync::Arc;
use std::time::Duration;

use actors::results::ResultCounts;
use config::Settings;
use protocol::EventSourceMapping;
use support::Backoff;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::batch::{Batch, Consumer};
use super::meters::Meters;
use super::{Queue, SqsApi};
use crate::node::Node;

/// The maximum number of concurrent receives. An idle queue uses one.
const RECEIVERS_MAX: usize = 5;

/// Failures reduce the concurrency to no less than this.
const CONCURRENCY_MIN: usize = 2;

/// The backoff after failed requests.
const BACKOFF: Backoff = Backoff::capped(Duration::from_millis(250), Duration::from_secs(20));

/// How often the queue's visibility timeout is read again.
const REOPEN_INTERVAL: Duration = Duration::from_mins(1);

/// A mapping, and what its poller needs.
pub(super) struct Source {
    pub(super) settings: Arc<Settings>,
    pub(super) node: Arc<dyn Node>,
    pub(super) sqs: Arc<dyn SqsApi>,
    /// The mapping when polling began. Its id and queue never change.
    pub(super) mapping: Arc<EventSourceMapping>,
    /// Stops receiving. Messages that were already received are still processed.
    pub(super) stop: CancellationToken,
}

struct Poller {
    source: Arc<Source>,
    meters: Arc<Meters>,
    /// The consumer, and when its queue was looked up.
    consumer: Option<(Consumer, Instant)>,
    receiving: JoinSet<Result<Batch, String>>,
    /// Each task returns whether its invocation succeeded.
    processing: JoinSet<bool>,
    receivers: usize,
    /// The limit on batches being received or processed. A success adds one, and a failure halves it.
    concurrency: usize,
    backoff: Backoff,
    paused_until: Option<Instant>,
    /// Whether the last attempt to receive failed.
    has_failed: bool,
}

/// Polls until the source is stopped and all received messages are processed.
pub(super) async fn run(source: Source) {
    let stop = source.stop.clone();
    let mapping = Arc::clone(&source.mapping);
    tracing::info!(space = %mapping.space, mapping = %mapping.uuid, queue = %mapping.queue, "polling started");
    let mut poller = Poller {
        meters: Arc::new(Meters::new(Arc::clone(&source.node), Arc::clone(&mapping))),
        source: Arc::new(source),
        consumer: None,
        receiving: JoinSet::new(),
        processing: JoinSet::new(),
        receivers: 1,
        concurrency: usize::MAX,
        backoff: BACKOFF,
        paused_until: None,
        has_failed: false,
    };
    while stop.run_until_cancelled(poller.step()).await.is_some() {}
    while let Some(received) = poller.receiving.join_next().await {
        if let Ok(Ok(batch)) = received {
            poller.on_batch(batch);
        }
    }
    while poller.processing.join_next().await.is_some() {}
    tracing::info!(space = %mapping.space, mapping = %mapping.uuid, "polling stopped");
}

impl Poller {
    /// Starts receives up to the concurrency limit, and handles the next result. Cancel safe.
    async fn step(&mut self) {
        if self.paused_until.is_none()
            && let Err(error) = self.start_receivers().await
        {
            self.back_off(&error);
        }
        let resume = tokio::time::sleep_until(self.paused_until.unwrap_or_else(Instant::now));
        tokio::select! {
            Some(received) = self.receiving.join_next() => match received {
                Ok(Ok(batch)) => self.on_batch(batch),
                Ok(Err(error)) => self.back_off(&error),
                Err(panic) => self.back_off(&panic.to_string()),
            },
            Some(succeeded) = self.processing.join_next() => {
                self.concurrency = match succeeded {
                    Ok(true) => self.concurrency.saturating_add(1),
                    _ => (self.concurrency / 2).max(CONCURRENCY_MIN),
                };
            }
            () = resume, if self.paused_until.is_some() => self.paused_until = None,
        }
    }

    async fn start_receivers(&mut self) -> Result<(), String> {
        let consumer = self.consumer().await?;
        // Without a target nothing is received, since each receipt brings a message closer to its dead-letter queue.
        let target = consumer.target()?;
        self.concurrency = match target.concurrency_max() {
            0 => return Err("the function's reserved concurrency is 0".to_owned()),
            max => self.concurrency.min(max),
        };
        let room = self.concurrency.saturating_sub(self.processing.len());
        while self.receiving.len() < self.receivers.min(room) {
            self.receiving
                .spawn(consumer.clone().receive(target.clone()));
        }
        Ok(())
    }

    async fn consumer(&mut self) -> Result<Consumer, String> {
        // A slow lookup must not delay batches that are being received.
        if let Some((consumer, opened_at)) = &self.consumer
            && (opened_at.elapsed() < REOPEN_INTERVAL || !self.receiving.is_empty())
        {
            return Ok(consumer.clone());
        }
        let Source { sqs, mapping, .. } = &*self.source;
        let queue = Queue::open(Arc::clone(sqs), &mapping.space, &mapping.queue).await;
        let consumer = Consumer {
            source: Arc::clone(&self.source),
            queue: Arc::new(queue.map_err(|error| error.to_string())?),
            meters: Arc::clone(&self.meters),
        };
        self.consumer = Some((consumer.clone(), Instant::now()));
        Ok(consumer)
    }

    fn on_batch(&mut self, batch: Batch) {
        self.backoff.reset();
        // An empty queue has no other success that could show the recovery.
        if std::mem::take(&mut self.has_failed) {
            self.meters.record_results(ResultCounts::SUCCESS, None);
        }
        self.receivers = if batch.has_backlog {
            (self.receivers + 1).min(RECEIVERS_MAX)
        } else {
            (self.receivers - 1).max(1)
        };
        if !batch.is_empty() {
            self.processing.spawn(batch.process());
        }
    }

    fn back_off(&mut self, error: &str) {
        self.meters.report_failure("receive", &error);
        self.meters
            .record_results(ResultCounts::FAILURE, Some(error));
        self.has_failed = true;
        self.receivers = 1;
        if self.paused_until.is_none() {
            self.paused_until = Some(Instant::now() + self.backoff.next_pause());
        }
    }
}

#[cfg(test)]
mod tests;
