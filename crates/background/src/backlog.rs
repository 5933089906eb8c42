//! Counts, lists, retries and cancels the work in groups, for operators. See ADR 0080.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use protocol::api::{CancelGroups, GroupedEvent, GroupedEvents, GroupsCancelled};
use protocol::event::cloudevents::PARTITION_KEY;
use protocol::execution::Status;
use protocol::time::unix_ms;
use protocol::{Component, Effect, ErrorCode, Event, ExecutionId, Failure, FunctionId, Space};
use queue::{Delivery, Origin};
use store::{Error as StoreError, retry_on_conflict};
use tokio::time::Instant;
use workflows::ErrorObject;

use crate::content::InputExcerpt;
use crate::emit::Emitter;
use crate::executions::{Error, removal_mark};
use crate::groups::{Selection, StoredMember, waiting_since_ms};
use crate::{content, destinations, parked};

#[cfg(test)]
mod tests;

/// The keys per read, and the reads per request.
const PAGE_LEN: usize = 500;
const PAGES_MAX: usize = 10;

/// A request continues on its next page only while it has taken less time than this.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(3);

/// The members that are read or cancelled at once, and the size of their payloads.
const BATCH_LEN_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 8 << 20;

/// The usual size of a member's record, by which reading a payload is compared with reading records.
const RECORD_BYTES: usize = 300;

/// The work that waits for its turn in the groups of one function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupBacklog {
    pub space: Space,
    pub function_id: FunctionId,
    /// The jobs, events and workflows that wait. Those whose turn has come are in a queue instead.
    pub waiting: usize,
    /// Since when the first of them has been waiting, in milliseconds since the Unix epoch.
    pub oldest_at_ms: u64,
    /// The name of that one's group.
    pub oldest_group: Option<String>,
}

impl GroupBacklog {
    /// How long the first of the waiting work has waited.
    pub fn age(&self, now_ms: u64) -> Duration {
        Duration::from_millis(now_ms.saturating_sub(self.oldest_at_ms))
    }
}

/// The backlogs of all functions in the cluster.
#[derive(Debug, Default)]
pub struct GroupBacklogs {
    pub functions: Vec<GroupBacklog>,
    /// The effort of counting, as a number of records read from the store.
    pub cost: usize,
}

/// Selects events to list. Unset fields match everything.
#[derive(Debug, Clone, Default)]
pub struct EventFilter {
    pub function_id: Option<FunctionId>,
    pub group: Option<String>,
    /// Accepted at this moment or later, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
}

/// What cancelling a member has ended.
enum Cancelled {
    Execution(ExecutionId),
    Event,
    /// The member was not selected, or had finished.
    Nothing,
}

