//! Decides which waiting invocation gets the next free slot, and which may wait at all. It reads no clock. See
//! docs/adr/0003.
//!
//! - Calls are served in order, which is best as long as none is lost.
//! - A call is lost if its client leaves, or its deadline passes. If that happens while a long queue stands, the oldest
//!   calls will be lost too, and the newest call goes first.
//! - If several calls are lost while they run, those that have waited as long would only waste a slot. For a few seconds,
//!   free slots are kept for newer calls.
//! - Callers go before jobs, but leave them up to a tenth of the slots' time.

use std::collections::BTreeMap;
use std::time::Duration;

use config::Settings;
use tokio::time::Instant;

/// The memory of a waiting call besides its payload: its headers, and the buffers of its connections.
const CALL_OVERHEAD_BYTES: usize = 100 * 1024;

/// A few hundred small calls can wait, however low `limits.bodies_max` is.
const BYTES_MIN: usize = 32 * 1024 * 1024;

/// A queue is short if it can be served this many times while a lost call waited. Such a call was lost only because newer
/// ones passed it, or because its client was unusually impatient.
const SHORT_QUEUE_ROUNDS: u64 = 4;

/// After a loss, the newest call goes first for this multiple of the time that the lost call waited. Overload keeps renewing
/// that time, whereas one client that leaves delays the others only briefly.
const OVERLOAD_WAITS: u32 = 2;

/// This many calls must be lost while they run before slots are kept for newer ones. Fewer may be a coincidence.
const LATE_CALLS_MIN: u32 = 3;

/// A call that was lost while it ran is remembered for this multiple of the time that it waited.
const LATE_WAITS: u32 = 4;

/// Bounds that time, and thus how long a slot can stay free while calls wait.
const LATE_MEMORY_MAX: Duration = Duration::from_secs(5);

/// How long a job waits before it may pass a caller.
const JOB_WAIT_MIN: Duration = Duration::from_secs(2);

/// After a job, callers get this many times its slot time before the next job passes them.
const CALL_TIME_PER_JOB_TIME: u32 = 9;
const JOB_PAUSE_MAX: Duration = Duration::from_mins(5);

/// The invocations that wait for the slots of one function on one node. `T` notifies an invocation.
#[derive(Debug)]
pub(crate) struct WaitQueue<T> {
    limit: WaitLimit,
    calls: Lane<T>,
    jobs: Lane<T>,
    /// Counts the invocations that have joined the queue.
    arrivals: u64,
    /// Counts the calls that have left the queue with a slot.
    served: u64,
    /// Until when the newest call goes first, unless the calls run out earlier.
    overloaded_until: Option<Instant>,
    late_calls: Option<LateCalls>,
    running_jobs: u32,
    /// Until when no job passes a caller.
    jobs_paused_until: Option<Instant>,
}

/// Bounds the waiting calls of a function on a node. Its waiting jobs have the same bound, and do not count as calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitLimit {
    /// `executor.waiters_max`, if it is set.
    Calls(usize),
    /// Half of `limits.bodies_max`.
    Bytes(usize),
}

/// An invocation that needs a slot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Waiter {
    /// When it entered the cluster. This decides its place, also after it has waited on another node.
    pub(crate) since: Instant,
    pub(crate) payload_bytes: usize,
    pub(crate) is_job: bool,
    /// Whether it can be routed again, to a free slot on another node.
    pub(crate) may_move: bool,
}

/// Identifies an invocation in its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    since: Instant,
    number: u64,
}

/// What a slot was given to. It must be returned with [`WaitQueue::finish`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum SlotUse {
    Call(Wait),
    Job { since: Instant },
}

/// How long a call was in the queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wait {
    time: Duration,
    /// The time since it entered the cluster, which includes its waits on other nodes.
    age: Duration,
    /// How many other calls got a slot meanwhile.
    served: u64,
}

/// The recent calls that got a slot too late: their clients left while they ran.
#[derive(Debug, Clone, Copy)]
struct LateCalls {
    count: u32,
    /// The lowest age at which one of them got its slot.
    age: Duration,
    remembered_until: Instant,
}

