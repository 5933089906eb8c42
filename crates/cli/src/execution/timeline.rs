//! `hearth execution show` and `logs`: what a job or a workflow has done, and what it waits for.

use std::collections::HashMap;

use protocol::execution::Status;
use protocol::workflow::{OperationType, Timeline, TimelineOperation, Workflow};
use protocol::{Execution, ExecutionId, InvocationId};
use reqwest::Method;

use super::{
    ExecutionContent, accept, delayed_until, format_time, request_execution, resume, shown_node,
    shown_status,
};
use crate::api::{Api, paths};
use crate::calls::format_micros;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::function::invoke::space_option;
use crate::function::logs;
use crate::options::Options;
use crate::table::table;

/// Operations per request, which is the most that the API allows.
const PAGE_LEN: usize = 1000;

/// Truncation limits for results and errors. `--json` output is not truncated.
const TEXT_CHARS_MAX: usize = 120;
pub(super) const ERROR_CHARS_MAX: usize = 1000;

/// Reads all pages of a workflow's timeline.
///
/// # Errors
/// When the execution is no workflow, or the API does not respond.
pub(super) async fn read(
    api: &Api,
    options: &Options,
    id: ExecutionId,
) -> Result<Timeline, Failure> {
    let mut timeline = read_page(api, options, id, &format!("limit={PAGE_LEN}")).await?;
    while let Some(after) = timeline.next {
        let page = read_page(api, options, id, &format!("limit={PAGE_LEN}&after={after}")).await?;
        timeline.operations.extend(page.operations);
        timeline.invocations = page.invocations;
        timeline.next = page.next;
    }
    Ok(timeline)
}

/// The name of an operation, or else its ID.
fn name(operation: &TimelineOperation) -> String {
    one_line(operation.name.as_deref().unwrap_or(&operation.id))
}

/// Prints the state of an execution, and the attempts of a job or the timeline of a workflow.
pub(super) async fn show(
    api: &Api,
    options: &Options,
    id: ExecutionId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let response = request_execution(api, options, Method::GET, id).await?;
    let execution: Execution = response.json()?;
    let timeline = match &execution.workflow {
        Some(_) => Some(read(api, options, id).await?),
        None => None,
    };
    if options.json {
        let timeline = serde_json::to_string(&timeline).expect("a timeline has a JSON form");
        let execution = response.text();
        let execution = execution.trim_end();
        return Ok(console.json(&format!(
            r#"{{"execution":{execution},"timeline":{timeline}}}"#
        ))?);
    }
    console.text(&summary(&execution, &response.json()?))?;
    if let Some(at_ms) = paused_at_ms(api, options, &execution).await {
        let function = &execution.function_id;
        let space = space_option(options);
        let since = format_time(at_ms);
        console.text(&format!(
            "paused: its function is paused since {since}; it waits for `hearth function resume {function}{space}`"
        ))?;
    }
    if !execution.attempts.is_empty() {
        console.text(&format!("\n{}", attempts(&execution)))?;
    }
    if let Some(timeline) = timeline.filter(|_| !lacks_details(&execution)) {
        console.text(&format!(
            "\n{}\n\n{}",
            operations(&timeline),
            invocations(&timeline)
        ))?;
        for resumption in &timeline.resumptions {
            let after = resumption.error.as_deref().map(one_line);
            let after = after
                .map(|error| format!(" after {error}"))
                .unwrap_or_default();
            let at = format_time(resumption.at_ms);
            console.text(&format!("resumed: {at}{after}"))?;
        }
    }
    if let Some(hint) = resume::hint(&execution, options) {
        writeln!(console.err, "hint: {hint}")?;
    }
    Ok(())
}

/// Prints the output of the invocations of an execution, oldest first.
pub(super) async fn print_logs(
    api: &Api,
    options: &Options,
    id: ExecutionId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let execution: Execution = request_execution(api, options, Method::GET, id)
        .await?
        .json()?;
    if lacks_details(&execution) {
        let function = &execution.function_id;
        let message = format!(
            "the history of workflow {id} was removed, so its invocations are unknown; search the logs of function {function} instead"
        );
        return Err(Failure::new(Exit::Failed, message));
    }
    let invocations: Vec<InvocationId> = if execution.workflow.is_some() {
        let timeline = read_page(api, options, id, "limit=1").await?;
        timeline
            .invocations
            .into_iter()
            .map(|invocation| invocation.id)
            .collect()
    } else {
        vec![id.to_string().parse().expect("a UUID is a valid ID")]
    };
    let function = &execution.function_id;
    logs::print_invocations(api, options, function, invocations, console).await
}

