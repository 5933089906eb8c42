//! Moves work off the node while the store marks it as drained, and accepts work again when the mark is removed.

use std::fmt::Display;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use actors::supervisor::RunningControlPlane;
use background::{Emitter, EventSources};
use catalog::drains::{PREFIX, mark_key};
use cluster::Members;
use config::Settings;
use config::settings::QueueBackend;
use protocol::NodeId;
use protocol::api::DrainProgress;
use store::{Change, Follower, Listing, Revision, Store, WatchEvent};
use support::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::stop::WORK_TIMEOUT;

/// A marker file in the data directory, which keeps a restarted node drained until it has read the store.
const FILE: &str = "drained";
/// How often a draining node checks whether its work has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a drained node looks for new work. The check reads a few counters.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// Backoff between attempts to copy code to peers.
const COPY_BACKOFF: Backoff = Backoff::capped(Duration::from_secs(1), Duration::from_secs(30));

/// Watches this node's drain mark in the store.
pub(super) struct Drainer {
    pub(super) settings: Arc<Settings>,
    pub(super) store: Arc<dyn Store>,
    pub(super) running: RunningControlPlane,
    pub(super) members: watch::Receiver<Arc<Members>>,
    pub(super) emitter: Arc<Emitter>,
    pub(super) event_sources: EventSources,
    /// Set once the handoff has finished. Pauses the scheduler and the event sources.
    pub(super) paused: watch::Sender<bool>,
}

/// Whether the node was drained when it last ran.
pub(super) fn was_drained(settings: &Settings) -> bool {
    settings.node.data_dir.join(FILE).exists()
}

impl Drainer {
    /// Keeps a node that was drained from taking work until the store says otherwise.
    pub(super) fn restore(&self) {
        if self.is_paused() {
            self.report(Revision(0), Some("the config store".to_owned()));
        }
    }

    /// Runs until dropped. Every new revision of the mark reruns the checks, so repeating the drain command gives a
    /// current result.
    pub(super) async fn run(self) {
        let key = mark_key(self.settings.node.name.as_str());
        let (listing, mut follower) = Follower::start(&self.store, PREFIX).await;
        let mut mark = find_mark(&listing, &key);
        loop {
            self.persist_mark(mark.is_some()).await;
            let known = mark;
            mark = tokio::select! {
                next = next_mark(&mut follower, &key, known) => next,
                never = self.apply(known) => never,
            };
        }
    }

    /// Drains or undrains the node, and then stays pending.
    async fn apply(&self, mark: Option<Revision>) -> Option<Revision> {
        match mark {
            Some(mark) => self.drain(mark).await,
            None => self.undrain(),
        }
        std::future::pending().await
    }

    async fn drain(&self, mark: Revision) {
        if !self.is_paused() {
            tracing::info!("node marked as drained, moving its work to other nodes");
            let until = Instant::now() + WORK_TIMEOUT;
            self.running.handoff.run_reversibly(until).await;
        }
        self.report(mark, Some("load balancers to notice".to_owned()));
        self.set_paused(true);
        sleep(self.settings.node.drain_delay).await;
        // Wait only for jobs that have already started. The node keeps forwarding new ones to peers, so waiting for
        // all jobs could take forever.
        let last_job = self.running.control.invoker.last_job_number();
        empty_and_watch(
            || self.remaining_work(last_job),
            || self.copy_code(),
            |waiting_for| self.report(mark, waiting_for),
        )
        .await;
    }

    fn undrain(&self) {
        self.running.handoff.set_drain(None);
        if self.set_paused(false) {
            tracing::info!("node undrained, taking work again");
        }
    }

    fn remaining_work(&self, last_job: u64) -> Option<String> {
        let instances = self.running.handoff.instances();
        let jobs = self.running.control.invoker.running_jobs_up_to(last_job);
        // Other nodes take over from a shared queue when this node stops.
        let queued = match self.settings.queue.backend_for(&self.settings.store) {
            QueueBackend::Etcd | QueueBackend::JetStream => 0,
            _ => self.emitter.queue().stats().waiting,
        };
        let mut work = Vec::new();
        work.extend((instances > 0).then(|| format!("instances ({instances})")));
        work.extend((jobs > 0).then(|| format!("running jobs ({jobs})")));
        work.extend((queued > 0).then(|| format!("deliveries in its own queue ({queued})")));
        work.extend(
            self.event_sources
                .has_batches()
                .then(|| "SQS batches".to_owned()),
        );
        (!work.is_empty()).then(|| work.join(", "))
    }