#[derive(Debug)]
struct Lane<T> {
    entries: BTreeMap<Ticket, Entry<T>>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry<T> {
    item: T,
    bytes: usize,
    may_move: bool,
    joined_at: Instant,
    served_before: u64,
}

impl WaitLimit {
    pub(crate) fn of(settings: &Settings) -> Self {
        let bodies_max = usize::try_from(settings.limits.bodies_max.as_u64()).unwrap_or(usize::MAX);
        let by_memory = Self::Bytes((bodies_max / 2).max(BYTES_MIN));
        settings.executor.waiters_max.map_or(by_memory, Self::Calls)
    }

    /// How many calls without a payload may wait.
    pub(crate) fn calls_max(self) -> usize {
        match self {
            Self::Calls(calls_max) => calls_max,
            Self::Bytes(bytes_max) => bytes_max / CALL_OVERHEAD_BYTES,
        }
    }

    /// A single call may always wait, whatever its size.
    fn allows(self, calls: usize, bytes: usize) -> bool {
        match self {
            Self::Calls(calls_max) => calls <= calls_max,
            Self::Bytes(bytes_max) => calls <= 1 || bytes <= bytes_max,
        }
    }
}

impl Waiter {
    /// A call without a payload that can run only on this node.
    pub(crate) fn local_call(since: Instant) -> Self {
        Self {
            since,
            payload_bytes: 0,
            is_job: false,
            may_move: false,
        }
    }
}

impl<T> WaitQueue<T> {
    pub(crate) fn new(limit: WaitLimit) -> Self {
        Self {
            limit,
            calls: Lane::new(),
            jobs: Lane::new(),
            arrivals: 0,
            served: 0,
            overloaded_until: None,
            late_calls: None,
            running_jobs: 0,
            jobs_paused_until: None,
        }
    }

    pub(crate) fn limit(&self) -> WaitLimit {
        self.limit
    }

    /// Counts the calls and the jobs.
    pub(crate) fn len(&self) -> usize {
        self.calls.entries.len() + self.jobs.entries.len()
    }

    /// Counts only the calls.
    pub(crate) fn calls_len(&self) -> usize {
        self.calls.entries.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn has_calls(&self) -> bool {
        !self.calls.entries.is_empty()
    }

    /// Whether [`Self::push`] would reject even a small call.
    pub(crate) fn is_full(&self, now: Instant) -> bool {
        let calls = self.calls.entries.len() + 1;
        let bytes = self.calls.bytes + CALL_OVERHEAD_BYTES;
        !self.limit.allows(calls, bytes) && !self.is_overloaded(now)
    }

    /// When the oldest invocation joined this queue.
    pub(crate) fn waited_since(&self) -> Option<Instant> {
        self.oldest().map(|(_, joined_at)| joined_at)
    }

    /// How long it takes for as many invocations to arrive as are waiting. That is the age of the oldest one, unless others
    /// have passed it.
    pub(crate) fn arrival_time(&self, now: Instant) -> Duration {
        let Some((number, joined_at)) = self.oldest() else {
            return Duration::ZERO;
        };
        let still_waiting = self.len() as f64 / (self.arrivals - number) as f64;
        (now.saturating_duration_since(joined_at)).mul_f64(still_waiting.min(1.0))
    }

    /// Adds an invocation. Beyond the limit, it calls `reject` with those that would be served last: the oldest calls under
    /// overload, and otherwise the new invocation.
    pub(crate) fn push(
        &mut self,
        waiter: Waiter,
        item: T,
        now: Instant,
        mut reject: impl FnMut(T),
    ) -> Ticket {
        let ticket = Ticket {
            since: waiter.since,
            number: self.arrivals,
        };
        self.arrivals += 1;
        let entry = Entry {
            item,
            bytes: waiter.payload_bytes + CALL_OVERHEAD_BYTES,
            may_move: waiter.may_move,
            joined_at: now,
            served_before: self.served,
        };
        let evicts_oldest = !waiter.is_job && self.is_overloaded(now);
        let lane = if waiter.is_job {
            &mut self.jobs
        } else {
            &mut self.calls
        };
        lane.bytes += entry.bytes;
        lane.entries.insert(ticket, entry);
        while !self.limit.allows(lane.entries.len(), lane.bytes) {
            let rejected = lane.oldest().filter(|_| evicts_oldest).unwrap_or(ticket);
            let Some(entry) = lane.remove(rejected) else {
                break;
            };
            reject(entry.item);
        }
        ticket
    }

    /// Whether a free slot should go to a waiting invocation, instead of being kept for a newer call. This can become true
    /// through time alone.
    pub(crate) fn wants_slot(&self, now: Instant) -> bool {
        if self.has_calls() {
            self.oldest_timely_call(now).is_some() || self.is_job_due(now)
        } else {
            !self.is_empty()
        }
    }

    /// Removes the invocation that gets the next slot, even if [`Self::wants_slot`] is false.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<(T, SlotUse)> {
        if !self.has_calls() || self.is_job_due(now) {
            return Some((self.pop_job()?, self.begin_job(now)));
        }
        let ticket = if self.is_overloaded(now) {
            self.calls.newest()
        } else {
            self.oldest_timely_call(now).or_else(|| self.calls.oldest())
        }?;
        let entry = self.remove_call(ticket)?;
        let wait = self.wait_of(ticket, &entry, now);
        self.served += 1;
        Some((entry.item, SlotUse::Call(wait)))
    }

