//! Submits asynchronous invocations: records the execution and queues it. A delayed one, or one that waits for its group, is parked
//! in the store instead.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use actors::invoker;
use blob_store::{JobBlob, JobBlobRecord};
use bytes::Bytes;
use protocol::execution::{Status, check_group};
use protocol::invocation::TraceContext;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure, Function, Qualifier};
use queue::{Delivery, Origin};
use serde::{Deserialize, Serialize};

use super::accept::{Parking, Placement};
use super::atomic_enqueue::AtomicEnqueue;
use super::{Accepted, BlobStorage, Error, IdempotencyKey, JobContext, NewExecution, delivery_id};
use crate::content::InputExcerpt;
use crate::loops;
use crate::node::loaded;

/// A caller's options for an asynchronous invocation.
#[derive(Debug, Default, PartialEq)]
pub struct Options {
    pub start: StartTime,
    /// The idempotency key.
    pub key: Option<String>,
    /// The URL to notify when the execution finishes.
    pub callback: Option<String>,
    /// The failed execution that this one retries.
    pub retry_of: Option<ExecutionId>,
    pub group: Option<String>,
}

/// When an execution may begin.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub enum StartTime {
    /// As soon as it is accepted.
    #[default]
    Now,
    /// After this delay.
    After(Duration),
    /// At this moment.
    At(SystemTime),
}

/// An invocation as it is queued.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct QueuedInvocation {
    /// The execution's fencing token when this delivery was queued.
    #[serde(rename = "c")]
    pub(crate) fencing_token: u32,
    /// Empty while `blob` is set.
    #[serde(rename = "p")]
    pub(crate) payload: Bytes,
    /// Holds a large payload.
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    pub(crate) blob: Option<Box<JobBlob>>,
    /// The beginning of a large payload.
    #[serde(rename = "x", default, skip_serializing_if = "Option::is_none")]
    pub(crate) excerpt: Option<Box<InputExcerpt>>,
    #[serde(rename = "t")]
    pub(crate) content_type: String,
    #[serde(rename = "w", default)]
    pub(crate) trace: TraceContext,
    /// The version to run; an alias is resolved when the execution begins.
    #[serde(rename = "q", default, skip_serializing_if = "Option::is_none")]
    pub(crate) qualifier: Option<Qualifier>,
}

impl QueuedInvocation {
    /// Encodes the invocation without spare capacity, since many may be waiting in memory.
    pub(crate) fn encode(&self) -> Bytes {
        let event = rmp_serde::to_vec_named(self).expect("an invocation can be serialized");
        event.into_boxed_slice().into()
    }

    /// The beginning of the payload, which needs no read of its blob.
    pub(crate) fn into_excerpt(self) -> InputExcerpt {
        match self.excerpt {
            Some(excerpt) => *excerpt,
            None => InputExcerpt::new(&self.payload, &self.content_type),
        }
    }
}

impl StartTime {
    /// The earliest time to start, or `None` for immediately.
    fn not_before(self, now: SystemTime, delay_max: Duration) -> Result<Option<SystemTime>, Error> {
        let delay = match self {
            Self::Now => return Ok(None),
            Self::After(delay) => delay,
            Self::At(moment) => match moment.duration_since(now) {
                Ok(delay) => delay,
                Err(_) => return Ok(None),
            },
        };
        if delay > delay_max {
            let field = match self {
                Self::At(_) => "not_before_ms",
                Self::Now | Self::After(_) => "delay_seconds",
            };
            let why = format!(
                "{field} is {} s from now, expected at most {} s (executions.delay_max)",
                delay.as_secs(),
                delay_max.as_secs()
            );
            return Err(refused(ErrorCode::InvalidRequest, why));
        }
        Ok((!delay.is_zero()).then(|| now + delay))
    }
}

/// Validates a request's function, payload size and delay, without storing anything.
///
/// # Errors
/// Returns the error that [`submit`] would return for these.
pub fn check(jobs: &JobContext, request: &invoker::Request, start: StartTime) -> Result<(), Error> {
    function(jobs, request)?;
    let delay_max = jobs.executions().settings().delay_max;
    start.not_before(support::clock::now(), delay_max)?;
    Ok(())
}

