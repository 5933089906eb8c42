//! `hearth function invoke --async --batch`: queues the invocations of a file with JSON lines.

use std::path::Path;

use protocol::api::{BATCH_ITEMS_MAX, BatchItem, BatchRequest, BatchResults};

use super::{InvokeTarget, NEW_KEY_HINT, check_repeat, failure};
use crate::api::{Api, paths};
use crate::console::{Console, shown};
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// Queues the invocations, and prints the ID of each execution.
///
/// # Errors
/// When the file is invalid, no response came, or an invocation was rejected or repeats an unsuccessful one.
pub(super) async fn run(
    options: &Options,
    function: &InvokeTarget,
    path: &Path,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let file = shown(path);
    let (lines, items) = parse(&console.read_large(path)?, &file, BATCH_ITEMS_MAX)?;
    let body = BatchRequest {
        function_name: function.text.clone(),
        space: Some(options.space.clone()),
        items,
    };
    let call = paths::invoke_batch().post().json(&body);
    let api = Api::functions(options)?;
    let response = Box::pin(api.call(call)).await?;
    if !response.status.is_success() {
        let mut refusal = failure(options, &function.id, &response);
        refusal.message = with_line(&refusal.message, &lines);
        return Err(refusal);
    }
    let BatchResults { results } = response.json()?;
    if options.json {
        console.json(&response.text())?;
    }
    let mut refused = 0;
    let mut unsuccessful = 0;
    for (line, result) in lines.iter().zip(&results) {
        if let Some(error) = &result.error {
            refused += 1;
            let message = with_line(&error.message, &lines);
            writeln!(console.err, "line {line}: {message}")?;
        } else if let Some(execution) = result.execution {
            if let Err(why) = check_repeat(execution, result.status) {
                unsuccessful += 1;
                writeln!(console.err, "line {line}: {why}")?;
            } else if !options.json {
                console.text(&execution.to_string())?;
            }
        }
    }
    let unqueued = refused + unsuccessful;
    if unqueued == 0 {
        return Ok(());
    }
    let message = format!(
        "{unqueued} of {} invocations were not accepted",
        lines.len()
    );
    let mut failure = Failure::new(Exit::Failed, message);
    if refused > 0 {
        failure = failure.hint("send only the rejected lines again, or the whole file if each line has an idempotency_key");
    }
    if unsuccessful > 0 {
        failure = failure.hint(NEW_KEY_HINT);
    }
    Err(failure)
}

/// Parses a batch file into line numbers and their items.
pub(super) fn parse(
    text: &str,
    file: &str,
    len_max: usize,
) -> Result<(Vec<usize>, Vec<BatchItem>), Failure> {
    let mut lines = Vec::new();
    let mut items = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim_ascii();
        if line.is_empty() {
            continue;
        }
        if items.len() == len_max {
            let why = format!("{file} has more than {len_max} invocations");
            let hint = format!(
                "split the file with `split -l {len_max}`, or leave out --async to wait for the results"
            );
            return Err(Failure::usage(why).hint(hint));
        }
        let item = parse_line(line).map_err(|why| {
            Failure::usage(format!("line {number} of {file}: {why}"))
                .hint(r#"each line is one object, such as {"payload": {"order": 7}}"#)
        })?;
        lines.push(number);
        items.push(item);
    }
    if items.is_empty() {
        let why = format!("{file} is empty, expected one invocation in each line");
        return Err(Failure::usage(why));
    }
    Ok((lines, items))
}

fn parse_line(line: &str) -> Result<BatchItem, String> {
    if !line.starts_with('{') {
        return Err("it is not a JSON object".to_owned());
    }
    serde_json::from_str(line)
        .map_err(|error| error.to_string().replace(" at line 1 column", " at column"))
}

/// Replaces the first `items[N]` in a message of the API with the line of that item.
pub(super) fn with_line(message: &str, lines: &[usize]) -> String {
    let replaced = message.split_once("items[").and_then(|(before, rest)| {
        let (index, after) = rest.split_once(']')?;
        let line = lines.get(index.parse::<usize>().ok()?)?;
        Some(format!("{before}line {line}{after}"))
    });
    replaced.unwrap_or_else(|| message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Server, check_ok, run_against};

    const COMMAND: &str = "function invoke f --async --batch -";
    const ID: &str = "01a21f43-703a-7de3-bff6-b2553d68ccdc";

    #[test]
    fn file_from_windows_is_sent_as_one_batch() {
        let response = format!(r#"{{"results":[{{"execution":"{ID}"}},{{"execution":"{ID}"}}]}}"#);
        let server = Server::new(&[("202 Accepted", &[], &response)]);
        let input = "\u{feff}{\"payload\":1.50}\r\n\r\n{\"group\":\"a\"}\r\n";
        let outcome = run_against(&server.url, COMMAND, input, false);
        check_ok(&outcome, &format!("{ID}\n{ID}\n"));
        let request = server.request();
        assert_eq!(request.line, "POST /invoke/batch");
        assert_eq!(
            request.body,
            r#"{"function_name":"f","space":"default","items":[{"payload":1.50},{"group":"a"}]}"#
        );
    }

    #[test]
    fn refused_item_is_reported_with_its_line() {
        let error = r#"{"error":{"status":503,"code":"overloaded","message":"full"}}"#;
        let response = format!(r#"{{"results":[{{"execution":"{ID}"}},{error}]}}"#);
        let server = Server::new(&[("207 Multi-Status", &[], &response)]);
        let outcome = run_against(&server.url, COMMAND, "{}\n\n{}\n", false);
        assert_eq!((outcome.code, outcome.out.trim()), (1, ID));
        assert!(outcome.err.contains("line 3: full"), "{}", outcome.err);
        assert_eq!(with_line("items[1]: too long", &[1, 3]), "line 3: too long");
    }

    #[test]
    fn batch_without_an_accepted_item_fails() {
        let response =
            r#"{"results":[{"error":{"status":503,"code":"overloaded","message":"full"}}]}"#;
        let server = Server::new(&[("207 Multi-Status", &[], response)]);
        let outcome = run_against(&server.url, COMMAND, "{}", false);
        assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
        assert!(outcome.err.contains("1 of 1 invocations were not accepted"));
    }

    #[test]
    fn repeated_key_of_an_unsuccessful_execution_is_reported() {
        for (status, expected) in [
            ("cancelled", NEW_KEY_HINT),
            ("failed", "nothing was queued"),
            ("expired", "which has expired"),
        ] {
            let single = format!(r#"{{"execution":"{ID}","status":"{status}"}}"#);
            let batch = format!(r#"{{"results":[{single}]}}"#);
            for (command, response) in [
                (COMMAND, &batch),
                ("function invoke f --async --idempotency-key k", &single),
            ] {
                let server = Server::new(&[("202 Accepted", &[], response)]);
                let outcome = run_against(&server.url, command, "{}", false);
                assert_eq!(outcome.code, 1, "{outcome:?}");
                assert!(!outcome.out.contains(ID), "{outcome:?}");
                assert!(outcome.err.contains(expected), "{outcome:?}");
            }
        }
    }

    #[test]
    fn invalid_file_is_refused_with_line_and_cause() {
        let refuses = |text: &str, expected: &str| {
            let message = parse(text, "jobs", BATCH_ITEMS_MAX).unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        };
        refuses("\r\n", "jobs is empty");
        refuses("{}\n[1]", "line 2 of jobs: it is not a JSON object");
        refuses(r#"{"order":7}"#, "line 1 of jobs: unknown field `order`");
        refuses(&"{}\n".repeat(1_001), "more than 1000");
    }
}