    /// Removes the oldest job, without counting it as running.
    pub(crate) fn pop_job(&mut self) -> Option<T> {
        let entry = self.jobs.remove(self.jobs.oldest()?)?;
        Some(entry.item)
    }

    /// Removes an invocation whose caller has left or whose deadline has passed. Does nothing if it is not waiting.
    pub(crate) fn abandon(&mut self, ticket: Ticket, now: Instant) {
        self.jobs.remove(ticket);
        if let Some(entry) = self.remove_call(ticket) {
            self.note_loss(self.wait_of(ticket, &entry, now), now);
        }
    }

    /// Counts a job that took a slot without waiting.
    pub(crate) fn begin_job(&mut self, now: Instant) -> SlotUse {
        self.running_jobs += 1;
        SlotUse::Job { since: now }
    }

    /// Notes that a slot was returned. `slots` is how many the function has on this node.
    pub(crate) fn finish(
        &mut self,
        slot_use: SlotUse,
        has_caller_left: bool,
        slots: u32,
        now: Instant,
    ) {
        match slot_use {
            SlotUse::Call(wait) if has_caller_left => {
                self.note_loss(wait, now);
                self.note_late_call(wait.age, now);
            }
            SlotUse::Call(wait) => {
                // This client shows that calls of its age are still worth running.
                self.late_calls.take_if(|late| wait.age >= late.age);
            }
            SlotUse::Job { since } => {
                self.running_jobs -= 1;
                let pause = (now - since) * CALL_TIME_PER_JOB_TIME / slots.max(1);
                self.jobs_paused_until = Some(now + pause.min(JOB_PAUSE_MAX));
            }
        }
    }

    /// Removes up to `count` invocations that may move to another node, beginning with the calls that are next in line.
    pub(crate) fn take_movable(&mut self, count: usize, now: Instant) -> Vec<T> {
        let calls: Vec<_> = if self.is_overloaded(now) {
            self.calls.movable().rev().take(count).collect()
        } else {
            self.calls.movable().take(count).collect()
        };
        let jobs: Vec<_> = self.jobs.movable().take(count - calls.len()).collect();
        let mut moved = Vec::new();
        for ticket in calls {
            moved.extend(self.remove_call(ticket));
        }
        for ticket in jobs {
            moved.extend(self.jobs.remove(ticket));
        }
        moved.into_iter().map(|entry| entry.item).collect()
    }