/// Returns when a waiting execution's function was paused. Lookup errors yield `None`, because they should not fail
/// `show`.
async fn paused_at_ms(api: &Api, options: &Options, execution: &Execution) -> Option<u64> {
    let is_waiting = matches!(execution.status, Status::Accepted | Status::Queued)
        || execution
            .workflow
            .as_ref()
            .is_some_and(|workflow| workflow.is_waiting);
    if !is_waiting {
        return None;
    }
    let path = paths::function(&options.space, &execution.function_id);
    let record = api.fetch(path.get()).await.ok()?;
    record["pausedAtMs"].as_u64()
}

async fn read_page(
    api: &Api,
    options: &Options,
    id: ExecutionId,
    query: &str,
) -> Result<Timeline, Failure> {
    let path = paths::timeline(&options.space, id);
    let response = api.call(path.get().query(query)).await?;
    accept(response)?.json()
}

/// Whether a workflow's history was removed, leaving only its name and outcome.
pub(super) fn lacks_details(execution: &Execution) -> bool {
    let workflow = execution.workflow.as_ref();
    workflow.is_some_and(|workflow| workflow.details_removed)
}

fn summary(execution: &Execution, content: &ExecutionContent) -> String {
    let workflow = execution.workflow.as_ref();
    let version = workflow.and_then(|workflow| workflow.version);
    let result = content.result.as_ref();
    let error = execution.last_error();
    let was_retried = workflow.is_none() && execution.attempts_made > 1;
    let input = content.payload.as_ref();
    let fields = [
        ("id", Some(execution.id.to_string())),
        ("function", Some(execution.function_id.to_string())),
        ("version", version.map(|version| version.to_string())),
        ("name", workflow.map(|workflow| workflow.name.clone())),
        (
            "group",
            execution
                .group
                .as_deref()
                .map(|group| cut(group, ERROR_CHARS_MAX)),
        ),
        ("status", Some(shown_status(execution).to_owned())),
        (
            "progress",
            content
                .progress
                .as_ref()
                .map(|value| cut(value.get(), ERROR_CHARS_MAX)),
        ),
        ("accepted", Some(format_time(execution.accepted_at_ms))),
        ("delayed until", delayed_until(execution)),
        (
            "attempts",
            (was_retried || execution.is_in_backoff()).then(|| execution.attempts_made.to_string()),
        ),
        (
            "next attempt",
            execution.next_attempt_at_ms().map(format_time),
        ),
        ("ended", execution.ended_at_ms.map(format_time)),
        ("retry of", execution.retry_of.map(|id| id.to_string())),
        ("retried as", execution.retried_as.map(|id| id.to_string())),
        ("input", input.map(|input| one_line(input.value.get()))),
        ("result", result.map(|result| one_line(result.value.get()))),
        (
            if execution.status.is_end() {
                "error"
            } else {
                "last error"
            },
            error.map(|error| cut(&error.message, ERROR_CHARS_MAX)),
        ),
        ("move", workflow.and_then(describe_move)),
        (
            "details",
            lacks_details(execution).then(|| "removed to free up storage".to_owned()),
        ),
    ];
    format_fields(fields)
}

