//! `hearth function logs`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use clap::Args;
use protocol::time::{duration_ms, unix_ms};
use protocol::{FunctionId, InvocationId};
use reqwest::Response;
use serde::Deserialize;

use crate::api::{Api, Call};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::{Options, duration};
use crate::table::short_id;

mod tail;

/// The node splits longer lines of a function, so more data without a line break is not a log.
const LINE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// 9999-12-31T23:59:59.999Z, the latest time that `humantime` can format.
const DATE_MS_MAX: u64 = 253_402_300_799_999;

/// Arguments of `hearth function logs`.
#[derive(Debug, Clone, Args)]
pub struct LogsArgs {
    /// ID of the function
    #[arg(value_name = "ID", value_parser = super::function_id)]
    id: FunctionId,

    /// Continue to print new lines, until interrupted
    #[arg(long, short)]
    follow: bool,

    /// Print only the last N stored lines; with `--follow`, continue with new ones
    #[arg(long, value_name = "N")]
    tail: Option<usize>,

    /// Print only lines of the last DURATION, such as `30s`, `10m` or `2h`
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    since: Option<Duration>,

    /// Print only output from the time of this invocation; for an execution, use its ID
    #[arg(long, value_name = "ID")]
    invocation: Option<InvocationId>,
}

/// One line of output, in the format of the API.
#[derive(Deserialize)]
struct Line {
    at_ms: u64,
    node: String,
    stream: String,
    instance: String,
    text: String,
}

/// The text of a stored line.
#[derive(Debug)]
pub(crate) struct LineText {
    pub(crate) text: String,
    /// Whether the node wrote it, and not the function.
    pub(crate) is_notice: bool,
}

/// The lines of a response, as they arrive.
struct LineReader<'a> {
    api: &'a Api,
    /// `None` after the end of the response.
    response: Option<Response>,
    /// How long to wait for more data.
    limit: Duration,
    /// Older lines are skipped.
    since_ms: u64,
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
    let since_ms = args.since.map_or(0, |age| {
        unix_ms(SystemTime::now()).saturating_sub(duration_ms(age))
    });
    let api = Api::config(options)?;
    let mut lines = LineReader::open(&api, options, args, args.follow, since_ms).await?;
    if args.tail.is_none() && !args.follow {
        return print_by_time(&mut lines, options, console).await;
    }
    if let Some(len_max) = args.tail {
        let stored = match args.follow {
            true => Some(LineReader::open(&api, options, args, false, since_ms).await?),
            false => None,
        };
        for line in tail::read(&mut lines, stored, len_max).await? {
            print(&line, options, console)?;
        }
    }
    while let Some(line) = lines.next().await? {
        print(&line, options, console)?;
    }
    Ok(())
}

/// Prints the stored lines, oldest first: the nodes send theirs independently. Those before a broken connection are printed too.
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
        print(line, options, console)?;
    }
    ended
}

/// The text of the last stored lines of a function, on all nodes together.
///
/// # Errors
/// When the request fails, or the connection breaks.
pub(crate) async fn last(
    options: &Options,
    id: &FunctionId,
    len_max: usize,
) -> Result<Vec<LineText>, Failure> {
    let args = LogsArgs {
        id: id.clone(),
        follow: false,
        tail: Some(len_max),
        since: None,
        invocation: None,
    };
    let api = Api::config(options)?;
    let mut lines = LineReader::open(&api, options, &args, false, 0).await?;
    let lines = tail::read(&mut lines, None, len_max).await?;
    let mut texts = Vec::new();
    for line in lines {
        let (text, is_notice) = match serde_json::from_str::<Line>(&line) {
            Ok(parsed) => (
                parsed.text,
                matches!(parsed.stream.as_str(), "hearth" | "platform"),
            ),
            Err(_) => (line, false),
        };
        texts.extend(text.split('\r').map(|part| LineText {
            text: part.to_owned(),
            is_notice,
        }));
    }
    Ok(texts)
}

impl<'a> LineReader<'a> {
    /// Requests the stored lines, and with `follow` also the new ones.
    async fn open(
        api: &'a Api,
        options: &Options,
        args: &LogsArgs,
        follow: bool,
        since_ms: u64,
    ) -> Result<Self, Failure> {
        let path = [
            "v1",
            "spaces",
            options.space.as_str(),
            "functions",
            args.id.as_str(),
            "logs",
        ];
        let invocation = args.invocation.as_ref();
        let wanted = [
            follow.then(|| "follow=true".to_owned()),
            invocation.map(|id| format!("invocation={id}")),
        ];
        let query: Vec<_> = wanted.into_iter().flatten().collect();
        let query = query.join("&");
        let mut call = Call::get(&path);
        if !query.is_empty() {
            call = call.query(&query);
        }
        Ok(Self {
            api,
            response: Some(api.open(call).await?),
            // With `--follow`, a function may write nothing for any time. Without it, all lines come at once.
            limit: if follow { Duration::MAX } else { api.limit() },
            since_ms,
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
                if !line.is_empty() && at_ms(&line) >= self.since_ms {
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

fn print(line: &str, options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    if options.json {
        writeln!(console.out, "{line}")?;
    } else {
        writeln!(console.out, "{}", shown(line))?;
    }
    Ok(console.out.flush()?)
}

/// The time of a line. A line in an unknown format counts as new, so that no output is lost.
fn at_ms(line: &str) -> u64 {
    serde_json::from_str(line).map_or(u64::MAX, |line: Line| line.at_ms)
}

/// The line in readable form. A line in an unknown format is returned unchanged, so that no output is lost.
fn shown(line: &str) -> String {
    let Ok(Line {
        at_ms,
        node,
        stream,
        instance,
        text,
    }) = serde_json::from_str(line)
    else {
        return line.to_owned();
    };
    let at = if at_ms <= DATE_MS_MAX {
        humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string()
    } else {
        at_ms.to_string()
    };
    let prefix = format!("{at} {node} {} {stream}: ", short_id(&instance));
    // Lambda's runtimes join the lines of one message, such as a traceback, with carriage returns.
    let text = text.replace('\r', &format!("\n{prefix}"));
    format!("{prefix}{text}")
}

#[cfg(test)]
mod tests;
