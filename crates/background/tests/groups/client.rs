//! Sends the requests of users to a node as the gateway and the CLI would, and records their outcomes.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use actors::invoker::Request;
use background::Emitter;
use background::backlog::EventFilter;
use background::emit::{self, Emission};
use background::executions::{self, Options, StartTime};
use protocol::api::CancelGroups;
use protocol::event::cloudevents::PARTITION_KEY;
use protocol::execution::Status;
use protocol::invocation::TraceContext;
use protocol::workflow::Resume;
use protocol::{Effect, ErrorCode, Event, ExecutionId, Failure, FunctionId, InvocationId, Space};
use serde_json::json;
use tokio::time::sleep;
use workflows::ErrorObject;

use crate::cluster::START;
use crate::history::{History, item_in, marker};
use crate::model::{Count, Group, NEVER, Response, Time};
use crate::node::{AGE_MAX, function_name};
use crate::operations::{Persistence, Work};

/// The current execution of each job whose request was accepted.
pub(crate) type Jobs = BTreeMap<usize, ExecutionId>;

pub(crate) struct Client<'a> {
    emitter: &'a Emitter,
    history: &'a History,
    jobs: &'a mut Jobs,
    space: Space,
}

impl<'a> Client<'a> {
    pub(crate) fn new(emitter: &'a Emitter, history: &'a History, jobs: &'a mut Jobs) -> Self {
        Self {
            emitter,
            history,
            jobs,
            space: Space::default_space(),
        }
    }

    pub(crate) async fn submit(&mut self, work: Work, due: Option<Time>, persistence: Persistence) {
        let item = self.history.add_item(work, due);
        self.submit_item(item, due, persistence).await;
    }

    /// Submits as many items as possible together, and the others one by one until the first failure.
    pub(crate) async fn submit_batch(&mut self, works: &[Work]) {
        let items = self.add_items(works);
        let options = Vec::from_iter(items.iter().map(|item| self.options(*item, None)));
        let calls = Vec::from_iter(items.iter().map(|item| self.request(*item)).zip(&options));
        let together = executions::submit_together(self.emitter.jobs(), &calls, None, AGE_MAX);
        let (ids, mut response) = match Box::pin(together).await {
            Ok(ids) => (ids, Response::Accepted),
            Err(error) => (Vec::new(), response_to(&Failure::from(&error))),
        };
        for (index, item) in items.into_iter().enumerate() {
            if let Some(id) = ids.get(index) {
                self.jobs.insert(item, *id);
                self.history.respond(item, Response::Accepted);
            } else if response == Response::Accepted {
                response = self.submit_item(item, None, Persistence::GivesUp).await;
            } else {
                self.history.respond(item, response);
            }
        }
    }

    pub(crate) async fn emit(&self, works: &[Work]) {
        let items = self.add_items(works);
        let events = Vec::from_iter(items.iter().map(|item| self.event(*item)));
        let emissions = Vec::from_iter(events.iter().map(|event| Emission {
            event,
            typed: Vec::new(),
            is_custom: true,
            is_unreadable: false,
        }));
        let response = match self.emitter.emit(&emissions, None, "/").await {
            Ok(()) => Response::Accepted,
            Err(emit::Error::Failed(failure)) => response_to(&failure),
            Err(error) => panic!("{error}"),
        };
        for item in items {
            self.history.respond(item, response);
        }
    }

    pub(crate) async fn retry_failed_jobs(&mut self) {
        for (item, id) in self.jobs.clone() {
            let found = self.emitter.executions().get(&self.space, id).await;
            if found.is_ok_and(|(job, _)| job.status == Status::Failed) {
                let retried = self.repair(item, async || self.retry(id).await).await;
                self.jobs.extend(retried.map(|new| (item, new)));
            }
        }
    }

    pub(crate) async fn retry_in_backoff(&self, choice: usize) {
        let mut candidates = self.history.model().unfinished();
        candidates.retain(|item| {
            let has_run_once = self.history.update(*item, |turn| turn.runs.len() == 1);
            has_run_once && self.jobs.contains_key(item) && self.history.has_failed_once(*item)
        });
        let Some(item) = choose(&candidates, choice) else {
            return;
        };
        let start = self.history.now();
        if self.retry(self.jobs[&item]).await.is_ok() {
            self.history.note(format_args!("  item {item} is woken"));
            let request = start..self.history.now();
            self.history.update(item, |turn| turn.woken = Some(request));
        }
    }

