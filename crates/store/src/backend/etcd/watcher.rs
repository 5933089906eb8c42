//! An etcd watch that survives server failures, reconnects and compactions.
//!
//! The watch resumes after the last revision that it reported. If etcd no longer has the following changes, because it
//! compacted them or its history was replaced, all records are reread and reported as a [`WatchEvent::Reset`]. A silent
//! server is asked for a progress message. The watch fails over to the next member if there is no response, or if the
//! member's client was replaced or removed.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{WatchOptions, WatchResponse, WatchResponseStream, WatchStream};
use parking_lot::Mutex;
use support::Backoff;
use support::failure_log::FailureSummary;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until, timeout, timeout_at};

use super::Cluster;
use crate::etcd::{Fault, FaultKind, Member, range_end};
use crate::{Change, Entry, Epoch, Error, Revision, WatchEvent};

/// Initial delay of the exponential backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(25);

#[derive(Debug, Clone, Copy)]
pub(super) struct WatchTimeouts {
    /// How often a silent server is asked for a progress message.
    pub(super) progress_interval: Duration,
    /// After how long without any message a server counts as failed.
    pub(super) silence_max: Duration,
    /// Maximum delay between attempts.
    pub(super) backoff_max: Duration,
}

/// When a watch last received a response.
#[derive(Debug)]
pub(super) struct LastResponse(Mutex<Instant>);

impl Default for LastResponse {
    fn default() -> Self {
        Self(Mutex::new(Instant::now()))
    }
}

impl LastResponse {
    fn renew(&self) {
        *self.0.lock() = Instant::now();
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.0.lock().elapsed()
    }
}

pub(super) struct Watcher {
    cluster: Arc<Cluster>,
    timeouts: WatchTimeouts,
    prefix: String,
    /// All changes up to this revision are reported.
    after: Revision,
    sender: mpsc::Sender<WatchEvent>,
    last_response: Arc<LastResponse>,
    /// The epoch in which `after` was read.
    epoch: Epoch,
    /// A change that was reported at `after`.
    last_change: Option<Change>,
    backoff: Backoff,
    /// Whether the watch has failed since its last response.
    is_failing: bool,
}

/// Why a stream of events ended.
enum StreamEnd {
    /// The receiver was dropped.
    ReceiverDropped,
    /// The next changes are not available any more.
    HistoryLost(String),
    /// The member's client was replaced or removed.
    Retired,
    /// The server failed, went silent or rejected the watch.
    Server(String),
}

impl Watcher {
    pub(super) fn new(
        cluster: Arc<Cluster>,
        timeouts: WatchTimeouts,
        prefix: String,
        after: Revision,
        sender: mpsc::Sender<WatchEvent>,
        last_response: Arc<LastResponse>,
    ) -> Self {
        Self {
            epoch: cluster.history.epoch(),
            cluster,
            timeouts,
            prefix,
            after,
            sender,
            last_response,
            last_change: None,
            backoff: Backoff::capped(BACKOFF_MIN, timeouts.backoff_max),
            is_failing: false,
        }
    }

    /// Follows the cluster until the receiver is dropped.
    pub(super) async fn run(mut self) {
        let cluster = Arc::clone(&self.cluster);
        let mut index = cluster.members.preferred();
        loop {
            let member = cluster.members.at(index);
            match self.follow(&member).await {
                StreamEnd::ReceiverDropped => return,
                StreamEnd::Retired => index = cluster.members.preferred(),
                StreamEnd::HistoryLost(why) => {
                    tracing::info!(
                        why,
                        prefix = self.prefix,
                        "reading all records of the config store again"
                    );
                    if self.relist().await.is_err() {
                        return;
                    }
                }
                StreamEnd::Server(why) => {
                    index += 1;
                    self.pause(&member.url, &why).await;
                }
            }
            metrics::counter!("hearth_store_watch_reconnects_total").increment(1);
        }
    }