/// A request, and the version or alias that its caller named.
#[derive(Debug)]
pub struct QualifiedRequest {
    pub request: invoker::Request,
    pub qualifier: Option<Qualifier>,
}

impl From<invoker::Request> for QualifiedRequest {
    fn from(request: invoker::Request) -> Self {
        Self {
            request,
            qualifier: None,
        }
    }
}

/// Records and queues an execution, or finds the existing one for its idempotency key. Returns its ID and status. The
/// status is `None` if the record has expired.
///
/// The qualifier is resolved at delivery. The execution expires unless it starts within its function's maximum age,
/// which defaults to `age_max`.
///
/// # Errors
/// Fails if the request is invalid, a limit is reached, or the store or queue is unavailable.
pub async fn submit(
    jobs: &JobContext,
    call: QualifiedRequest,
    options: &Options,
    age_max: Duration,
) -> Result<(ExecutionId, Option<Status>), Error> {
    let QualifiedRequest { request, qualifier } = call;
    let function = function(jobs, &request)?;
    let executions = jobs.executions();
    let new = new_execution(
        jobs,
        &function,
        &request,
        qualifier.as_ref(),
        options,
        age_max,
    )?;
    let is_grouped = new.group.is_some() && jobs.orders_groups_of(new.space, new.function_id);
    // A workflow waits for its group as a job.
    let name = options.key.as_deref().filter(|_| function.is_durable());
    let workflow_name = name.map(protocol::workflow::name_of_key);
    if function.is_durable()
        && (!is_grouped || Box::pin(is_taken(jobs, &new, workflow_name.as_deref())).await?)
    {
        return Box::pin(start_workflow(jobs, &request, &new)).await;
    }
    let job = NewJob {
        request: &request,
        new: &new,
        is_grouped,
        workflow_name,
    };
    match executions.storage_for_payload(request.payload.len()) {
        Some(storage) => Box::pin(store_with_blob(jobs, storage, job)).await,
        None => store(jobs, job, None).await,
    }
}

/// A valid request that does not start a workflow at once.
struct NewJob<'a> {
    request: &'a invoker::Request,
    new: &'a NewExecution<'a>,
    is_grouped: bool,
    workflow_name: Option<String>,
}

/// Writes a large payload to the blob store, and then stores its job.
async fn store_with_blob(
    jobs: &JobContext,
    storage: &BlobStorage,
    job: NewJob<'_>,
) -> Result<(ExecutionId, Option<Status>), Error> {
    // A repeated request needs no storage, so it succeeds even if there is none.
    if let Some(known) = jobs.executions().find_by_key(job.new).await? {
        return Ok(known);
    }
    let is_retry = job.new.retry_of.is_some();
    let uploading = storage.store_payload(job.new.space, &job.request.payload, is_retry);
    let upload = uploading.await?;
    let stored = store(jobs, job, Some(&upload)).await;
    if stored.is_err() {
        // This has no effect if the job was stored despite the error.
        storage.blobs.abandon(&upload).await;
    }
    stored
}

