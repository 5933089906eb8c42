//! The task that writes this node's changes to etcd. Only one transaction is in flight at a time, so concurrent callers
//! share a Raft proposal.

use std::collections::HashSet;
use std::time::Duration;

use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::{Instant, sleep};

use super::held::{TransactionRoom, UnwrittenChanges};
use super::shared::{Job, Shared, State, unavailable};
use super::transaction::{Changes, CommitError, CommitOutcome, OPS_MAX, Session, SessionStatus};
use crate::backend::Error;

/// Operations per transaction that are reserved for outcomes, so that new deliveries cannot starve them.
const ENDS_FIRST: usize = OPS_MAX / 2;
/// The longest time that a transaction waits for more callers.
const GATHER_FOR: Duration = Duration::from_millis(2);
/// The pause before a failed transaction is repeated.
const PAUSE: Duration = Duration::from_millis(100);

/// What one transaction changes.
#[derive(Debug)]
struct Transaction {
    status: SessionStatus,
    unwritten: UnwrittenChanges,
    jobs: Vec<Job>,
    changes: Changes,
}

/// The number of callers that shared the last transaction, and its duration.
type LastCommit = (usize, Duration);

impl Shared {
    /// Writes changes until the session is lost, and returns the reason.
    pub(super) async fn write(&self, session: &mut Session) -> String {
        let mut last: LastCommit = (0, Duration::ZERO);
        let mut outage = FailureLog::default();
        loop {
            self.gather(last).await;
            let began = Instant::now();
            let Some(mut transaction) = self.next(session) else {
                continue;
            };
            let callers = transaction.jobs.len();
            loop {
                let Transaction {
                    status,
                    changes,
                    unwritten,
                    ..
                } = &transaction;
                fault_point!("etcd.write.before_commit");
                if unwritten.dead > 0 {
                    fault_point!("etcd.death.before_commit");
                }
                let committed = session
                    .commit(&self.members, &self.keys, status, changes)
                    .await;
                match committed {
                    Ok(CommitOutcome::Written(revision)) => {
                        fault_point!("etcd.write.committed");
                        if unwritten.dead > 0 {
                            fault_point!("etcd.death.committed");
                        }
                        self.finish_written(transaction, revision);
                        break;
                    }
                    Ok(CommitOutcome::Refused) => match self.refuse_guarded(transaction) {
                        Some(rest) => transaction = rest,
                        None => break,
                    },
                    Ok(CommitOutcome::Lost) => {
                        return "others declared this node dead, or its session in etcd expired"
                            .to_owned();
                    }
                    Err(error) => {
                        if let Some(FailureSummary { times, seconds }) =
                            outage.record(Instant::now())
                        {
                            tracing::warn!(
                                why = error.why,
                                times,
                                seconds,
                                "writing the queue to etcd failed, retrying: events are answered with 503"
                            );
                        }
                        transaction = self.refuse_callers(transaction, &error);
                        sleep(PAUSE).await;
                    }
                }
            }
            if let Some(seconds) = outage.reset(Instant::now()) {
                tracing::info!(seconds, "writing the queue to etcd succeeds again");
            }
            last = (callers, began.elapsed());
        }
    }

    /// Waits until there is something to write. The callers of the last transaction tend to return one by one, and
    /// waiting for them is cheaper than another transaction.
    async fn gather(&self, (callers, took): LastCommit) {
        let mut patience = None;
        loop {
            let waiting = {
                let state = self.state.lock();
                match state.jobs.len() {
                    0 if !state.held.has_unwritten() => None,
                    waiting => Some(waiting),
                }
            };
            match waiting {
                None => self.wake.notified().await,
                Some(waiting) if waiting == 0 || waiting >= callers => return,
                Some(_) => {
                    let until = *patience
                        .get_or_insert_with(|| Instant::now() + (took / 4).min(GATHER_FOR));
                    if tokio::time::timeout_at(until, self.wake.notified())
                        .await
                        .is_err()
                    {
                        return;
                    }
                }
            }
        }
    }