impl Emitter {
    /// Counts the work that waits in the groups of one function.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    pub async fn group_backlog(
        &self,
        space: &Space,
        function_id: &FunctionId,
    ) -> Result<usize, Error> {
        let selection = Selection::new(space, Some(function_id), None);
        let counts = self.jobs().groups().count_waiting(Some(&selection)).await?;
        Ok(counts.into_functions().map(|waiting| waiting.len).sum())
    }

    /// Counts a function's work that waits outside the queues: its delayed jobs, and the backlog of its groups.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    pub async fn unqueued_backlog(
        &self,
        space: &Space,
        function_id: &FunctionId,
    ) -> Result<usize, Error> {
        // Delayed jobs come first, because they move to their groups.
        let store = self.executions().store();
        let delayed =
            parked::count_of_function(store, parked::DELAYED_AREA, space, function_id).await?;
        Ok(delayed + self.group_backlog(space, function_id).await?)
    }

    /// Counts the work that waits in all groups. Every node gets the same result, so only one should report it.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    pub async fn group_backlogs(&self) -> Result<GroupBacklogs, Error> {
        let groups = self.jobs().groups();
        let counts = groups.count_waiting(None).await?;
        let mut backlogs = GroupBacklogs {
            functions: Vec::new(),
            cost: counts.cost,
        };
        for waiting in counts.into_functions() {
            let Some(oldest) = waiting.oldest else {
                continue;
            };
            let (oldest_at_ms, oldest_group) = self.describe_member(&oldest).await?;
            backlogs.cost += 1 + oldest.bytes() / RECORD_BYTES;
            backlogs.functions.push(GroupBacklog {
                space: oldest.space().clone(),
                function_id: oldest.function_id().clone(),
                waiting: waiting.len,
                oldest_at_ms,
                oldest_group,
            });
        }
        Ok(backlogs)
    }

    /// Lists up to `max` events in the groups of a space, after the cursor `after`.
    ///
    /// # Errors
    /// Fails if the cursor is invalid, or the store is unavailable.
    pub async fn grouped_events(
        &self,
        space: &Space,
        filter: &EventFilter,
        after: Option<&str>,
        max: usize,
    ) -> Result<GroupedEvents, Error> {
        let selection = Selection::new(space, filter.function_id.as_ref(), filter.group.as_deref());
        if let Some(cursor) = after.filter(|cursor| !selection.accepts_cursor(cursor)) {
            return Err(invalid_cursor(cursor));
        }
        let groups = self.jobs().groups();
        let until = Instant::now() + REQUEST_TIME_MAX;
        let at_ms = Some(support::clock::now_ms());
        let mut events = Vec::new();
        let mut next = after.map(str::to_owned);
        for _ in 0..PAGES_MAX {
            let mut page = groups
                .members(&selection, next.as_deref(), PAGE_LEN)
                .await?;
            page.members.retain(|member| member.execution().is_none());
            for batch in batches(&page.members) {
                let read = try_join_all(batch.iter().map(|member| self.read_event(member)));
                let read = read.await?.into_iter().flatten();
                events.extend(read.filter(|event| Some(event.accepted_at_ms) >= filter.since_ms));
                if events.len() >= max {
                    events.truncate(max);
                    let next = events.last().map(|event| event.id.clone());
                    return Ok(GroupedEvents {
                        at_ms,
                        events,
                        next,
                    });
                }
                if Instant::now() >= until {
                    let next = batch.last().map(StoredMember::id);
                    return Ok(GroupedEvents {
                        at_ms,
                        events,
                        next,
                    });
                }
            }
            next = page.next;
            if next.is_none() {
                break;
            }
        }
        Ok(GroupedEvents {
            at_ms,
            events,
            next,
        })
    }

    /// Removes an event from its group, so that no further attempt starts. A running attempt is not interrupted.
    ///
    /// # Errors
    /// Fails if the space has no such event, the event has started a workflow, or the store is unavailable.
    pub async fn cancel_grouped_event(
        &self,
        space: &Space,
        id: &str,
    ) -> Result<GroupedEvent, Error> {
        retry_on_conflict!("an event in a group", {
            let (member, event) = self.find_event(space, id).await?;
            if self.remove_event(&member).await? {
                return Ok(event);
            }
        })
    }

    /// Reads an event that waits or runs in a group.
    ///
    /// # Errors
    /// Like [`Emitter::cancel_grouped_event`].
    pub async fn grouped_event(&self, space: &Space, id: &str) -> Result<GroupedEvent, Error> {
        Ok(self.find_event(space, id).await?.1)
    }

    /// Ends the backoff of an event, which keeps its place in its group.
    ///
    /// # Errors
    /// Like [`Emitter::cancel_grouped_event`], and if the event has made no attempt yet.
    pub async fn retry_grouped_event(
        &self,
        space: &Space,
        id: &str,
    ) -> Result<GroupedEvent, Error> {
        let (member, event) = self.find_event(space, id).await?;
        let has_started = member.started_at_ms().is_some();
        let Some(delivery) = member.delivery_id().filter(|_| has_started) else {
            let why = format!("event {id} is not in backoff: it is still waiting for its turn");
            return Err(rejection(ErrorCode::Conflict, why));
        };
        let executions = self.executions();
        executions.end_event_backoff(&member, delivery).await?;
        Ok(event)
    }

    /// Cancels the selected jobs, events and workflows that were in a group when the first request arrived. The groups
    /// release no member meanwhile. One request does a bounded part of the work; repeat it while it returns a cursor.
    ///
    /// # Errors
    /// Fails if the cursor is invalid, or the store is unavailable. Some work may have been cancelled.
    pub async fn cancel_groups(
        &self,
        space: &Space,
        request: &CancelGroups,
    ) -> Result<GroupsCancelled, Error> {
        let groups = self.jobs().groups();
        let selection = Selection::new(space, request.function.as_ref(), request.group.as_deref());
        // Members whose names sort after `end` have joined since the first request. `end` also identifies the
        // cancellation. Its random suffix tells apart equal positions of two nodes, and sorts before any member's ID.
        let (end, mut after) = match &request.after {
            None => {
                let suffix = format!("0.{:016x}", rand::random::<u64>());
                (groups.next_position().await?.name(0, suffix), None)
            }
            Some(cursor) => match cursor.split_once(':') {
                Some((end, after)) if selection.accepts_cursor(after) => {
                    (end.to_owned(), Some(after.to_owned()))
                }
                _ => return Err(invalid_cursor(cursor)),
            },
        };
        let hold = groups.hold(&selection, &end).await?;
        let until = Instant::now() + REQUEST_TIME_MAX;
        let mut cancelled = GroupsCancelled::default();
        for _ in 0..PAGES_MAX {
            let mut page = groups
                .members(&selection, after.as_deref(), PAGE_LEN)
                .await?;
            page.members.retain(|member| member.name() < end.as_str());
            for batch in batches(&page.members) {
                let cancelling = batch
                    .iter()
                    .map(|member| self.cancel_member(member, request));
                for outcome in join_all(cancelling).await {
                    match outcome? {
                        Cancelled::Execution(id) => cancelled.executions.push(id),
                        Cancelled::Event => cancelled.events += 1,
                        Cancelled::Nothing => {}
                    }
                }
            }
            after = page.next;
            if after.is_none() || Instant::now() >= until {
                break;
            }
        }
        match after {
            Some(after) => {
                hold.renew().await?;
                cancelled.next = Some(format!("{end}:{after}"));
            }
            None => hold.lift().await?,
        }
        Ok(cancelled)
    }

    /// Returns since when a member has been waiting, and the name of its group.
    async fn describe_member(&self, member: &StoredMember) -> Result<(u64, Option<String>), Error> {
        let parked = self.jobs().groups().delivery_of(member).await?;
        let since_ms = parked
            .as_ref()
            .map_or_else(support::clock::now_ms, waiting_since_ms);
        let group = match member.execution() {
            Some(id) => match self.executions().get(member.space(), id).await {
                Ok((execution, _)) => execution.group,
                Err(Error::NotFound { .. } | Error::Store(StoreError::Damaged { .. })) => None,
                Err(error) => return Err(error),
            },
            None => parked
                .and_then(|parked| content::decode::<Event>(&parked, "event").ok())
                .map(|event| group_name(&event)),
        };
        Ok((since_ms, group))
    }

    async fn find_event(
        &self,
        space: &Space,
        id: &str,
    ) -> Result<(StoredMember, GroupedEvent), Error> {
        let missing = || {
            let why = format!("no group in space {space} has an event with the ID {id:?}");
            rejection(ErrorCode::NotFound, why)
        };
        let member = self.jobs().groups().member(space, id).await?;
        let member = member.ok_or_else(missing)?;
        if let Some(execution) = member.execution() {
            let why = format!("{id} is now execution {execution}: use that ID instead");
            return Err(rejection(ErrorCode::Conflict, why));
        }
        let event = self.read_event(&member).await?.ok_or_else(missing)?;
        Ok((member, event))
    }

    /// Returns `None` if the event has left its group, or cannot be decoded.
    async fn read_event(&self, member: &StoredMember) -> Result<Option<GroupedEvent>, Error> {
        let parked = self.jobs().groups().delivery_of(member).await?;
        Ok(parked.and_then(|parked| {
            let event: Event = content::decode(&parked, "event").ok()?;
            let input = member.error().and_then(|_| InputExcerpt::of_event(&event));
            Some(GroupedEvent {
                id: member.id(),
                function_id: parked.function_id,
                group: group_name(&event),
                event_id: event.id,
                event_type: event.event_type,
                accepted_at_ms: unix_ms(parked.accepted_at),
                started_at_ms: member.started_at_ms(),
                error: member.error().cloned(),
                next_attempt_at_ms: member.next_attempt_at_ms(),
                payload: input.map(|input| input.to_content()),
            })
        }))
    }

    /// Returns `false` if the member has changed since it was read.
    async fn remove_event(&self, member: &StoredMember) -> Result<bool, Error> {
        let marks = member.delivery_id().map(removal_mark).into_iter().collect();
        Ok(self.jobs().groups().remove_event(member, marks).await?)
    }

    async fn cancel_member(
        &self,
        listed: &StoredMember,
        request: &CancelGroups,
    ) -> Result<Cancelled, Error> {
        let groups = self.jobs().groups();
        let mut reread = None;
        retry_on_conflict!("a member of a group", {
            let member = reread.as_ref().unwrap_or(listed);
            let parked = match member.execution() {
                Some(_) => None,
                None => groups.delivery_of(member).await?,
            };
            let held = parked.as_ref().and_then(held_workflow);
            if let Some(id) = member.execution().or(held) {
                if request.events_only || !request.includes(unix_ms(id.created_at())) {
                    return Ok(Cancelled::Nothing);
                }
                let cancelling = self.cancel_execution(member.space(), id, request);
                return match Box::pin(cancelling).await {
                    Err(Error::Store(StoreError::Damaged { .. })) => Ok(Cancelled::Nothing),
                    cancelled => cancelled,
                };
            }
            // An event that cannot be read counts as the oldest.
            if !request.includes(parked.map_or(0, |parked| unix_ms(parked.accepted_at))) {
                return Ok(Cancelled::Nothing);
            }
            if self.remove_event(member).await? {
                return Ok(Cancelled::Event);
            }
            reread = groups.member(listed.space(), &listed.id()).await?;
            if reread.is_none() {
                return Ok(Cancelled::Nothing);
            }
        })
    }

    async fn cancel_execution(
        &self,
        space: &Space,
        id: ExecutionId,
        request: &CancelGroups,
    ) -> Result<Cancelled, Error> {
        let executions = self.executions();
        if request.keep_running {
            match executions.get(space, id).await {
                Ok((execution, _)) if !is_or_was_running(&execution, request.until_ms) => {}
                // A member without a job's record is a workflow, which counts as running.
                Ok(_) | Err(Error::NotFound { .. }) => return Ok(Cancelled::Nothing),
                Err(error) => return Err(error),
            }
        }
        match executions.cancel(space, id).await {
            Ok((_, None)) => {}
            Ok((_, Some(pending))) => {
                let notifying =
                    destinations::notify_execution_end(self, pending, None, None, Duration::ZERO);
                // The sweep sends the notification later.
                if let Err(error) = notifying.await {
                    tracing::info!(execution = %id, %error, "notification of cancelled execution postponed");
                }
            }
            Err(Error::Ended { .. }) => return Ok(Cancelled::Nothing),
            Err(Error::NotFound { .. }) => {
                if !self.stop_workflow(space, id).await? {
                    return Ok(Cancelled::Nothing);
                }
            }
            Err(error) => return Err(error),
        }
        Ok(Cancelled::Execution(id))
    }

    /// Cancels a workflow. Returns `false` if it has finished in another way, or does not exist.
    pub(crate) async fn stop_workflow(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<bool, Failure> {
        let error = ErrorObject::new("Execution.Stopped", "the execution was cancelled");
        let stopped = self.workflows()?.stop(space, id, &error).await;
        match stopped.map_err(Failure::from) {
            Ok(head) => Ok(head.status == workflows::Status::Stopped),
            Err(failure) if matches!(failure.code, ErrorCode::NotFound | ErrorCode::Conflict) => {
                Ok(false)
            }
            Err(failure) => Err(failure),
        }
    }
}