/// Stores a job's record, and queues or parks its delivery.
async fn store(
    jobs: &JobContext,
    job: NewJob<'_>,
    upload: Option<&JobBlobRecord>,
) -> Result<(ExecutionId, Option<Status>), Error> {
    let NewJob {
        request,
        new,
        is_grouped,
        workflow_name,
    } = job;
    let executions = jobs.executions();
    let blob = upload.map(|upload| &upload.blob);
    let position = if is_grouped && new.not_before.is_none() {
        Some(Box::pin(jobs.groups().next_position()).await?)
    } else {
        None
    };
    let is_parked = is_grouped || new.not_before.is_some();
    // A parked delivery receives its fencing token when it is released.
    let make_delivery = &|id| delivery(request, blob, new, id, u32::from(!is_parked));
    let placement = if is_parked {
        Some(Placement::Parked(Parking {
            make_delivery,
            position,
            workflow_name,
        }))
    } else {
        let queueing = AtomicEnqueue {
            queue: jobs.queue(),
            make_delivery,
        };
        queueing
            .is_possible(executions)
            .then_some(Placement::Queued(queueing))
    };
    let accepted = executions
        .accept_with(new, placement.as_ref(), upload)
        .await;
    let accepted = accepted.map_err(|error| match error {
        // Even if the write took effect, nothing has been queued, so nothing runs.
        Error::Store(error) if !is_parked => {
            let failure = Failure::from(&error);
            let effect = Effect::Refused;
            Error::Failed(Failure { effect, ..failure })
        }
        error => error,
    })?;
    match accepted {
        Accepted::Known(id, status) => Ok((id, Some(status))),
        Accepted::Expired(id) => Ok((id, None)),
        Accepted::New(claim) => {
            let id = claim.id;
            let deliveries = vec![delivery(request, blob, new, id, claim.fencing_token)];
            if let Err(failure) = jobs.queue().enqueue(deliveries).await {
                executions.withdraw(claim).await;
                return Err(failure.into());
            }
            Ok((id, Some(executions.mark_queued(claim).await?)))
        }
    }
}

/// Validates the options of a request, and describes its execution.
pub(super) fn new_execution<'a>(
    jobs: &JobContext,
    function: &Function,
    request: &'a invoker::Request,
    qualifier: Option<&'a Qualifier>,
    options: &'a Options,
    age_max: Duration,
) -> Result<NewExecution<'a>, Error> {
    let accepted_at = support::clock::now();
    let delay_max = jobs.executions().settings().delay_max;
    let not_before = options.start.not_before(accepted_at, delay_max)?;
    let own_age_max = qualified_age_max(jobs, request, qualifier);
    let function_age_max = own_age_max.unwrap_or_else(|| function.delivery.as_ref()?.age_max());
    let key = options.key.as_deref();
    let group = options.group.as_deref();
    if let Some(Err(why)) = group.map(check_group) {
        return Err(refused(ErrorCode::InvalidRequest, why));
    }
    Ok(NewExecution {
        space: &request.space,
        function_id: &request.function_id,
        qualifier,
        accepted_at,
        not_before,
        expires_at: not_before.unwrap_or(accepted_at) + function_age_max.unwrap_or(age_max),
        callback: options.callback.as_deref(),
        retry_of: options.retry_of,
        group,
        key: key.map(|text| IdempotencyKey {
            text,
            payload: &request.payload,
        }),
    })
}

/// Whether a workflow of the function has this name.
async fn is_taken(
    jobs: &JobContext,
    new: &NewExecution<'_>,
    name: Option<&str>,
) -> Result<bool, Failure> {
    let Some(name) = name else {
        return Ok(false);
    };
    let found = jobs
        .workflows()?
        .id_of_name(new.space, new.function_id, name);
    Ok(found.await?.is_some())
}

/// The execution of a durable function is a workflow, and its idempotency key is the workflow's name.
async fn start_workflow(
    jobs: &JobContext,
    request: &invoker::Request,
    new: &NewExecution<'_>,
) -> Result<(ExecutionId, Option<Status>), Error> {
    // The key may belong to a job from before the function became durable.
    if let Some(job) = jobs.executions().find_by_key(new).await? {
        return Ok(job);
    }
    let mut request = request.clone();
    request.trace.chain = match new.not_before {
        Some(_) => None,
        None => Some(loops::next_hop(
            request.trace.chain.as_deref(),
            &*function(jobs, &request)?,
            0,
        )?),
    };
    let key = new.key.as_ref().map(|key| key.text);
    let start = workflows::StartOptions {
        name: key.map(protocol::workflow::name_of_key),
        not_before: new.not_before,
        notify: workflows::CompletionOptions {
            callback: new.callback.map(str::to_owned),
            qualifier: new.qualifier.cloned(),
            group: new.group.map(str::to_owned),
            ..workflows::CompletionOptions::default()
        },
    };
    match jobs.workflows()?.start(&request, start).await {
        Ok(head) => Ok((head.id, Some(head.status.of_execution()))),
        Err(workflows::Error::NameTaken { id, .. }) => Err(Error::KeyReused(id)),
        Err(error) => Err(Failure::from(error).into()),
    }
}

