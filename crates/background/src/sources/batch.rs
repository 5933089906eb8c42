//! Processes one batch of SQS messages: receive, filter, invoke, delete.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use actors::calls::Trigger;
use actors::invoker::StartGate;
use actors::results::ResultCounts;
use boxed_async::boxed_async;
use futures_util::{StreamExt, future, stream};
use protocol::{Effect, ErrorCode, Failure};
use support::Backoff;
use tokio::time::Instant;

use super::message::{self, Message};
use super::meters::Meters;
use super::poller::Source;
use super::sqs::{Queue, REQUEST_MESSAGES_MAX};
use super::target::Target;

/// The backoff for retrying a rejected invocation.
const RETRY_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(100), Duration::from_secs(5));

/// The minimum interval between polls of an empty queue, for servers without long polling.
const EMPTY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Concurrent requests that delete the messages of a batch.
const DELETIONS_MAX: usize = 8;

/// Receives and deletes the messages of a mapping.
#[derive(Clone)]
pub(super) struct Consumer {
    pub(super) source: Arc<Source>,
    pub(super) queue: Arc<Queue>,
    pub(super) meters: Arc<Meters>,
}

/// Received messages that passed the filters, in the order of the queue.
pub(super) struct Batch {
    consumer: Consumer,
    target: Target,
    messages: Vec<Message>,
    /// Whether the last request got all the messages that it asked for.
    pub(super) has_backlog: bool,
}

impl Consumer {
    pub(super) fn target(&self) -> Result<Target, String> {
        let Source {
            node,
            mapping,
            settings,
            ..
        } = &*self.source;
        Target::resolve(&node.registry(), mapping, settings)
    }

    /// Receives until the batch is full, its window has passed, or the source is stopped. The batch may be empty.
    pub(super) async fn receive(self, target: Target) -> Result<Batch, String> {
        let stop = self.source.stop.clone();
        let mut batch = Batch {
            consumer: self,
            target,
            messages: Vec::new(),
            has_backlog: false,
        };
        match stop.run_until_cancelled(batch.fill()).await {
            Some(Err(error)) if batch.is_empty() => return Err(error),
            Some(Err(error)) => batch.consumer.meters.report_failure("receive", &error),
            Some(Ok(())) | None => {}
        }
        Ok(batch)
    }

    /// Deletes messages, and counts them. One that cannot be deleted is delivered again.
    async fn delete(&self, messages: &[Message], outcome: &'static str) {
        let requests: Vec<_> = messages
            .chunks(REQUEST_MESSAGES_MAX)
            .map(|chunk| self.queue.delete(chunk))
            .collect();
        let mut results = stream::iter(requests).buffer_unordered(DELETIONS_MAX);
        while let Some(result) = results.next().await {
            if let Err(error) = result {
                self.meters.report_failure("delete", &error);
            }
        }
        self.meters.count(outcome, messages.len());
    }
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    async fn fill(&mut self) -> Result<(), String> {
        let poll_wait = Duration::from_secs(
            self.consumer
                .source
                .settings
                .event_sources
                .poll_wait
                .as_secs(),
        );
        let window = self.target.window();
        self.receive_once(poll_wait, window).await?;
        let closes_at = Instant::now() + window;
        loop {
            let left = closes_at.saturating_duration_since(Instant::now());
            let len = self.messages.len();
            let is_full =
                len >= self.target.batch_size() || self.target.fitting(&self.messages) < len;
            if len == 0 || is_full || left.is_zero() {
                return Ok(());
            }
            self.receive_once(left.min(poll_wait), left).await?;
        }
    }

    async fn receive_once(&mut self, wait: Duration, window_left: Duration) -> Result<(), String> {
        let count = (self.target.batch_size() - self.messages.len()).min(REQUEST_MESSAGES_MAX);
        let started_at = Instant::now();
        let received = self.consumer.queue.receive(count, wait, window_left).await;
        let received = received.map_err(|error| error.to_string())?;
        self.has_backlog = received.len() >= count;
        if received.is_empty() {
            tokio::time::sleep_until(started_at + EMPTY_POLL_INTERVAL).await;
            return Ok(());
        }
        // The mapping may have changed during the wait, and an outdated filter would delete wanted messages.
        self.target = self.consumer.target()?;
        let (passed, filtered): (Vec<_>, Vec<_>) = received
            .into_iter()
            .partition(|message| message.passes(&self.target.filters));
        self.messages.extend(passed);
        self.consumer.delete(&filtered, "filtered").await;
        Ok(())
    }