    /// Follows one member for as long as it responds.
    async fn follow(&mut self, member: &Member) -> StreamEnd {
        let silence_max = self.timeouts.silence_max;
        let mut retired = pin!(member.retired());
        let opened = tokio::select! {
            () = &mut retired => return StreamEnd::Retired,
            opened = timeout(silence_max, self.open(member)) => opened,
        };
        let stream = match opened {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                let fault = Fault::of(&error);
                if fault.kind == FaultKind::Token {
                    member.forget_token().await;
                }
                return StreamEnd::Server(fault.why);
            }
            Err(_) => return StreamEnd::Server(format!("no answer within {silence_max:?}")),
        };
        // Verify after opening the stream, because etcd cannot be replaced later without closing it.
        if let Err(error) = self.verify_history().await {
            return StreamEnd::Server(error.to_string());
        }
        let (mut requests, mut responses) = stream.split();
        let mut assembler = CommitAssembler::default();
        let mut deadline = Instant::now() + silence_max;
        let mut progress = interval_at(
            Instant::now() + self.timeouts.progress_interval,
            self.timeouts.progress_interval,
        );
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let response = tokio::select! {
                biased;
                () = self.cluster.history.ended(self.epoch) => return StreamEnd::HistoryLost("etcd has another history".to_owned()),
                () = &mut retired => return StreamEnd::Retired,
                response = message(&mut responses) => match response {
                    Ok(response) => response,
                    Err(why) => return StreamEnd::Server(why),
                },
                _ = progress.tick() => {
                    self.cluster.export_staleness();
                    match timeout_at(deadline, requests.request_progress()).await {
                        Ok(Err(error)) => return StreamEnd::Server(error.to_string()),
                        Ok(Ok(())) | Err(_) => continue,
                    }
                }
                () = sleep_until(deadline) => return StreamEnd::Server(format!("silent for {silence_max:?}")),
            };
            self.last_response.renew();
            self.cluster.members.record_answer();
            self.cluster.export_staleness();
            if let Err(ended) = self.apply_response(member, response, &mut assembler).await {
                return ended;
            }
            // Reset the deadline after sending, so that a slow receiver does not count as a silent server.
            deadline = Instant::now() + silence_max;
        }
    }

    async fn open(&self, member: &Member) -> Result<WatchStream, etcd_client::Error> {
        // Start at `after` instead of the next revision, because etcd 3.5 sends no progress messages for a start in
        // the future. 0 would mean the current revision.
        let start = i64::try_from(self.after.0).unwrap_or(i64::MAX).max(1);
        let key = self.cluster.full_key(&self.prefix);
        let options = WatchOptions::new()
            .with_range(range_end(key.as_bytes()))
            .with_start_revision(start)
            .with_fragment();
        member.watches().await?.watch(key, Some(options)).await
    }

    /// Processes one message, and reports the commits that it completes.
    async fn apply_response(
        &mut self,
        member: &Member,
        response: WatchResponse,
        assembler: &mut CommitAssembler,
    ) -> Result<(), StreamEnd> {
        if response.canceled() {
            if response.compact_revision() > 0 {
                return Err(StreamEnd::HistoryLost(format!(
                    "etcd compacted everything up to revision {}",
                    response.compact_revision()
                )));
            }
            // An expired token also cancels a watch like this.
            member.forget_token().await;
            return Err(StreamEnd::Server(format!(
                "the watch was refused: {}",
                response.cancel_reason()
            )));
        }
        self.cluster.record_header(response.header());
        if std::mem::take(&mut self.is_failing)
            && let Some(seconds) = self.cluster.outage.lock().reset(Instant::now())
        {
            tracing::info!(
                member = member.url,
                seconds,
                "the config store is reachable again"
            );
        }
        self.backoff.reset();
        let events = response.events().iter().filter_map(|event| {
            let record = event.kv()?;
            let key = self.cluster.strip_root(record.key())?.to_owned();
            let revision = Revision(u64::try_from(record.mod_revision()).unwrap_or_default());
            let value = || bytes::Bytes::copy_from_slice(record.value());
            // Compared as a number: the client's own accessor panics on a kind it does not know.
            let change = match event.0.r#type {
                0 => Change::Put(Entry {
                    key,
                    value: value(),
                    revision,
                }),
                _ => Change::Deleted(key),
            };
            Some((revision, change))
        });
        let commits = assembler.add(events, response.0.fragment);
        for (revision, changes) in commits {
            // A commit is never reported twice, whatever the server sends.
            if revision > self.after {
                self.last_change = changes.last().cloned();
                self.send_event(WatchEvent::Changes { revision, changes })
                    .await?;
                self.after = revision;
            }
        }
        Ok(())
    }

    /// Ends the epoch if etcd lacks what the node knows. This watch may know more than the node's last checkpoint.
    async fn verify_history(&self) -> Result<(), Error> {
        let cluster = &self.cluster;
        let history = &self.cluster.history;
        let compare = |known| cluster.compare_history(known);
        let revision = history.verify_with(compare).await?;
        let is_kept = match &self.last_change {
            _ if revision < self.after => false,
            Some(change) => cluster.has_change(self.after, change).await?,
            None => true,
        };
        if !is_kept {
            let why = format!("it lacks what it reported at revision {}", self.after.0);
            history.end_epoch(self.epoch, &why);
        }
        Ok(())
    }

    /// Reads and reports all records. Retries until that succeeds.
    async fn relist(&mut self) -> Result<(), StreamEnd> {
        metrics::counter!("hearth_store_watch_relists_total").increment(1);
        let time = self.cluster.members.operation_timeout();
        loop {
            self.epoch = self.cluster.history.epoch();
            match self.cluster.list(&self.prefix, time).await {
                Ok(listing) => {
                    self.last_response.renew();
                    self.last_change = None;
                    self.after = listing.revision;
                    return self.send_event(WatchEvent::Reset(listing)).await;
                }
                Err(error) => self.pause("all members", &error.to_string()).await,
            }
        }
    }

    async fn send_event(&self, event: WatchEvent) -> Result<(), StreamEnd> {
        self.sender
            .send(event)
            .await
            .map_err(|_| StreamEnd::ReceiverDropped)
    }

    /// Logs a failure, and waits before the next attempt.
    async fn pause(&mut self, member: &str, why: &str) {
        self.cluster.export_staleness();
        self.is_failing = true;
        let due = self.cluster.outage.lock().record(Instant::now());
        if let Some(FailureSummary { times, seconds }) = due {
            tracing::warn!(
                member,
                why,
                prefix = self.prefix,
                times,
                seconds,
                "the config store is unreachable; using this node's copy of the records, retrying"
            );
        } else {
            tracing::debug!(
                member,
                why,
                prefix = self.prefix,
                "watch of the config store failed"
            );
        }
        self.backoff.sleep().await;
        self.cluster.export_staleness();
    }
}

