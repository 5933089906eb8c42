//! `hearth function logs`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use clap::Args;
use protocol::time::{duration_ms, unix_ms};
use protocol::{ApplicationName, FunctionId, InvocationId, Reason};
use reqwest::Response;
use serde::Deserialize;
use url::form_urlencoded;

use crate::api::{Api, paths};
use crate::app::select_environment;
use crate::console::Console;
use crate::failure::Failure;
use crate::options::{Options, duration};
use crate::table::short_id;

mod follow;
mod merged;
mod stored;
mod watch;

/// Nodes split longer log lines, so more data than this without a line break is not a log.
const LINE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// 9999-12-31T23:59:59.999Z, the latest time that `humantime` can format.
const DATE_MS_MAX: u64 = 253_402_300_799_999;
const OLDER_LINES: &str = "older lines match too";

#[derive(Debug, Clone, Default, Args)]
pub struct LogsArgs {
    /// ID of the function [default: all functions in the space]
    #[arg(value_name = "ID", value_parser = super::function_id)]
    id: Option<FunctionId>,

    /// Show logs from all functions in this application
    #[arg(long, value_name = "APP", conflicts_with = "id")]
    app: Option<ApplicationName>,

    /// Stream new lines until interrupted, and reconnect when a node restarts; functions created later are not included
    #[arg(long, short)]
    follow: bool,

    /// Follow all functions, including those created later, and prefix each line with only its function; `hearth dev` uses this
    #[arg(long, hide = true, conflicts_with_all = ["id", "app", "tail", "until", "cursor"])]
    watch: bool,

    /// Print only the last N stored lines; with `--follow`, continue with new ones
    #[arg(long, value_name = "N")]
    tail: Option<usize>,

    /// Show only lines that contain this text (case-insensitive)
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,

    /// Show lines since this time: an age such as `30s` or `2h`, or a UTC timestamp such as `2027-01-31T03:00:00Z`
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    since: Option<u64>,

    /// Show lines until this time, in the same format as `--since`
    #[arg(long, value_name = "TIME", value_parser = time_ms, conflicts_with = "follow")]
    until: Option<u64>,

    /// Continue with the older lines of a search; the previous command prints this value
    #[arg(long, value_name = "CURSOR", conflicts_with_all = ["follow", "app"])]
    cursor: Option<String>,

    /// Show only lines written during this invocation or job; for a workflow, use `hearth execution logs`
    #[arg(long, value_name = "ID")]
    invocation: Option<InvocationId>,

    /// Use the space of this environment from ./hearth.toml
    #[arg(long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
}

/// One line of output, in the format of the API.
#[derive(Deserialize)]
struct Line {
    at_ms: u64,
    node: String,
    stream: String,
    instance: String,
    #[serde(default)]
    invocations: Vec<String>,
    text: String,
    /// Present only in search results.
    function_id: Option<String>,
    /// Present only in a notice that the node has lost or regained its connection to a peer.
    connected: Option<bool>,
}

/// The lines of a response, as they arrive.
struct LineReader<'a> {
    api: &'a Api,
    /// `None` after the end of the response.
    response: Option<Response>,
    /// How long to wait for more data.
    limit: Duration,
    /// Filters are also applied locally, because following several functions begins with a request without a query.
    args: LogsArgs,
    /// Warnings about incomplete results.
    warnings: Vec<String>,
    /// The cursor of the next page, if older lines match too.
    cursor: Option<String>,
    pending: BytesMut,
}

/// Prints the lines that the nodes have, and with `--follow` also each new line.
///
/// # Errors
/// When the request fails, the connection breaks, or the output cannot be printed.
pub(crate) async fn run(
    options: &Options,
    args: &LogsArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    check_period(args.since, args.until)?;
    let options = &select_environment(options, args.environment.as_deref(), console)?;
    let api = Api::config(options)?;
    if args.watch {
        return Box::pin(watch::run(&api, options, args, console)).await;
    }
    let printed = if args.follow || args.tail.is_some() || args.app.is_some() {
        Box::pin(merged::run(&api, options, args, console)).await
    } else {
        print_page(&api, options, args, console).await
    };
    printed.map_err(|failure| match args.id {
        Some(_) => explain_missing(failure, args.follow),
        None => failure,
    })
}

async fn print_page(
    api: &Api,
    options: &Options,
    args: &LogsArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut lines = LineReader::open(api, options, args, &args.query(None)).await?;
    print_by_time(&mut lines, options, console).await?;
    warn(&lines.warnings, console)
}

/// Prints the stored lines of these invocations, one invocation after the other.
///
/// # Errors
/// Like [`run`].
pub(crate) async fn print_invocations(
    api: &Api,
    options: &Options,
    id: &FunctionId,
    invocations: Vec<InvocationId>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut warnings = Vec::new();
    for invocation in invocations {
        let args = LogsArgs {
            id: Some(id.clone()),
            invocation: Some(invocation),
            ..LogsArgs::default()
        };
        let opened = LineReader::open(api, options, &args, &args.query(None)).await;
        let mut lines = opened.map_err(|failure| explain_missing(failure, false))?;
        warnings.append(&mut lines.warnings);
        print_by_time(&mut lines, options, console).await?;
    }
    warnings.sort();
    warnings.dedup();
    warn(&warnings, console)
}