/// Whether a job is running now, or was at the cut-off. A count of the waiting work did not include it then.
fn is_or_was_running(execution: &protocol::Execution, until_ms: Option<u64>) -> bool {
    let was_running = until_ms.is_some_and(|until_ms| {
        let mut attempts = execution.attempts.iter();
        attempts.any(|attempt| {
            attempt.started_at_ms <= until_ms && attempt.ended_at_ms > Some(until_ms)
        })
    });
    was_running || execution.status == Status::Running
}

/// Splits members into batches whose payloads fit in memory together.
fn batches(members: &[StoredMember]) -> std::slice::Chunks<'_, StoredMember> {
    let largest = members.iter().map(StoredMember::bytes).max();
    let len = BATCH_BYTES_MAX / largest.unwrap_or_default().max(1);
    members.chunks(len.clamp(1, BATCH_LEN_MAX))
}

/// The workflow that waits for this delivery to continue. Its member names no execution until then.
fn held_workflow(parked: &Delivery) -> Option<ExecutionId> {
    match parked.origin {
        Origin::Workflow(id) => Some(id),
        Origin::Subscription(_) | Origin::Execution(_) | Origin::End(_) => None,
    }
}

fn group_name(event: &Event) -> String {
    let attributes = &event.attributes;
    let name = attributes.extensions.get(PARTITION_KEY);
    let name = name.or_else(|| attributes.json_extensions.get(PARTITION_KEY));
    name.cloned().unwrap_or_default()
}

fn invalid_cursor(cursor: &str) -> Error {
    let why = format!(
        "after is {cursor:?}, expected `next` of the previous response with the same filters"
    );
    rejection(ErrorCode::InvalidRequest, why)
}

fn rejection(code: ErrorCode, why: String) -> Error {
    Failure::new(code, Component::Gateway, Effect::Refused, why).into()
}
