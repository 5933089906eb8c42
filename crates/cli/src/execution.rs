//! `hearth execution …`: manages executions, which are asynchronous invocations and workflows. Any node knows all of them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use protocol::destination::Content;
use protocol::execution::{Attempt, Status};
use protocol::time::unix_ms;
use protocol::{Execution, ExecutionId, FunctionId, api};
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;
use url::form_urlencoded;

use crate::api::{Api, ApiResponse, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::function::invoke;
use crate::options::{self, Options};
use crate::table::table;

mod callback;
mod cancel;
mod delete;
mod each;
mod events;
mod filter;
mod reference;
pub(crate) mod result;
mod resume;
mod retry;
mod show_event;
mod timeline;
mod wait;

use callback::{CallbackArgs, CompleteArgs, FailArgs};
use cancel::CancelArgs;
use delete::DeleteArgs;
use events::Target;
use reference::Reference;
use resume::ResumeArgs;
use retry::RetryArgs;
use wait::WaitArgs;

/// Executions per request.
const PAGE_LEN: usize = 500;

/// The status shown for a suspended workflow, which occupies no instance.
const WAITING: &str = "waiting";

#[derive(Debug, Clone, Subcommand)]
pub enum ExecutionCommand {
    /// List executions, newest first, or the events that wait in groups
    List(ListArgs),

    /// Print an execution as JSON: its attempts, its result and, after a failure, its payload
    Get(ExecutionArgs),

    /// Print the state of an execution or a queued event, with a job's progress and attempts, or a workflow's steps
    Show(ShowArgs),

    /// Show an execution's logs; for a workflow, the logs of its last 100 invocations
    Logs(ExecutionArgs),

    /// Wait for an execution to finish and print its whole result; exits with 1 unless it succeeded
    Wait(WaitArgs),

    /// Cancel executions that are waiting or running, and events that wait in groups
    #[command(visible_alias = "stop", after_help = each::after_help(cancel::HELP))]
    Cancel(CancelArgs),

    /// Run failed or expired jobs again as new executions, or end the backoff of jobs and grouped events
    #[command(after_help = each::after_help(retry::HELP))]
    Retry(RetryArgs),

    /// Delete failed or expired jobs with their payloads, to free their storage
    #[command(after_help = each::after_help(delete::HELP))]
    Delete(DeleteArgs),

    /// Resume failed workflows from the operation that failed
    #[command(after_help = each::after_help(resume::HELP))]
    Resume(ResumeArgs),

    /// Complete a workflow's callback with a result
    #[command(after_help = callback::AFTER_HELP)]
    Complete(CompleteArgs),

    /// Fail a workflow's callback with an error
    Fail(FailArgs),

    /// Reset a callback's heartbeat timeout
    Heartbeat(CallbackArgs),
}

/// Arguments that name one execution.
#[derive(Debug, Clone, Args)]
pub struct ExecutionArgs {
    /// Execution ID or its last eight characters, or `FUNCTION/KEY` with an idempotency key or a workflow's name
    #[arg(value_name = "ID")]
    execution: Reference,
}

#[derive(Debug, Clone, Args)]
pub struct ShowArgs {
    /// Execution ID or its last eight characters, `FUNCTION/KEY`, or an ID from `execution list --events`
    #[arg(value_name = "ID", required_unless_present = "event")]
    named: Option<Target<Reference>>,

    /// Show the recent deliveries of the event with this ID instead
    #[arg(long, value_name = "ID", conflicts_with = "named")]
    event: Option<String>,
}

#[derive(Debug, Clone, Default, Args)]
pub struct ListArgs {
    /// Filter by function
    #[arg(long, value_name = "ID")]
    function: Option<FunctionId>,

    /// Filter by group
    #[arg(long, value_name = "NAME", value_parser = group)]
    group: Option<String>,

    /// Filter by status: accepted, queued, running, waiting, succeeded, failed, cancelled or expired; `running`
    /// includes waiting workflows
    #[arg(long, value_name = "STATUS", value_parser = status)]
    status: Option<StatusFilter>,

    /// Show only executions that are waiting for their start time, or only the others with `--delayed=false`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", conflicts_with = "events")]
    delayed: Option<bool>,

    /// Show executions accepted within this period, such as `1h`
    #[arg(long, value_name = "DURATION", value_parser = options::duration)]
    since: Option<Duration>,

    /// Find executions by idempotency key, workflow name, or the last eight or more characters of their ID
    #[arg(long, value_name = "TEXT", conflicts_with = "events")]
    search: Option<String>,

    /// Maximum number of executions to list
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,

    /// List the events in groups instead, in the order in which they run
    #[arg(long, conflicts_with = "status")]
    events: bool,
}

/// What `--status` selects.
#[derive(Debug, Clone, Copy)]
struct StatusFilter {
    status: Status,
    /// Select only suspended workflows, which the API reports as running.
    is_waiting: bool,
}

impl From<Status> for StatusFilter {
    fn from(status: Status) -> Self {
        let is_waiting = false;
        Self { status, is_waiting }
    }
}

impl ListArgs {
    /// The filters as query parameters, each preceded by `&`.
    fn query(&self) -> String {
        let mut wanted = String::new();
        if let Some(function) = &self.function {
            wanted.push_str(&format!("&function={function}"));
        }
        if let Some(group) = &self.group {
            wanted.push_str("&group=");
            wanted.extend(form_urlencoded::byte_serialize(group.as_bytes()));
        }
        if let Some(text) = &self.search {
            wanted.push_str("&search=");
            wanted.extend(form_urlencoded::byte_serialize(text.as_bytes()));
        }
        if let Some(StatusFilter { status, .. }) = self.status {
            wanted.push_str(&format!("&status={status}"));
        }
        if let Some(is_delayed) = self.delayed {
            wanted.push_str(&format!("&delayed={is_delayed}"));
        }
        if let Some(since) = self.since {
            let moment = SystemTime::now().checked_sub(since).unwrap_or(UNIX_EPOCH);
            let since_1970 = moment.duration_since(UNIX_EPOCH).unwrap_or_default();
            wanted.push_str(&format!("&since={}", since_1970.as_millis()));
        }
        wanted
    }

    /// Applies the filters that a node does not. Version 0.2 ignores `delayed`, and `cancel` would then select too much.
    fn accepts(&self, execution: &Execution) -> bool {
        let only_waiting = self.status.is_some_and(|filter| filter.is_waiting);
        (!only_waiting || shown_status(execution) == WAITING)
            && self
                .delayed
                .is_none_or(|wanted| wanted == delayed_until(execution).is_some())
    }

    /// Whether the filters include events in groups, which count as queued.
    fn may_match_events(&self) -> bool {
        self.search.is_none()
            && self.delayed.is_none()
            && self
                .status
                .is_none_or(|wanted| wanted.status == Status::Queued)
    }
}

/// The result, the payload and the progress of an execution, if it has them.
#[derive(Deserialize)]
struct ExecutionContent {
    #[serde(default)]
    result: Option<api::ExecutionResult>,
    #[serde(default)]
    payload: Option<Content>,
    #[serde(default)]
    progress: Option<Box<RawValue>>,
}

pub(crate) async fn run(
    options: &Options,
    command: &ExecutionCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let id_of = async |args: &ExecutionArgs| args.execution.resolve(&api, options).await;
    match command {
        ExecutionCommand::List(args) => list(&api, options, args, console).await,
        ExecutionCommand::Get(args) => {
            let response =
                request_execution(&api, options, Method::GET, id_of(args).await?).await?;
            Ok(console.json(&response.text())?)
        }
        ExecutionCommand::Show(args) => match &args.named {
            Some(Target::Execution(named)) => {
                timeline::show(&api, options, named.resolve(&api, options).await?, console).await
            }
            Some(Target::Event(id)) => show_event::grouped(&api, options, id, console).await,
            None => {
                show_event::deliveries(options, args.event.as_deref().unwrap_or_default(), console)
                    .await
            }
        },
        ExecutionCommand::Logs(args) => {
            timeline::print_logs(&api, options, id_of(args).await?, console).await
        }
        ExecutionCommand::Complete(args) => callback::complete(&api, options, args, console).await,
        ExecutionCommand::Fail(args) => callback::fail(&api, options, args, console).await,
        ExecutionCommand::Heartbeat(args) => {
            callback::heartbeat(&api, options, args, console).await
        }
        ExecutionCommand::Wait(args) => wait::run(&api, options, args, console).await,
        ExecutionCommand::Cancel(args) => Box::pin(cancel::run(&api, options, args, console)).await,
        ExecutionCommand::Retry(args) => Box::pin(retry::run(&api, options, args, console)).await,
        ExecutionCommand::Delete(args) => Box::pin(delete::run(&api, options, args, console)).await,
        ExecutionCommand::Resume(args) => Box::pin(resume::run(&api, options, args, console)).await,
    }
}

/// Lists up to one page of a function's running executions.
///
/// # Errors
/// When the request fails.
pub(crate) async fn running(
    api: &Api,
    options: &Options,
    function: &FunctionId,
) -> Result<Vec<Execution>, Failure> {
    let running = ListArgs {
        function: Some(function.clone()),
        status: Some(Status::Running.into()),
        limit: PAGE_LEN,
        ..ListArgs::default()
    };
    all(api, options, &running).await
}

/// Prints the result from an execution response, if there is one.
///
/// # Errors
/// When the response has another format, or the write fails.
pub(crate) fn print_result(
    response: &ApiResponse,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let Some(result) = response.json::<ExecutionContent>()?.result else {
        return Ok(());
    };
    invoke::print(&result.value, console)?;
    if result.truncated {
        let bytes = result.bytes;
        writeln!(
            console.err,
            "the result was truncated: it had {bytes} bytes"
        )?;
    }
    Ok(())
}

/// Returns the status to display, which is `waiting` for a suspended workflow, and `cancelling` for a job that is
/// being stopped.
pub(crate) fn shown_status(execution: &Execution) -> &'static str {
    let is_waiting = execution
        .workflow
        .as_ref()
        .is_some_and(|workflow| workflow.is_waiting);
    if is_waiting {
        WAITING
    } else if execution.is_cancelling() {
        "cancelling"
    } else {
        execution.status.as_str()
    }
}

