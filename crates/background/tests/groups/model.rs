//! The FIFO model. It takes what clients and functions have observed, and knows nothing about Hearth's implementation.
//!
//! A client cannot see the moment at which work joins its group, only a period that contains it. One turn therefore
//! precedes another if its period ends first, or if both were sent in order to join together.

use std::ops::Range;
use std::time::Duration;

/// The time since the start of the test.
pub(crate) type Time = Duration;

pub(crate) const NEVER: Time = Time::MAX;

/// The limit of a function without `delivery.concurrentPerGroup`.
pub(crate) const UNLIMITED: usize = usize::MAX;

/// How long a wakeup, a cancellation or the end of a delay may take to have its effect.
const GRACE: Duration = Duration::from_secs(2);

/// How long after a fault another node may take to repeat a step.
const RECOVERY_TIME: Duration = Duration::from_secs(15);

/// Everything that has happened.
#[derive(Debug, Default)]
pub(crate) struct Model {
    /// In the order of the requests.
    pub(crate) turns: Vec<Turn>,
    /// Each limit, with the period in which it applied.
    pub(crate) limits: Vec<(usize, Range<Time>)>,
    pub(crate) pauses: Vec<Range<Time>>,
    /// Store faults and crashes, in the order of their starts.
    pub(crate) faults: Vec<Range<Time>>,
    pub(crate) counts: Vec<Count>,
}

/// One of the groups of the plain or the durable function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) is_durable: bool,
    pub(crate) number: u8,
}

/// One passage of an item through its group. Repairing a failed item gives it another turn.
#[derive(Debug)]
pub(crate) struct Turn {
    pub(crate) item: usize,
    pub(crate) group: Group,
    /// From the request to its response.
    pub(crate) request: Range<Time>,
    pub(crate) response: Response,
    pub(crate) due: Option<Time>,
    /// From the request to its confirmation, unless that request was rejected.
    pub(crate) cancellation: Option<Range<Time>>,
    /// The request that ended its backoff.
    pub(crate) woken: Option<Range<Time>>,
    pub(crate) runs: Vec<Run>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    Accepted,
    Rejected,
    Unknown,
}

/// A call of the function.
#[derive(Debug)]
pub(crate) struct Run {
    /// When the node asked for a slot.
    pub(crate) requested: Time,
    pub(crate) started: Time,
    /// When it succeeded or failed permanently.
    pub(crate) finished: Option<Time>,
}

/// A count of the work that waits in the groups of a function.
#[derive(Debug)]
pub(crate) struct Count {
    pub(crate) is_durable: bool,
    pub(crate) request: Range<Time>,
    pub(crate) waiting: usize,
}

