//! Remembers which periodic tasks keep failing, for `hearth doctor`. Like the metrics, the table belongs to the process,
//! so that a task needs no handle to report.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::text::truncate_middle;
use tokio::time::Instant;

const ERROR_CHARS_MAX: usize = 600;

/// At most one entry for each [`TaskStatus`], by its ID.
static FAILING: Mutex<BTreeMap<u64, FailingTask>> = Mutex::new(BTreeMap::new());
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// The periodic tasks that report their results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    AccountSweep,
    ArchiveSweep,
    /// Lists the backup destination.
    BackupProbe,
    /// Checks that the backups of volumes still exist.
    BackupAudit,
    DeadLetterSweep,
    EventKeySweep,
    ExecutionSweep,
    ImageSweep,
    /// Fails while deliveries cannot read their large payloads.
    JobBlobRead,
    JobBlobSweep,
    QueueAudit,
    /// Fails while the audit finds that the queue differs from its counts.
    QueueDrift,
    Volumes,
    Workflows,
}

/// Reports the results of one task. Dropping it forgets the task's failures.
#[derive(Debug)]
pub struct TaskStatus {
    id: u64,
    task: Task,
}

/// A task whose last run failed.
#[derive(Debug, Clone)]
pub struct FailingTask {
    pub task: Task,
    /// The last error.
    pub error: String,
    /// The time from the first to the last of the consecutive failures; zero after a single one.
    pub lasted: Duration,
    pub last_failed_at: Instant,
}

impl TaskStatus {
    /// Registers a task that has not failed yet.
    pub fn new(task: Task) -> Self {
        let id = NEXT_ID.fetch_add(1, Relaxed);
        Self { id, task }
    }

    /// Records the result of a run.
    pub fn observe<T>(&self, result: &Result<T, impl Display>) {
        match result {
            Ok(_) => self.clear(),
            Err(error) => self.fail(error),
        }
    }

    /// Records a failed run.
    pub fn fail(&self, error: impl Display) {
        let error = truncate_middle(&error.to_string(), ERROR_CHARS_MAX);
        let now = Instant::now();
        let mut failing = FAILING.lock();
        let lasted = failing.get(&self.id).map_or(Duration::ZERO, |earlier| {
            earlier.lasted + now.duration_since(earlier.last_failed_at)
        });
        let entry = FailingTask {
            task: self.task,
            error,
            lasted,
            last_failed_at: now,
        };
        failing.insert(self.id, entry);
    }

    /// Forgets the failures, after a success or because the task has nothing to do.
    pub fn clear(&self) {
        FAILING.lock().remove(&self.id);
    }
}

impl Drop for TaskStatus {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Lists the tasks whose last run failed.
pub fn failing_tasks() -> Vec<FailingTask> {
    FAILING.lock().values().cloned().collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_are_timed_until_a_success_or_the_end_of_the_task() {
        let listed = || {
            let own = failing_tasks()
                .into_iter()
                .find(|failing| failing.task == Task::ImageSweep)?;
            Some((own.error, own.lasted.as_secs()))
        };
        let status = TaskStatus::new(Task::ImageSweep);
        for (result, expected) in [
            (Err("a"), Some(0)),
            (Err("b"), Some(30)),
            (Err("c"), Some(60)),
            (Ok(()), None),
            (Err("d"), Some(0)),
        ] {
            status.observe(&result);
            advance(Duration::from_secs(30)).await;
            assert_eq!(listed(), result.err().map(str::to_owned).zip(expected));
        }
        drop(status);
        assert_eq!(listed(), None);
    }
}