    pub(crate) async fn redrive(&self) {
        for entry in self.emitter.queue().list_dlq(0, usize::MAX).await.unwrap() {
            let redrive = async || Box::pin(self.emitter.redrive(entry.delivery.id)).await;
            self.repair(item_in(&entry.delivery.event), redrive).await;
        }
    }

    pub(crate) async fn resume_workflows(&self) {
        for (item, id) in self.workflows(workflows::Status::Failed).await {
            let resume = async || {
                let resumed = self
                    .emitter
                    .resume_workflow(&self.space, id, Resume::default());
                Box::pin(resumed).await.map_err(Failure::from)
            };
            self.repair(item, resume).await;
        }
    }

    pub(crate) async fn cancel(&self, choice: usize) {
        let candidates = self.history.model().unfinished();
        let Some(item) = choose(&candidates, choice) else {
            return;
        };
        let start = self.history.now();
        let end = match Box::pin(self.cancel_item(item)).await {
            Some(Ok(())) => self.history.now(),
            Some(Err(failure)) if failure.effect != Effect::Refused => NEVER,
            _ => return,
        };
        self.history.note(format_args!(
            "  item {item} is cancelled, confirmed: {}",
            end != NEVER
        ));
        self.history
            .update(item, |turn| turn.cancellation = Some(start..end));
    }

    pub(crate) async fn cancel_group(&self, group: Group) {
        let start = self.history.now();
        let mut request = CancelGroups {
            function: Some(function_id(group.is_durable)),
            group: Some(group.number.to_string()),
            ..CancelGroups::default()
        };
        let end = loop {
            match Box::pin(self.emitter.cancel_groups(&self.space, &request)).await {
                Ok(cancelled) if cancelled.next.is_some() => request.after = cancelled.next,
                Ok(_) => break self.history.now(),
                Err(_) => break NEVER,
            }
        };
        self.history
            .note(format_args!("  confirmed: {}", end != NEVER));
        let mut model = self.history.model();
        for index in 0..model.turns.len() {
            let turn = &model.turns[index];
            if turn.group == group && turn.cancellation.is_none() {
                let end = if model.has_joined(turn, start) {
                    end
                } else {
                    NEVER
                };
                model.turns[index].cancellation = Some(start..end);
            }
        }
    }

    pub(crate) async fn count(&self) {
        for is_durable in [false, true] {
            let start = self.history.now();
            let function_id = function_id(is_durable);
            if let Ok(waiting) = self.emitter.group_backlog(&self.space, &function_id).await {
                self.history
                    .note(format_args!("  {waiting} items wait for {function_id}"));
                self.history.model().counts.push(Count {
                    is_durable,
                    request: start..self.history.now(),
                    waiting,
                });
            }
        }
    }

    async fn submit_item(
        &mut self,
        item: usize,
        due: Option<Time>,
        persistence: Persistence,
    ) -> Response {
        let options = self.options(item, due);
        let submit = async || {
            let submitted = executions::submit(
                self.emitter.jobs(),
                self.request(item).into(),
                &options,
                AGE_MAX,
            );
            Box::pin(submitted)
                .await
                .map_err(|error| Failure::from(&error))
        };
        let (response, accepted) = send(persistence, submit).await;
        self.jobs.extend(accepted.map(|(id, _)| (item, id)));
        self.history.respond(item, response);
        response
    }

    async fn retry(&self, id: ExecutionId) -> Result<ExecutionId, Failure> {
        let retried = Box::pin(executions::retry(
            self.emitter.jobs(),
            &self.space,
            id,
            AGE_MAX,
        ))
        .await;
        retried
            .map(|retried| retried.execution)
            .map_err(|error| Failure::from(&error))
    }

    /// Sends the request that gives a failed item another turn.
    async fn repair<T>(
        &self,
        item: usize,
        request: impl AsyncFn() -> Result<T, Failure>,
    ) -> Option<T> {
        self.history.repair(item);
        let (response, result) = send(Persistence::Repeats, request).await;
        self.history.respond(item, response);
        sleep(Duration::from_millis(1)).await;
        result
    }