    fn next(&self, session: &Session) -> Option<Transaction> {
        let mut state = self.state.lock();
        let mut unwritten = UnwrittenChanges::default();
        let mut jobs = Vec::new();
        let is_alone = state.jobs.front().is_some_and(Job::is_alone);
        if is_alone {
            jobs.extend(state.jobs.pop_front());
        } else {
            let mut room = TransactionRoom::new();
            let for_jobs = room.leave(OPS_MAX - ENDS_FIRST);
            state
                .held
                .take_unwritten(&self.keys, session.id, &mut unwritten, &mut room);
            room.give_back(for_jobs);
            take_jobs(&mut state, &mut jobs, &mut room);
            state
                .held
                .take_unwritten(&self.keys, session.id, &mut unwritten, &mut room);
        }
        if jobs.is_empty() && unwritten.ops.is_empty() {
            return None;
        }
        state.is_writing = true;
        let stats = state.held.lease_table.stats();
        let status = self.status(stats, state.has_permits);
        Some(Transaction::new(status, unwritten, jobs))
    }

    fn finish_written(&self, transaction: Transaction, revision: i64) {
        let now = self.clock.now();
        let mut state = self.state.lock();
        let arrived = !transaction.jobs.is_empty();
        state.apply(&transaction.unwritten, transaction.jobs, revision, now);
        state.commit_error = None;
        self.update_meters(&mut state);
        drop(state);
        if arrived {
            self.changed.notify_one();
        }
        self.written.notify_waiters();
    }

    /// Refuses the jobs with guards, one of which has failed. Returns the rest of the transaction, if there is any.
    fn refuse_guarded(&self, transaction: Transaction) -> Option<Transaction> {
        let Transaction {
            mut status,
            unwritten,
            mut jobs,
            ..
        } = transaction;
        let mut state = self.state.lock();
        for job in jobs.extract_if(.., |job| !job.changes.guards.is_empty()) {
            state.refuse(job, Ok(None));
        }
        let has_rest = !jobs.is_empty() || !unwritten.ops.is_empty();
        (state.is_writing, state.commit_error) = (has_rest, None);
        self.update_meters(&mut state);
        drop(state);
        self.written.notify_waiters();
        status.number = rand::random();
        has_rest.then(|| Transaction::new(status, unwritten, jobs))
    }

    /// Fails all callers. A transaction that may have been committed is retried unchanged until its result is known.
    fn refuse_callers(&self, transaction: Transaction, error: &CommitError) -> Transaction {
        let Transaction {
            mut status,
            unwritten,
            mut jobs,
            changes,
        } = transaction;
        let mut state = self.state.lock();
        state.commit_error = Some(error.clone());
        for job in std::mem::take(&mut state.jobs) {
            state.refuse(job, Err(unavailable(&error.why)));
        }
        if error.may_have_happened {
            for reply in jobs.iter_mut().filter_map(|job| job.reply.take()) {
                let _ = reply.send(Err(Error::MayBeAccepted(error.why.clone())));
            }
            self.update_meters(&mut state);
            drop(state);
            return Transaction {
                status,
                unwritten,
                jobs,
                changes,
            };
        }
        for job in jobs {
            state.refuse(job, Err(unavailable(&error.why)));
        }
        self.update_meters(&mut state);
        drop(state);
        // Wake readers of dead letters, which stop waiting if etcd is out of space.
        self.written.notify_waiters();
        status.number = rand::random();
        Transaction::new(status, unwritten, Vec::new())
    }
}

impl Transaction {
    fn new(status: SessionStatus, unwritten: UnwrittenChanges, jobs: Vec<Job>) -> Self {
        let mut changes = Changes {
            guards: Vec::new(),
            ops: unwritten.ops.clone(),
        };
        for job in &jobs {
            changes.guards.extend(job.changes.guards.iter().cloned());
            changes.ops.extend(job.changes.ops.iter().cloned());
        }
        Self {
            status,
            unwritten,
            jobs,
            changes,
        }
    }
}

/// Takes the jobs that fit, up to the first one that needs a transaction of its own, or guards the same key as another: etcd refuses
/// to write a key twice.
fn take_jobs(state: &mut State, jobs: &mut Vec<Job>, room: &mut TransactionRoom) {
    let mut guarded = HashSet::new();
    while let Some(job) = state.jobs.front() {
        let is_apart = (job.changes.guards.iter()).all(|guard| guarded.insert(guard.key.clone()));
        if job.is_alone() || !is_apart || !room.take(&job.changes.ops) {
            return;
        }
        jobs.extend(state.jobs.pop_front());
    }
}
