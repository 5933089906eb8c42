//! `hearth calls`.

use std::time::Duration;

use clap::Args;
use protocol::FunctionId;
use protocol::time::duration_ms;

use crate::api::paths;
use crate::api::types::CallSummary;
use crate::app::select_environment;
use crate::console::Console;
use crate::failure::Failure;
use crate::function::logs::{
    check_period, continuation, missing_nodes_warning, query, shown_time, time_ms, warn,
};
use crate::options::Options;
use crate::records::fetch_or_print;
use crate::table::table;

#[rustfmt::skip]
const HEADING: [&str; 9] = ["STARTED", "FUNCTION", "VERSION", "RELEASE", "TRIGGER", "STATUS", "DURATION", "INVOCATION", "ERROR"];
#[rustfmt::skip]
const SLOW_HEADING: [&str; 11] = [
    "STARTED", "FUNCTION", "TRIGGER", "STATUS", "DURATION", "WAITED", "STARTUP", "RAN", "NODE", "INVOCATION", "ERROR",
];

#[derive(Debug, Clone, Args)]
pub struct CallsArgs {
    /// ID of the function [default: all functions in the space]
    #[arg(value_name = "ID", value_parser = crate::function::function_id)]
    id: Option<FunctionId>,

    /// Filter by outcome: an HTTP status such as `404`, or `failed`, which includes clients that gave up
    #[arg(long, value_name = "STATUS")]
    status: Option<String>,

    /// List only calls that took longer than this, such as `500ms`, and show how long each waited, started and ran
    #[arg(long, value_name = "DURATION", value_parser = crate::options::duration)]
    slower_than: Option<Duration>,

    /// List only calls of this published version
    #[arg(long, value_name = "N", requires = "id")]
    version: Option<u32>,

    /// List only calls with this text in their path, error or invocation ID
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,

    /// Show calls since this time: an age such as `30s` or `2h`, or a UTC timestamp such as `2027-01-31T03:00:00Z`
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    since: Option<u64>,

    /// Show calls until this time, in the same format as `--since`
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    until: Option<u64>,

    /// Continue with older calls; the previous command prints this value
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,

    /// Number of recent calls to show, up to 1000 [default: 100]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,

    /// Use the space of this environment from ./hearth.toml
    #[arg(long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
}

/// Prints the calls, newest first.
pub(crate) async fn run(
    options: &Options,
    args: &CallsArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    check_period(args.since, args.until)?;
    let options = &select_environment(options, args.environment.as_deref(), console)?;
    let query = query(&[
        ("function", args.id.as_ref().map(ToString::to_string)),
        ("status", args.status.clone()),
        ("version", args.version.map(|number| number.to_string())),
        (
            "slowerThanMs",
            args.slower_than.map(|time| duration_ms(time).to_string()),
        ),
        ("search", args.search.clone()),
        ("sinceMs", args.since.map(|at_ms| at_ms.to_string())),
        ("untilMs", args.until.map(|at_ms| at_ms.to_string())),
        ("after", args.cursor.clone()),
        ("limit", args.limit.map(|limit| limit.to_string())),
    ]);
    let call = paths::calls(&options.space).get().query(&query);
    let Some(list) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    let calls = list.calls.into_iter();
    console.text(&if args.slower_than.is_some() {
        table(SLOW_HEADING, calls.map(slow_row))
    } else {
        table(HEADING, calls.map(row))
    })?;
    let mut warnings = Vec::new();
    if list.truncated {
        let next = continuation(list.next.as_deref());
        warnings.push(format!("there are older calls: raise --limit, or {next}"));
    }
    if list.dropped > 0 {
        warnings.push(format!("{} calls could not be recorded", list.dropped));
    }
    if !list.missing_nodes.is_empty() {
        warnings.push(missing_nodes_warning(&list.missing_nodes.join(", ")));
    }
    warn(&warnings, console)
}

