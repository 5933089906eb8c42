//! Accepts several jobs of one group in one commit. They are stored together or not at all, so none can overtake
//! another.

use std::collections::HashSet;
use std::time::Duration;

use actors::invoker::Request;
use futures_util::future::try_join_all;
use protocol::execution::Status;
use protocol::{ExecutionId, Qualifier};
use store::{OPERATIONS_MAX, Transaction, unless_conflict};

use super::submit::{delivery, function, new_execution};
use super::{Error, JobContext, NewExecution, Options, VersionedRecord, count};

/// How many jobs [`submit_together`] accepts at most. Each needs up to four of a commit's writes.
pub const TOGETHER_MAX: usize = OPERATIONS_MAX / 4 - 1;

/// The size of the payloads in one commit.
const PAYLOAD_BYTES_MAX: usize = 256 << 10;

/// Accepts the first of these calls of one function and group in one commit, and returns their IDs. All are `queued`.
///
/// Stops before the first call that needs more than a place in its group, such as a delayed one or one whose
/// idempotency key is in use. Pass the remaining calls, possibly all, to [`super::submit()`] in order.
///
/// # Errors
/// Fails if the store is unavailable. The error's effect says whether some calls may have been accepted.
pub async fn submit_together(
    jobs: &JobContext,
    calls: &[(Request, &Options)],
    qualifier: Option<&Qualifier>,
    age_max: Duration,
) -> Result<Vec<ExecutionId>, Error> {
    let executions = jobs.executions();
    let news = leading_members(jobs, calls, qualifier, age_max);
    if news.len() < 2 {
        return Ok(Vec::new());
    }
    // Listings sort by ID, and these jobs are accepted within the same millisecond.
    let mut ids = Vec::from_iter(news.iter().map(|new| ExecutionId::at(new.accepted_at)));
    ids.sort_unstable();
    let drafts = news.iter().zip(ids);
    let drafts = try_join_all(drafts.map(|(new, id)| executions.draft_if_new(new, id))).await?;
    let position = jobs.groups().next_position().await?;
    let mut transaction = Transaction::default();
    let mut records = Vec::new();
    let mut wakeup = None;
    for (index, (mut record, mut own)) in drafts.into_iter().map_while(|draft| draft).enumerate() {
        let id = record.execution.id;
        let parked = delivery(&calls[index].0, None, &news[index], id, 0);
        let name = position.name(index, id);
        let joining = executions.add_member(&mut record, &mut own, &parked, name);
        // `submit` reports why this call cannot join.
        let Ok((_, own_wakeup)) = joining.await else {
            break;
        };
        if wakeup.is_some() {
            own = own_wakeup.without_timer(&own);
        }
        if transaction.writes.len() + own.writes.len() > OPERATIONS_MAX {
            break;
        }
        wakeup.get_or_insert(own_wakeup);
        transaction.preconditions.extend(own.preconditions);
        transaction.writes.extend(own.writes);
        records.push(record);
    }
    let Some(wakeup) = wakeup else {
        return Ok(Vec::new());
    };
    let Some(revision) = unless_conflict(executions.commits.commit(transaction).await)? else {
        return Ok(Vec::new());
    };
    let mut accepted = Vec::new();
    for record in records {
        count(Status::Accepted);
        accepted.push(record.execution.id);
        let written = VersionedRecord { record, revision };
        executions.recent.insert(written).await;
    }
    jobs.groups().wake(wakeup);
    Ok(accepted)
}

/// The first calls, as far as they are valid, join the same group immediately, and fit into one commit.
fn leading_members<'a>(
    jobs: &JobContext,
    calls: &'a [(Request, &Options)],
    qualifier: Option<&'a Qualifier>,
    age_max: Duration,
) -> Vec<NewExecution<'a>> {
    let mut news = Vec::<NewExecution<'a>>::new();
    let mut keys = HashSet::new();
    let mut bytes = 0;
    for (request, options) in calls.iter().take(TOGETHER_MAX) {
        let Ok(function) = function(jobs, request) else {
            break;
        };
        let Ok(new) = new_execution(jobs, &function, request, qualifier, options, age_max) else {
            break;
        };
        bytes += request.payload.len();
        let first = news.first().unwrap_or(&new);
        let is_member = new.group.is_some()
            && (new.space, new.function_id, new.group)
                == (first.space, first.function_id, first.group)
            && jobs.orders_groups_of(new.space, new.function_id);
        let is_plain = !function.is_durable()
            && new.not_before.is_none()
            && jobs
                .executions()
                .storage_for_payload(request.payload.len())
                .is_none()
            && options.key.as_ref().is_none_or(|key| keys.insert(key));
        if !is_member || !is_plain || bytes > PAYLOAD_BYTES_MAX {
            break;
        }
        news.push(new);
    }
    news
}