/// Adds hints about applications and removed functions to a "function not found" error.
fn explain_missing(failure: Failure, follows: bool) -> Failure {
    if !failure.has_reason(Reason::RecordNotFound) {
        return failure;
    }
    let failure = failure.hint(
        "for an application, use `hearth logs --app NAME`; `hearth logs` alone searches the whole space",
    );
    failure.hint(if follows {
        "if a release has removed the function, read its logs without --follow"
    } else {
        "logs are deleted with their function; if a release removed the function, its logs were empty or have expired"
    })
}

/// Parses an age or a time, into milliseconds since 1970.
///
/// # Errors
/// When it is neither.
pub(crate) fn time_ms(text: &str) -> Result<u64, String> {
    if let Ok(time) = humantime::parse_rfc3339_weak(text) {
        return Ok(unix_ms(time));
    }
    let age = duration(text)
        .map_err(|why| format!("{why}, or a time in UTC such as 2027-01-31T03:00:00Z"))?;
    Ok(unix_ms(SystemTime::now()).saturating_sub(duration_ms(age)))
}

/// Checks the times of `--since` and `--until`.
///
/// # Errors
/// When the period ends before it begins.
pub(crate) fn check_period(since_ms: Option<u64>, until_ms: Option<u64>) -> Result<(), Failure> {
    match since_ms.zip(until_ms) {
        Some((since_ms, until_ms)) if since_ms > until_ms => {
            let since = shown_time(since_ms);
            let until = shown_time(until_ms);
            let message = format!("--since is {since}, expected a time before --until, {until}");
            Err(Failure::usage(message).hint("ages count back from now: --since 1h --until 1m"))
        }
        _ => Ok(()),
    }
}