/// The formatted start time of an execution that is still waiting for it.
fn delayed_until(execution: &Execution) -> Option<String> {
    let is_delayed = execution.is_delayed(unix_ms(SystemTime::now()));
    execution
        .not_before_ms
        .filter(|_| is_delayed)
        .map(format_time)
}

/// Sends a request for one execution.
pub(crate) async fn request_execution(
    api: &Api,
    options: &Options,
    method: Method,
    id: ExecutionId,
) -> Result<ApiResponse, Failure> {
    let path = paths::execution(&options.space, id);
    accept(api.call(path.method(method)).await?)
}

/// Like [`ApiResponse::accept`], with a hint if the execution or callback is not known.
fn accept(response: ApiResponse) -> Result<ApiResponse, Failure> {
    if response.status == StatusCode::NOT_FOUND {
        let hint = "if it is in another space, add --space; finished executions are kept for a limited time";
        return Err(response.failure().hint(hint));
    }
    response.accept()
}

async fn list(
    api: &Api,
    options: &Options,
    args: &ListArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if args.events {
        return events::list(api, options, args, console).await;
    }
    let found = all(api, options, args).await?;
    if args.may_match_events() && events::exist(api, options, args).await {
        options
            .warnings
            .add("events are also waiting in groups: list them with --events");
    }
    if found.len() >= args.limit {
        options
            .warnings
            .add("there may be older executions: raise --limit");
    }
    if found.is_empty() && !options.json {
        let is_filtered = args.function.is_some()
            || args.group.is_some()
            || args.search.is_some()
            || args.status.is_some()
            || args.delayed.is_some()
            || args.since.is_some();
        let suffix = if is_filtered {
            " match the filters"
        } else {
            ""
        };
        let space = &options.space;
        writeln!(console.err, "no executions in space {space}{suffix}")?;
        return Ok(());
    }
    print_list(found, options, console)
}