impl Model {
    /// Returns the first violation.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (index, turn) in self.turns.iter().enumerate() {
            let item = turn.item;
            for (number, run) in turn.runs.iter().enumerate() {
                let checked = self.check_run(index, number);
                checked
                    .map_err(|why| format!("item {item} ran at {:?}, but {why}", run.started))?;
            }
            if turn
                .woken
                .as_ref()
                .is_some_and(|request| self.ignores_wakeup(turn, request))
            {
                return Err(format!("item {item} stayed in backoff after its retry"));
            }
        }
        self.counts
            .iter()
            .try_for_each(|count| self.check_count(count))
    }

    /// The accepted items that must still run.
    pub(crate) fn unfinished(&self) -> Vec<usize> {
        let is_owed = |turn: &&Turn| turn.response == Response::Accepted && turn.left() == NEVER;
        self.turns
            .iter()
            .filter(is_owed)
            .map(|turn| turn.item)
            .collect()
    }

    /// Whether a turn has certainly joined its group by this time. Work that arrives without a limit does not.
    pub(crate) fn has_joined(&self, turn: &Turn, at: Time) -> bool {
        let span = turn.request.start..self.joined(turn).end;
        let is_lifted =
            |(limit, period): &(usize, _)| *limit == UNLIMITED && overlap(period, &span);
        span.end <= at && !self.limits.iter().any(is_lifted)
    }

    fn check_run(&self, index: usize, number: usize) -> Result<(), String> {
        let turn = &self.turns[index];
        let run = &turn.runs[number];
        let is_paused =
            |pause: &Range<Time>| pause.start < run.requested && run.requested < pause.end;
        let is_needless = turn.runs[..number].last().is_some_and(|previous| {
            previous.finished.is_some()
                && !any_overlap(&self.faults, &(previous.started..run.started))
        });
        // A workflow's turn begins before its first run, and lasts whatever happens to the limit.
        let since = if turn.group.is_durable {
            turn.request.start
        } else {
            run.requested
        };
        // A run that starts during its cancellation is abandoned, and may overlap its successor.
        let is_abandoned = run.started >= turn.left();
        let why = if turn.response == Response::Rejected {
            "it was rejected".to_owned()
        } else if turn.due.is_some_and(|due| run.started < due) {
            "it was not due".to_owned()
        } else if run.started > turn.cancelled().saturating_add(GRACE) {
            "it was cancelled".to_owned()
        } else if self.pauses.iter().any(is_paused) {
            "its function was paused".to_owned()
        } else if is_needless {
            "it had finished, and no fault explains the repetition".to_owned()
        } else if !is_abandoned && !self.is_admitted(index, &(since..run.started)) {
            format!("{:?} were ahead of it", self.ahead(index, run.started))
        } else {
            return Ok(());
        };
        Err(why)
    }

    /// Whether fewer items than the limit were ahead of a turn, under any limit of this period.
    fn is_admitted(&self, index: usize, span: &Range<Time>) -> bool {
        self.limits.iter().any(|(limit, period)| {
            overlap(period, span) && self.ahead(index, span.end.min(period.end)).len() < *limit
        })
    }

    /// The items that are still in a turn's group at this time, and that precede it or occupy a place.
    fn ahead(&self, index: usize, at: Time) -> Vec<usize> {
        let turn = &self.turns[index];
        let is_ahead = |(other_index, other): &(usize, &Turn)| {
            *other_index != index
                && other.group == turn.group
                && at < other.left()
                && (self.has_place(other, at) || self.precedes(*other_index, index))
        };
        let ahead = self.turns.iter().enumerate().filter(is_ahead);
        ahead.map(|(_, other)| other.item).collect()
    }

    /// Whether a turn has run under the limit that applies at this time.
    fn has_place(&self, turn: &Turn, at: Time) -> bool {
        let starts = self.limits.iter().map(|(_, period)| period.start);
        let since = starts.filter(|start| *start <= at).max().unwrap();
        // After a period without a limit, the work from that period can displace a turn between its runs.
        let was_lifted = self
            .limits
            .iter()
            .any(|(limit, period)| *limit == UNLIMITED && period.start <= at);
        let has_run = turn.runs.iter().any(|run| {
            since < run.requested && run.started <= at && (!was_lifted || run.finished > Some(at))
        });
        has_run
            && (!turn.group.is_durable
                || since < turn.request.start
                || self.has_joined(turn, NEVER))
    }

    fn precedes(&self, first_index: usize, second_index: usize) -> bool {
        let first = &self.turns[first_index];
        let second = &self.turns[second_index];
        let are_together = first.request.start == second.request.start
            || (first.due == second.due && second.due > Some(second.request.end));
        let is_earlier = self.joined(first).end <= self.joined(second).start
            || (are_together && first_index < second_index);
        first.response == Response::Accepted
            && is_earlier
            && self.has_joined(first, NEVER)
            && self.has_joined(second, NEVER)
    }

    /// The period in which a turn has joined its group, if it did.
    fn joined(&self, turn: &Turn) -> Range<Time> {
        let start = turn.due.unwrap_or(turn.request.start);
        if turn.response != Response::Accepted {
            return start..NEVER;
        }
        let Some(due) = turn.due else {
            return turn.request.clone();
        };
        let mut end = due.max(turn.request.end) + GRACE;
        for fault in &self.faults {
            if overlap(fault, &(due.saturating_sub(GRACE)..end)) {
                end = end.max(fault.end.saturating_add(RECOVERY_TIME));
            }
        }
        start..end
    }

    /// Whether a job did not run soon after a retry, although nothing disturbed it.
    fn ignores_wakeup(&self, turn: &Turn, request: &Range<Time>) -> bool {
        let span = turn.runs[0].started..request.end + GRACE;
        let is_disturbed = any_overlap(&self.faults, &span)
            || any_overlap(&self.pauses, &span)
            || self
                .limits
                .iter()
                .any(|(_, period)| span.contains(&period.start));
        let has_run = turn.runs.get(1).is_some_and(|run| run.started <= span.end);
        !has_run && !is_disturbed && turn.cancellation.is_none()
    }

    /// A count includes the work that cannot have been admitted, and at most the work that has no place yet.
    fn check_count(&self, count: &Count) -> Result<(), String> {
        let Range { start, end } = count.request;
        let mut min = 0;
        let mut max = 0;
        for (index, turn) in self.turns.iter().enumerate() {
            if turn.group.is_durable != count.is_durable || turn.response == Response::Rejected {
                continue;
            }
            let has_finished = turn
                .runs
                .last()
                .is_some_and(|run| run.finished.is_some_and(|at| at < start));
            let is_gone = has_finished || turn.cancelled() <= start || self.has_place(turn, start);
            let must_wait = self.has_joined(turn, start)
                && end < turn.left()
                && !self.is_admitted(index, &(turn.request.start..end));
            min += usize::from(must_wait);
            max += usize::from(self.joined(turn).start < end && !is_gone);
        }
        let waiting = count.waiting;
        if (min..=max).contains(&waiting) {
            Ok(())
        } else {
            Err(format!(
                "{waiting} items were counted at {start:?}, expected {min} to {max}"
            ))
        }
    }
}

impl Turn {
    /// The earliest time at which it may have left its group.
    pub(crate) fn left(&self) -> Time {
        let finished = self.runs.last().and_then(|run| run.finished);
        let cancelling = self.cancellation.as_ref().map(|span| span.start);
        finished.unwrap_or(NEVER).min(cancelling.unwrap_or(NEVER))
    }

    fn cancelled(&self) -> Time {
        self.cancellation.as_ref().map_or(NEVER, |span| span.end)
    }
}

fn overlap(one: &Range<Time>, other: &Range<Time>) -> bool {
    one.start <= other.end && other.start <= one.end
}

fn any_overlap(periods: &[Range<Time>], span: &Range<Time>) -> bool {
    periods.iter().any(|period| overlap(period, span))
}