fn row(call: CallSummary) -> [String; 9] {
    let none = || "-".to_owned();
    let trigger = match (call.method, call.path) {
        (Some(method), Some(path)) => format!("{method} {path}"),
        _ => call.trigger,
    };
    [
        shown_time(call.started_at_ms),
        call.function_id,
        call.version.map_or_else(none, |number| number.to_string()),
        call.release.map_or_else(none, |number| number.to_string()),
        trigger,
        call.status.map_or_else(none, |status| status.to_string()),
        format_micros(call.duration_us),
        call.invocation_id,
        call.error.unwrap_or_default().replace('\n', " "),
    ]
}

fn slow_row(call: CallSummary) -> [String; 11] {
    let phases = [call.waited_us, call.start_us, call.run_us];
    let [waited, startup, ran] = phases.map(|micros| micros.map_or_default(format_micros));
    let node = call.node.clone();
    let [
        started,
        function,
        _,
        _,
        trigger,
        status,
        duration,
        invocation,
        error,
    ] = row(call);
    [
        started, function, trigger, status, duration, waited, startup, ran, node, invocation, error,
    ]
}

pub(crate) fn format_micros(micros: u64) -> String {
    format!("{}.{}ms", micros / 1_000, micros % 1_000 / 100)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok};

    #[test]
    fn slow_calls_are_listed_with_their_phases() {
        let list = r#"{"calls":[
{"invocationId":"a1","functionId":"web","trigger":"invoke","status":200,"startedAtMs":0,"durationUs":2500000,"waitedUs":400000,"startUs":2000000,"runUs":100000,"node":"n1"},
{"invocationId":"a2","functionId":"web","trigger":"invoke","status":499,"startedAtMs":0,"durationUs":3000000,"node":"n2"}],
"truncated":false,"dropped":0,"missingNodes":[]}"#;
        let server = Server::new(&[("200 OK", &[], list)]);
        check_ok(
            &server.run("calls --slower-than 1.5s"),
            "\
STARTED                   FUNCTION  TRIGGER  STATUS  DURATION  WAITED   STARTUP   RAN      NODE  INVOCATION  ERROR
1970-01-01T00:00:00.000Z  web       invoke   200     2500.0ms  400.0ms  2000.0ms  100.0ms  n1    a1          -
1970-01-01T00:00:00.000Z  web       invoke   499     3000.0ms  -        -         -        n2    a2          -
",
        );
        let line = "GET /v1/spaces/default/calls?slowerThanMs=1500";
        assert_eq!(server.request().line, line);
    }

    #[test]
    fn cursor_of_the_next_page_is_printed_and_sent() {
        let list = r#"{"calls":[],"truncated":true,"next":"4-5-6","dropped":0,"missingNodes":[]}"#;
        let server = Server::new(&[("200 OK", &[], list)]);
        let outcome = server.run("calls --cursor 7-8-9");
        assert!(outcome.err.ends_with("--cursor 4-5-6\n"), "{outcome:?}");
        assert_eq!(
            server.request().line,
            "GET /v1/spaces/default/calls?after=7-8-9"
        );
    }

    #[test]
    fn calls_are_listed_with_what_is_missing() {
        let list = r#"{"calls":[{"invocationId":"a1","functionId":"web","version":2,"release":4,"trigger":"http","method":"GET","path":"/cart",
            "status":500,"startedAtMs":0,"durationUs":1250,"node":"n1"}],"truncated":false,"dropped":3,"missingNodes":["n2"]}"#;
        let server = Server::new(&[("200 OK", &[], list)]);
        let outcome = server.run("calls web --status failed");
        assert_eq!(
            server.request().line,
            "GET /v1/spaces/default/calls?function=web&status=failed"
        );
        let row = outcome.out.lines().last().unwrap().split_whitespace();
        assert_eq!(
            row.collect::<Vec<_>>().join(" "),
            "1970-01-01T00:00:00.000Z web 2 4 GET /cart 500 1.2ms a1 -"
        );
        assert!(outcome.err.contains("3 calls") && outcome.err.ends_with("nodes: n2\n"));
    }
}