    /// Removes all invocations.
    pub(crate) fn take_all(&mut self) -> Vec<T> {
        self.overloaded_until = None;
        let lanes = [&mut self.calls, &mut self.jobs];
        let lanes = lanes.map(|lane| std::mem::replace(lane, Lane::new()));
        let entries = lanes
            .into_iter()
            .flat_map(|lane| lane.entries.into_values());
        entries.map(|entry| entry.item).collect()
    }

    fn is_overloaded(&self, now: Instant) -> bool {
        self.overloaded_until.is_some_and(|until| now < until)
    }

    /// One job at a time passes the callers. The share is measured in time, because a job can last as long as thousands of calls.
    fn is_job_due(&self, now: Instant) -> bool {
        self.running_jobs == 0
            && self.jobs_paused_until.is_none_or(|until| now >= until)
            && (self.jobs.oldest()).is_some_and(|ticket| now >= ticket.since + JOB_WAIT_MIN)
    }

    fn note_loss(&mut self, wait: Wait, now: Instant) {
        let is_long = self.calls.entries.len() as u64 * SHORT_QUEUE_ROUNDS > wait.served;
        let until = Some(now + wait.time * OVERLOAD_WAITS);
        self.overloaded_until = self.overloaded_until.max(until).filter(|_| is_long);
    }

    fn note_late_call(&mut self, age: Duration, now: Instant) {
        let until = now + (age * LATE_WAITS).min(LATE_MEMORY_MAX);
        self.late_calls.take_if(|late| now >= late.remembered_until);
        let late = self.late_calls.get_or_insert(LateCalls {
            count: 0,
            age,
            remembered_until: until,
        });
        late.count = late.count.saturating_add(1);
        late.age = late.age.min(age);
        late.remembered_until = late.remembered_until.max(until);
    }

    /// The oldest call that is younger than the ones that recently got their slots too late.
    fn oldest_timely_call(&self, now: Instant) -> Option<Ticket> {
        let cutoff = self
            .late_calls
            .filter(|late| late.count >= LATE_CALLS_MIN && now < late.remembered_until)
            .and_then(|late| now.checked_sub(late.age));
        match cutoff {
            Some(cutoff) => self.calls.oldest_after(cutoff),
            None => self.calls.oldest(),
        }
    }

    fn remove_call(&mut self, ticket: Ticket) -> Option<Entry<T>> {
        let entry = self.calls.remove(ticket);
        if !self.has_calls() {
            self.overloaded_until = None;
        }
        entry
    }

    fn wait_of(&self, ticket: Ticket, entry: &Entry<T>, now: Instant) -> Wait {
        Wait {
            time: now.saturating_duration_since(entry.joined_at),
            age: now.saturating_duration_since(ticket.since),
            served: self.served - entry.served_before,
        }
    }

    /// The number of the oldest invocation, and when it joined.
    fn oldest(&self) -> Option<(u64, Instant)> {
        let firsts = [&self.calls, &self.jobs].map(|lane| lane.entries.first_key_value());
        let firsts = firsts.into_iter().flatten();
        firsts
            .map(|(ticket, entry)| (ticket.number, entry.joined_at))
            .min()
    }
}

impl<T> Lane<T> {
    fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            bytes: 0,
        }
    }

    fn oldest(&self) -> Option<Ticket> {
        self.entries.keys().next().copied()
    }

    fn oldest_after(&self, since: Instant) -> Option<Ticket> {
        let bound = Ticket {
            since,
            number: u64::MAX,
        };
        let (ticket, _) = self.entries.range(bound..).next()?;
        Some(*ticket)
    }

    fn newest(&self) -> Option<Ticket> {
        self.entries.keys().next_back().copied()
    }

    fn movable(&self) -> impl DoubleEndedIterator<Item = Ticket> {
        let movable = self.entries.iter().filter(|(_, entry)| entry.may_move);
        movable.map(|(ticket, _)| *ticket)
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Entry<T>> {
        let entry = self.entries.remove(&ticket)?;
        self.bytes -= entry.bytes;
        Some(entry)
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