/// The node that ran an attempt. While the attempt is running, its record has only the node that started it.
fn shown_node(execution: &Execution, attempt: &Attempt) -> String {
    if execution.status == Status::Running && attempt.ended_at_ms.is_none() {
        format!("via {}", attempt.node)
    } else {
        attempt.node.clone()
    }
}

/// Prints executions as JSON, or as a table if there are any.
fn print_list(
    found: Vec<Execution>,
    options: &Options,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        let text = serde_json::to_string(&found).expect("executions have a JSON form");
        return Ok(console.json(&text)?);
    }
    if found.is_empty() {
        return Ok(());
    }
    let rows = found.into_iter().map(|execution| {
        let last = execution.attempts.last();
        let node = last.map(|attempt| shown_node(&execution, attempt));
        let status = shown_status(&execution);
        let id = execution.id.to_string();
        let error = execution.last_error().map(|error| error.code.clone());
        let delay = delayed_until(&execution).map(|time| format!("delayed until {time}"));
        let workflow = execution.workflow;
        // A workflow is invoked again after each wait, and those invocations are not retries.
        let attempts = workflow.is_none().then_some(execution.attempts_made);
        let kind = workflow.map(|workflow| {
            if workflow.name == id {
                "workflow".to_owned()
            } else {
                format!("workflow {}", workflow.name)
            }
        });
        [
            id,
            execution.function_id.to_string(),
            status.to_owned(),
            format_time(execution.accepted_at_ms),
            attempts.map(|count| count.to_string()).unwrap_or_default(),
            node.unwrap_or_default(),
            error.unwrap_or_default(),
            Vec::from_iter(kind.into_iter().chain(delay)).join(", "),
        ]
    });
    let heading = [
        "ID", "FUNCTION", "STATUS", "ACCEPTED", "ATTEMPTS", "NODE", "ERROR", "KIND",
    ];
    Ok(console.text(&table(heading, rows))?)
}