/// Makes the delivery of a job. With a `blob`, it has only a reference to the payload.
pub(super) fn delivery(
    request: &invoker::Request,
    blob: Option<&JobBlob>,
    new: &NewExecution<'_>,
    id: ExecutionId,
    fencing_token: u32,
) -> Delivery {
    let mut trace = request.trace.clone();
    if new.not_before.is_some() {
        // A delay begins a new chain: a function may schedule its own next run for ever.
        trace.chain = None;
    }
    let submitted = QueuedInvocation {
        fencing_token,
        payload: blob.map_or_else(|| request.payload.clone(), |_| Bytes::new()),
        blob: blob.cloned().map(Box::new),
        excerpt: blob.map(|_| Box::new(InputExcerpt::new(&request.payload, &request.content_type))),
        content_type: request.content_type.clone(),
        trace,
        qualifier: new.qualifier.cloned(),
    };
    Delivery {
        id: delivery_id(id, fencing_token),
        event: submitted.encode(),
        space: request.space.clone(),
        function_id: request.function_id.clone(),
        alias: None,
        origin: Origin::Execution(id),
        ordinal: 0,
        accepted_at: new.accepted_at,
        not_before: new.not_before,
        priority: queue::Priority::Normal,
        group_ticket: None,
        may_overflow: false,
        is_redriven: false,
    }
}

/// Finds the function of a request, and checks the size of the payload.
pub(super) fn function(
    jobs: &JobContext,
    request: &invoker::Request,
) -> Result<Arc<Function>, Error> {
    let registry = loaded(jobs.node())?;
    let space = &request.space;
    let id = &request.function_id;
    let Some(registered) = registry.at(space, id, request.version) else {
        let message = format!("function {id} is not registered in space {space}");
        return Err(refused(ErrorCode::FunctionNotFound, message));
    };
    let function = Arc::clone(&registered.function);
    let bytes = request.payload.len();
    let bytes_max = function.limits().body_bytes;
    match bytes_max {
        Some(bytes_max) if bytes > bytes_max as usize => {
            let message = format!(
                "the payload has {bytes} bytes, and function {id} accepts at most {bytes_max} (limits.bodyBytes)"
            );
            Err(refused(ErrorCode::PayloadTooLarge, message))
        }
        _ => Ok(function),
    }
}

/// The maximum age from a version's or alias's own settings, which the current function record stores. The outer `None`
/// means that it has no settings.
fn qualified_age_max(
    jobs: &JobContext,
    request: &invoker::Request,
    qualifier: Option<&Qualifier>,
) -> Option<Option<Duration>> {
    let qualifier = qualifier?;
    let registry = jobs.node().registry();
    let current = registry.function(&request.space, &request.function_id)?;
    let own = current.function.qualified_delivery(qualifier)?;
    Some(own.delivery.age_max())
}

fn refused(code: ErrorCode, message: String) -> Error {
    Failure::new(code, Component::Gateway, Effect::Refused, message).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_is_bounded() {
        let now = SystemTime::now();
        let in_seconds = |seconds| now + Duration::from_secs(seconds);
        let not_before = |start: StartTime| start.not_before(now, Duration::from_mins(1));
        let after = |seconds| StartTime::After(Duration::from_secs(seconds));
        assert_eq!(not_before(StartTime::Now).unwrap(), None);
        assert_eq!(not_before(after(0)).unwrap(), None);
        assert_eq!(not_before(after(60)).unwrap(), Some(in_seconds(60)));
        let past = now - Duration::from_secs(5);
        assert_eq!(not_before(StartTime::At(past)).unwrap(), None);
        for (start, field) in [
            (after(61), "delay_seconds"),
            (StartTime::At(in_seconds(61)), "not_before_ms"),
        ] {
            let refused = not_before(start).unwrap_err().to_string();
            let expected = format!("{field} is 61 s from now, expected at most 60 s");
            assert!(refused.contains(&expected), "{refused}");
        }
    }
}