    /// Invokes the function, more than once if the messages exceed one payload, and deletes those that it processed. Returns whether
    /// all invocations succeeded.
    pub(super) async fn process(mut self) -> bool {
        let visibility = self.consumer.queue.visibility_timeout();
        let timeout = self.target.function.limits().timeout;
        let mut hidden_until = Instant::now() + visibility;
        let mut longest_part = Duration::ZERO;
        let mut has_succeeded = true;
        while !self.is_empty() {
            let began_at = Instant::now();
            let hidden_for = hidden_until.saturating_duration_since(began_at);
            // If an extension failed, a part runs only if it is likely to end before the queue delivers it again.
            if hidden_for < timeout.min(longest_part * 2) {
                break;
            }
            let len = self.target.fitting(&self.messages).max(1);
            let part: Vec<_> = self.messages.drain(..len).collect();
            // A later attempt could still run when the queue delivers the messages again.
            let retry_until = began_at + hidden_for.min(visibility).saturating_sub(timeout);
            // The remaining messages must stay hidden during both this invocation and their own.
            let extension = visibility.max(timeout) * 2;
            let (failed, is_extended) = future::join(
                self.process_part(part, retry_until),
                self.hide_remaining(extension),
            )
            .await;
            if is_extended {
                hidden_until = began_at + extension;
            }
            longest_part = longest_part.max(began_at.elapsed());
            has_succeeded &= failed.is_some();
            if failed != Some(0) && self.target.mapping.queue.is_fifo() {
                // The remaining messages must not overtake the failed ones.
                break;
            }
        }
        self.consumer.meters.count("failed", self.messages.len());
        has_succeeded
    }

    /// Invokes the function once, and deletes the messages that it processed. Returns how many it reported as failed; `None` if the
    /// invocation failed.
    async fn process_part(&self, mut part: Vec<Message>, retry_until: Instant) -> Option<usize> {
        let meters = &self.consumer.meters;
        let len = part.len();
        let count_repeated = |messages: &[Message]| {
            messages
                .iter()
                .filter(|message| message.is_repeated)
                .count()
        };
        let repeated = count_repeated(&part);
        let outcome = self.invoke(&part, retry_until).await;
        match &outcome {
            Ok(failed) => part.retain(|message| !failed.contains(&message.id)),
            Err(error) => {
                meters.report_failure("invoke", error);
                part.clear();
            }
        }
        // As with jobs, a failed first attempt does not count.
        let counts = ResultCounts {
            succeeded: part.len() as u64,
            failed: (repeated - count_repeated(&part)) as u64,
            dead_letters: 0,
        };
        let error = outcome.as_ref().err().map(ToString::to_string);
        let error = error
            .as_deref()
            .unwrap_or("the function reported the message as failed");
        meters.record_results(counts, (counts.failed > 0).then_some(error));
        self.consumer.delete(&part, "succeeded").await;
        let failed = len - part.len();
        meters.count("failed", failed);
        outcome.is_ok().then_some(failed)
    }

    /// Extends the visibility timeout of the messages that wait for a later invocation. Returns whether that succeeded.
    async fn hide_remaining(&self, time: Duration) -> bool {
        let outcome = self.consumer.queue.hide(&self.messages, time).await;
        if let Err(error) = &outcome {
            self.consumer.meters.report_failure("extend", error);
        }
        outcome.is_ok()
    }

    /// Returns the ids of the messages that the function reports as failed.
    async fn invoke(
        &self,
        messages: &[Message],
        retry_until: Instant,
    ) -> Result<HashSet<String>, String> {
        let Source { node, stop, .. } = &*self.consumer.source;
        let payload = message::event(messages);
        let mut backoff = RETRY_BACKOFF;
        loop {
            let request = self.target.request(payload.clone());
            let failure = match node.invoke_job(request, &BatchGate).await {
                Ok(completed) if self.target.mapping.reports_item_failures => {
                    return message::failed_ids(completed.reply.body.expect_whole(), messages);
                }
                Ok(_) => return Ok(HashSet::new()),
                Err(failed) => failed.failure,
            };
            let pause = backoff.next_pause();
            let is_retried = failure.effect == Effect::Refused
                && !matches!(
                    failure.code,
                    ErrorCode::PayloadTooLarge | ErrorCode::FunctionNotFound
                )
                && Instant::now() + pause < retry_until;
            if !is_retried
                || stop
                    .run_until_cancelled(tokio::time::sleep(pause))
                    .await
                    .is_none()
            {
                return Err(failure.message);
            }
        }
    }
}

/// The start gate for an SQS batch, which stores no attempts and has not yet passed the rate and concurrency limits.
struct BatchGate;

#[boxed_async]
impl StartGate for BatchGate {
    async fn start(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn is_stored(&self) -> bool {
        false
    }

    fn is_admitted(&self) -> bool {
        false
    }

    fn trigger(&self) -> Trigger<'_> {
        Trigger::Sqs
    }
}