/// Formats a line for each field that has a value.
pub(super) fn format_fields(
    fields: impl IntoIterator<Item = (&'static str, Option<String>)>,
) -> String {
    let lines = fields
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name}: {}", value?)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Describes a pending or rejected switch to the deployed code.
fn describe_move(workflow: &Workflow) -> Option<String> {
    if workflow.is_moving {
        return Some("waits for the check of the live code".to_owned());
    }
    let why = workflow.move_error.as_deref()?;
    Some(format!("rejected: {}", cut(why, ERROR_CHARS_MAX)))
}

/// A row for each attempt that the record keeps.
fn attempts(execution: &Execution) -> String {
    let made = execution.attempts_made as usize;
    let first = made.saturating_sub(execution.attempts.len()) + 1;
    let rows = (first..).zip(&execution.attempts).map(|(number, attempt)| {
        let phases = attempt.phases.named();
        let phases = phases.map(|(name, micros)| format!("{name} {}", format_micros(micros)));
        [
            number.to_string(),
            shown_node(execution, attempt),
            format_time(attempt.started_at_ms),
            attempt.ended_at_ms.map_or_default(format_time),
            attempt
                .start
                .map_or_default(|start| start.as_str().to_owned()),
            Vec::from_iter(phases).join(", "),
            attempt
                .error
                .as_ref()
                .map_or_default(|error| one_line(&error.message)),
        ]
    });
    let heading = [
        "ATTEMPT", "NODE", "STARTED", "ENDED", "START", "PHASES", "ERROR",
    ];
    table(heading, rows)
}

/// A row for each operation, indented below its context, and one for each failed attempt.
fn operations(timeline: &Timeline) -> String {
    let mut rows = Vec::new();
    let mut depths = HashMap::<&str, usize>::new();
    let operations = timeline.operations.iter();
    for operation in operations.filter(|operation| operation.kind != OperationType::Execution) {
        let parent = operation.parent_id.as_deref().and_then(|id| depths.get(id));
        let depth = parent.map_or(0, |depth| depth + 1);
        depths.insert(operation.id.as_str(), depth);
        let indent = "  ".repeat(depth);
        let attempts = operation
            .attempts
            .last()
            .map(|attempt| attempt.number.to_string());
        rows.push([
            format!("{indent}{}", name(operation)),
            operation.kind.to_string(),
            if operation.discarded {
                "DISCARDED".to_owned()
            } else {
                operation.status.to_string()
            },
            attempts.unwrap_or_default(),
            format_time(operation.started_at_ms),
            details(operation),
        ]);
        for attempt in &operation.attempts {
            if let Some(error) = &attempt.error {
                rows.push([
                    format!("{indent}  #{}", attempt.number),
                    "ATTEMPT".to_owned(),
                    "FAILED".to_owned(),
                    String::new(),
                    format_time(attempt.started_at_ms),
                    one_line(error),
                ]);
            }
        }
    }
    let heading = [
        "OPERATION",
        "TYPE",
        "STATUS",
        "ATTEMPTS",
        "STARTED",
        "DETAILS",
    ];
    table(heading, rows)
}

fn details(operation: &TimelineOperation) -> String {
    let is_open = !operation.status.is_end() && !operation.discarded;
    let parts = [
        ("function", operation.function.as_deref().map(one_line)),
        ("execution", operation.execution.map(|id| id.to_string())),
        (
            "callback",
            operation.callback_id.clone().filter(|_| is_open),
        ),
        (
            "due",
            operation.due_at_ms.filter(|_| is_open).map(format_time),
        ),
        ("result", operation.result.as_deref().map(one_line)),
        ("error", operation.error.as_deref().map(one_line)),
    ];
    let parts = parts
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name} {}", value?)));
    parts.collect::<Vec<_>>().join("  ")
}

fn invocations(timeline: &Timeline) -> String {
    let rows = timeline.invocations.iter().map(|invocation| {
        [
            invocation.id.to_string(),
            format_time(invocation.started_at_ms),
            invocation.ended_at_ms.map(format_time).unwrap_or_default(),
            invocation
                .error
                .as_deref()
                .map(one_line)
                .unwrap_or_default(),
        ]
    });
    table(["INVOCATION", "STARTED", "ENDED", "ERROR"], rows)
}

pub(super) fn one_line(text: &str) -> String {
    cut(text, TEXT_CHARS_MAX)
}

/// Truncates text from a function, and replaces line breaks and other control characters with spaces.
pub(super) fn cut(text: &str, chars_max: usize) -> String {
    let mut chars = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut line: String = chars.by_ref().take(chars_max).collect();
    if chars.next().is_some() {
        line.push_str("...");
    }
    line
}