    async fn copy_code(&self) -> Result<(), blob_store::Error> {
        let peers = self.staying_peers();
        match self.running.control.catalog.packages() {
            Some(packages) => Box::pin(packages.evacuate(&peers)).await,
            None => Ok(()),
        }
    }

    fn staying_peers(&self) -> Vec<NodeId> {
        let members = Arc::clone(&self.members.borrow());
        let staying = members.values().filter(|member| {
            member.is_alive && !member.state.is_leaving && !member.state.is_draining
        });
        staying.map(|member| member.id.clone()).collect()
    }

    fn report(&self, mark: Revision, waiting_for: Option<String>) {
        self.running.handoff.set_drain(Some(DrainProgress {
            revision: mark.0,
            waiting_for,
        }));
    }

    fn is_paused(&self) -> bool {
        *self.paused.borrow()
    }

    /// Returns whether the state changed.
    fn set_paused(&self, is_paused: bool) -> bool {
        self.paused
            .send_if_modified(|paused| std::mem::replace(paused, is_paused) != is_paused)
    }

    async fn persist_mark(&self, is_drained: bool) {
        let path = self.settings.node.data_dir.join(FILE);
        let written = if is_drained {
            tokio::fs::write(&path, "").await
        } else {
            tokio::fs::remove_file(&path).await
        };
        if let Err(error) = written
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(path = %path.display(), %error, "noting the drain on disk failed");
        }
    }
}

/// Waits for the remaining work to finish and copies the code to peers. Then keeps reporting until dropped, because a
/// drained node still accepts events into its own queue.
async fn empty_and_watch<F, E>(
    remaining_work: impl Fn() -> Option<String>,
    copy_code: impl Fn() -> F,
    report: impl Fn(Option<String>),
) where
    F: Future<Output = Result<(), E>>,
    E: Display,
{
    while let Some(work) = remaining_work() {
        report(Some(work));
        sleep(POLL_INTERVAL).await;
    }
    report(Some("copies of its code".to_owned()));
    let mut backoff = COPY_BACKOFF;
    while let Err(error) = copy_code().await {
        report(Some(format!("copies of its code: {error}")));
        backoff.sleep().await;
    }
    let mut is_logged = false;
    loop {
        let work = remaining_work();
        if work.is_none() && !is_logged {
            is_logged = true;
            tracing::info!("node drained");
        }
        report(work);
        sleep(WATCH_INTERVAL).await;
    }
}

fn find_mark(listing: &Listing, key: &str) -> Option<Revision> {
    let entry = listing.entries.iter().find(|entry| entry.key == key);
    entry.map(|entry| entry.revision)
}

/// Waits until the mark differs from the known one.
async fn next_mark(
    follower: &mut Follower,
    key: &str,
    known: Option<Revision>,
) -> Option<Revision> {
    let mut mark = known;
    while mark == known {
        for event in follower.next().await {
            match event {
                WatchEvent::Reset(listing) => mark = find_mark(&listing, key),
                WatchEvent::Changes { changes, .. } => {
                    match changes.iter().find(|change| change.key() == key) {
                        Some(Change::Put(entry)) => mark = Some(entry.revision),
                        Some(Change::Deleted(_)) => mark = None,
                        None => {}
                    }
                }
            }
        }
    }
    mark
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_that_arrives_during_or_after_the_copy_is_reported() {
        let has_work = Cell::new(false);
        let reports = RefCell::new(Vec::<String>::new());
        let mut draining = std::pin::pin!(empty_and_watch(
            || has_work.get().then(|| "work".to_owned()),
            || {
                has_work.set(true);
                std::future::ready(Ok::<(), String>(()))
            },
            |work| reports.borrow_mut().push(work.unwrap_or_default()),
        ));
        for next in [false, true, false] {
            let limited = tokio::time::timeout(WATCH_INTERVAL * 2, draining.as_mut());
            limited.await.unwrap_err();
            has_work.set(next);
        }
        let mut reports = reports.take();
        reports.dedup();
        assert_eq!(reports, ["copies of its code", "work", "", "work"]);
    }
}