/// Encodes the parameters that have a value.
pub(crate) fn query(parameters: &[(&str, Option<String>)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in parameters {
        if let Some(value) = value {
            query.append_pair(name, value);
        }
    }
    query.finish()
}

/// A time in UTC, with milliseconds.
pub(crate) fn shown_time(at_ms: u64) -> String {
    if at_ms > DATE_MS_MAX {
        return at_ms.to_string();
    }
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string()
}

/// The warning about nodes whose records are missing.
pub(crate) fn missing_nodes_warning(names: &str) -> String {
    format!("results are missing or incomplete for these nodes: {names}")
}

/// Says how to get the next page. A node of version 0.2 sends no cursor.
pub(crate) fn continuation(cursor: Option<&str>) -> String {
    match cursor {
        Some(cursor) => format!("continue with --cursor {cursor}"),
        None => "continue with --until".to_owned(),
    }
}

/// Prints warnings to standard error.
pub(crate) fn warn(warnings: &[String], console: &mut Console<'_>) -> Result<(), Failure> {
    for warning in warnings {
        writeln!(console.err, "hearth: {warning}")?;
    }
    Ok(())
}

/// Prints stored lines sorted by time, because nodes send them independently. If the connection breaks, prints what
/// arrived.
async fn print_by_time(
    lines: &mut LineReader<'_>,
    options: &Options,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut stored = Vec::new();
    let ended = loop {
        match lines.next().await {
            Ok(Some(line)) => stored.push(line),
            Ok(None) => break Ok(()),
            Err(failure) => break Err(failure),
        }
    };
    stored.sort_by_cached_key(|line| at_ms(line));
    for line in &stored {
        print(line, options, &lines.args, console)?;
    }
    ended
}

impl LogsArgs {
    fn query(&self, limit: Option<usize>) -> String {
        let invocation = self.invocation.as_ref();
        query(&[
            ("follow", self.follow.then(|| "true".to_owned())),
            ("invocation", invocation.map(ToString::to_string)),
            ("search", self.search.clone()),
            ("sinceMs", self.since.map(|at_ms| at_ms.to_string())),
            ("untilMs", self.until.map(|at_ms| at_ms.to_string())),
            ("after", self.cursor.clone()),
            ("limit", limit.map(|limit| limit.to_string())),
        ])
    }

    /// Whether a line matches the filters. Lines in an unknown format always match, so that no output is lost.
    fn selects(&self, line: &str) -> bool {
        let Ok(line) = serde_json::from_str::<Line>(line) else {
            return true;
        };
        if line.connected.is_some() {
            return true;
        }
        let period = self.since.unwrap_or(0)..=self.until.unwrap_or(u64::MAX);
        let has_id = |id: &InvocationId| line.invocations.iter().any(|other| other == id.as_str());
        let has_text = |text: &str| {
            let lowercase = line.text.to_ascii_lowercase();
            lowercase.contains(&text.to_ascii_lowercase())
        };
        period.contains(&line.at_ms)
            && self.invocation.as_ref().is_none_or(has_id)
            && self.search.as_deref().is_none_or(has_text)
    }
}

impl<'a> LineReader<'a> {
    /// Requests lines with this query.
    async fn open(
        api: &'a Api,
        options: &Options,
        args: &LogsArgs,
        query: &str,
    ) -> Result<Self, Failure> {
        let path = match &args.id {
            Some(id) => paths::function_logs(&options.space, id),
            None => paths::logs(&options.space),
        };
        let response = api.open(path.get().query(query)).await?;
        let cursor = header(&response, "x-hearth-next");
        Ok(Self {
            api,
            warnings: warnings(&response, cursor.as_deref().filter(|_| args.app.is_none())),
            cursor,
            response: Some(response),
            // With `--follow`, a function may be silent indefinitely. Otherwise all lines arrive at once.
            limit: if args.follow {
                Duration::MAX
            } else {
                api.limit()
            },
            args: args.clone(),
            pending: BytesMut::new(),
        })
    }

    /// Waits for the next line; `None` at the end.
    ///
    /// # Cancel safety
    /// Dropping the future loses no line.
    async fn next(&mut self) -> Result<Option<String>, Failure> {
        loop {
            while let Some(line) = self.take_line() {
                if !line.is_empty() && self.args.selects(&line) {
                    return Ok(Some(line));
                }
            }
            let Some(response) = &mut self.response else {
                return Ok(None);
            };
            let chunk = self.api.next_chunk(response, self.limit).await?;
            match chunk {
                Some(chunk) => self.pending.extend_from_slice(&chunk),
                None => self.response = None,
            }
        }
    }

    /// Removes the first line from the data that has arrived.
    fn take_line(&mut self) -> Option<String> {
        let is_complete = self.response.is_none() || self.pending.len() > LINE_BYTES_MAX;
        let len = match self.pending.iter().position(|byte| *byte == b'\n') {
            Some(end) => end + 1,
            None if is_complete && !self.pending.is_empty() => self.pending.len(),
            None => return None,
        };
        let line = self.pending.split_to(len);
        let line = String::from_utf8_lossy(&line);
        Some(line.lines().next().unwrap_or_default().to_owned())
    }
}

/// Builds warnings from the headers that mark a response as incomplete or imprecise.
fn warnings(response: &Response, cursor: Option<&str>) -> Vec<String> {
    let header = |name: &str| header(response, name);
    let older = format!(
        "{OLDER_LINES}: narrow the search, or {}",
        continuation(cursor)
    );
    let overlapping =
        "some lines may come from other calls that ran in the same instance at the same time";
    let warnings = [
        header("x-hearth-truncated").map(|_| older),
        header("x-hearth-overlapping").map(|_| overlapping.to_owned()),
        header("x-hearth-dropped").map(|count| format!("{count} lines could not be stored")),
        header("x-hearth-missing-nodes").map(|names| missing_nodes_warning(&names)),
    ];
    warnings.into_iter().flatten().collect()
}

fn header(response: &Response, name: &str) -> Option<String> {
    let value = response.headers().get(name)?;
    Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
}

fn print(
    line: &str,
    options: &Options,
    args: &LogsArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        writeln!(console.out, "{line}")?;
    } else {
        let mut text = shown(line, args.id.is_none());
        if console.is_terminal {
            text = without_colours(&text);
        }
        writeln!(console.out, "{text}")?;
    }
    Ok(console.out.flush()?)
}

/// Removes the sequences that set colours. Many programs log them, and in escaped form they would bury the text.
fn without_colours(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        match rest.strip_prefix('m') {
            Some(rest) => plain.push_str(rest),
            None => plain.extend(["\x1b[", part]),
        }
    }
    plain
}

/// The time of a line. A line in an unknown format counts as new, so that no output is lost.
fn at_ms(line: &str) -> u64 {
    serde_json::from_str(line).map_or(u64::MAX, |line: Line| line.at_ms)
}

/// The line in readable form. A line in an unknown format is returned unchanged, so that no output is lost.
fn shown(line: &str, with_function: bool) -> String {
    let Ok(Line {
        at_ms,
        node,
        stream,
        instance,
        text,
        function_id,
        ..
    }) = serde_json::from_str(line)
    else {
        return line.to_owned();
    };
    let at = shown_time(at_ms);
    let instance = short_id(&instance);
    let prefix = match function_id.filter(|_| with_function) {
        Some(id) => format!("{at} {id} {node} {instance} {stream}: "),
        None => format!("{at} {node} {instance} {stream}: "),
    };
    // Lambda's runtimes join the lines of one message, such as a traceback, with carriage returns.
    let text = text.replace(['\r', '\n'], &format!("\n{prefix}"));
    format!("{prefix}{text}")
}

#[cfg(test)]
mod tests;