    /// Cancels an item as a job, a waiting event or a workflow. Returns `None` if it is not found.
    async fn cancel_item(&self, item: usize) -> Option<Result<(), Failure>> {
        let failure = |error| Failure::from(&error);
        if let Some(id) = self.jobs.get(&item) {
            match self.emitter.executions().cancel(&self.space, *id).await {
                Err(executions::Error::NotFound { .. }) => {}
                outcome => return Some(outcome.map(drop).map_err(failure)),
            }
        }
        let running = self.workflows(workflows::Status::Running).await;
        if let Some((_, id)) = running.iter().find(|workflow| workflow.0 == item) {
            let error = ErrorObject::default();
            let stopped = self
                .emitter
                .workflows()
                .unwrap()
                .stop(&self.space, *id, &error);
            return Some(Box::pin(stopped).await.map(drop).map_err(Failure::from));
        }
        let filter = EventFilter::default();
        let page = self
            .emitter
            .grouped_events(&self.space, &filter, None, 1_000)
            .await
            .ok()?;
        let event = page
            .events
            .iter()
            .find(|event| event.event_id == marker(item))?;
        let cancelled = self.emitter.cancel_grouped_event(&self.space, &event.id);
        Some(Box::pin(cancelled).await.map(drop).map_err(failure))
    }

    /// The workflows with a status and their items, oldest first. Skips those that cannot be read.
    async fn workflows(&self, status: workflows::Status) -> Vec<(usize, ExecutionId)> {
        let workflows = self.emitter.workflows().unwrap();
        let filter = workflows::Filter::default();
        let page = workflows
            .list(&self.space, &filter, None, 1_000)
            .await
            .unwrap_or_default();
        let mut found = Vec::new();
        for head in page.heads.iter().rev().filter(|head| head.status == status) {
            let item = workflows.read(&self.space, head.id, |state| {
                item_in(state.input().as_bytes())
            });
            found.extend(Box::pin(item).await.map(|item| (item, head.id)));
        }
        found
    }

    fn add_items(&self, works: &[Work]) -> Vec<usize> {
        works
            .iter()
            .map(|work| self.history.add_item(*work, None))
            .collect()
    }

    fn request(&self, item: usize) -> Request {
        Request {
            id: InvocationId::random(),
            space: self.space.clone(),
            function_id: function_id(self.history.work(item).group.is_durable),
            version: None,
            payload: json!(marker(item)).to_string().into(),
            content_type: "application/json".to_owned(),
            call: None,
            trace: TraceContext::default(),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        }
    }

    fn options(&self, item: usize, due: Option<Time>) -> Options {
        Options {
            start: due.map_or(StartTime::Now, |due| {
                StartTime::At(UNIX_EPOCH + START + due)
            }),
            key: Some(format!("key-{item}")),
            group: Some(self.history.work(item).group.number.to_string()),
            ..Options::default()
        }
    }

    fn event(&self, item: usize) -> Event {
        let group = self.history.work(item).group;
        let mut event = Event::of_json(function_name(group.is_durable), "/", &marker(item), 0);
        event.id = marker(item);
        let extensions = &mut event.attributes.extensions;
        extensions.insert(PARTITION_KEY.to_owned(), group.number.to_string());
        event
    }
}

/// Sends a request. After an unknown outcome, a persistent client repeats it for as long as the store fails.
async fn send<T>(
    persistence: Persistence,
    request: impl AsyncFn() -> Result<T, Failure>,
) -> (Response, Option<T>) {
    let mut failure = match request().await {
        Ok(result) => return (Response::Accepted, Some(result)),
        Err(failure) => failure,
    };
    let response = response_to(&failure);
    while response == Response::Unknown
        && persistence == Persistence::Repeats
        && failure.code == ErrorCode::StoreUnavailable
    {
        sleep(Duration::from_millis(200)).await;
        failure = match request().await {
            Ok(result) => return (Response::Accepted, Some(result)),
            Err(failure) => failure,
        };
    }
    (response, None)
}

fn response_to(failure: &Failure) -> Response {
    if failure.effect == Effect::Refused {
        Response::Rejected
    } else {
        Response::Unknown
    }
}

fn function_id(is_durable: bool) -> FunctionId {
    function_name(is_durable).parse().unwrap()
}

fn choose(candidates: &[usize], choice: usize) -> Option<usize> {
    candidates
        .get(choice.checked_rem(candidates.len())?)
        .copied()
}