async fn message(responses: &mut WatchResponseStream) -> Result<WatchResponse, String> {
    match responses.message().await {
        Ok(Some(response)) => Ok(response),
        Ok(None) => Err("the server ended the watch".to_owned()),
        Err(error) => Err(Fault::of(&error).why),
    }
}

/// Groups events into commits. A message has whole commits, except that a fragment may end within one.
#[derive(Debug, Default)]
struct CommitAssembler {
    /// The commit that the last fragment ended in.
    unfinished: Option<(Revision, Vec<Change>)>,
}

impl CommitAssembler {
    fn add(
        &mut self,
        events: impl Iterator<Item = (Revision, Change)>,
        is_fragment: bool,
    ) -> Vec<(Revision, Vec<Change>)> {
        let mut commits: Vec<_> = self.unfinished.take().into_iter().collect();
        for (revision, change) in events {
            match commits.last_mut() {
                Some((last, changes)) if *last == revision => changes.push(change),
                _ => commits.push((revision, vec![change])),
            }
        }
        if is_fragment {
            self.unfinished = commits.pop();
        }
        for (_, changes) in &mut commits {
            changes.sort_by(|a, b| a.key().cmp(b.key()));
        }
        commits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deleted(revision: u64, key: &str) -> (Revision, Change) {
        (Revision(revision), Change::Deleted(key.into()))
    }

    fn keys(commits: &[(Revision, Vec<Change>)]) -> Vec<(u64, Vec<&str>)> {
        commits
            .iter()
            .map(|(revision, changes)| (revision.0, changes.iter().map(Change::key).collect()))
            .collect()
    }

    #[test]
    fn events_of_one_revision_form_one_commit() {
        let mut assembler = CommitAssembler::default();
        let commits = assembler.add(
            [deleted(3, "b"), deleted(3, "a"), deleted(4, "a")].into_iter(),
            false,
        );
        assert_eq!(keys(&commits), [(3, vec!["a", "b"]), (4, vec!["a"])]);
        assert!(assembler.add(std::iter::empty(), false).is_empty());
    }

    #[test]
    fn fragmented_commit_is_reported_whole() {
        let mut assembler = CommitAssembler::default();
        let commits = assembler.add([deleted(3, "a"), deleted(4, "c")].into_iter(), true);
        assert_eq!(keys(&commits), [(3, vec!["a"])]);
        assert!(
            assembler
                .add([deleted(4, "b")].into_iter(), true)
                .is_empty()
        );
        let commits = assembler.add([deleted(4, "a"), deleted(5, "a")].into_iter(), false);
        assert_eq!(keys(&commits), [(4, vec!["a", "b", "c"]), (5, vec!["a"])]);
    }

    #[test]
    fn commit_ending_with_its_fragment_waits_for_next_message() {
        let mut assembler = CommitAssembler::default();
        assert!(
            assembler
                .add([deleted(3, "a")].into_iter(), true)
                .is_empty()
        );
        let commits = assembler.add([deleted(4, "a")].into_iter(), false);
        assert_eq!(keys(&commits), [(3, vec!["a"]), (4, vec!["a"])]);
    }
}