async fn all(api: &Api, options: &Options, args: &ListArgs) -> Result<Vec<Execution>, Failure> {
    let path = paths::executions(&options.space);
    let wanted = args.query();
    let mut found = Vec::new();
    let mut after = None::<ExecutionId>;
    while found.len() < args.limit {
        let limit = match args.search {
            Some(_) => PAGE_LEN,
            None => (args.limit - found.len()).min(PAGE_LEN),
        };
        let from = after.map_or_default(|id| format!("&after={id}"));
        let query = format!("limit={limit}{wanted}{from}");
        let page = api.fetch(path.get().query(&query)).await?;
        let listed = page.executions.into_iter();
        found.extend(listed.filter(|execution| args.accepts(execution)));
        match page.next {
            Some(next) => after = Some(next),
            None => break,
        }
    }
    found.truncate(args.limit);
    Ok(found)
}

/// Parses the name of a group. The `partitionkey` of an event may be longer than the group of a job.
pub(crate) fn group(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("group is empty, expected a name such as customer-7".to_owned());
    }
    Ok(text.to_owned())
}

fn status(text: &str) -> Result<StatusFilter, String> {
    let is_waiting = text == WAITING;
    let found = text.parse::<Status>().ok();
    let status = found.or_else(|| is_waiting.then_some(Status::Running));
    let wanted = status.map(|status| StatusFilter { status, is_waiting });
    wanted.ok_or_else(|| {
        let all = Status::NAMES.join(", ");
        format!("expected one of: {all}, {WAITING}")
    })
}

pub(crate) fn format_time(since_1970_ms: u64) -> String {
    let moment = UNIX_EPOCH.checked_add(Duration::from_millis(since_1970_ms));
    let is_representable =
        |moment: &SystemTime| *moment < UNIX_EPOCH + Duration::from_secs(253_402_300_800);
    match moment.filter(is_representable) {
        Some(moment) => humantime::format_rfc3339_seconds(moment).to_string(),
        None => since_1970_ms.to_string(),
    }
}

#[cfg(test)]
mod tests;
