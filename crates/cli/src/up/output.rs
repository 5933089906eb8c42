//! The last output of a function whose invocation failed.

use std::time::Duration;

use protocol::FunctionId;
use tokio::time::sleep;

use crate::console::Console;
use crate::failure::Failure;
use crate::function::logs::{self, LineText};
use crate::options::Options;

/// How many lines are printed. `hearth logs` prints all.
const LINES_MAX: usize = 20;

/// A node stores output shortly after the function wrote it, which may be after the response.
const READS_MAX: usize = 4;
const READ_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Prints a function's last output to stderr, omitting lines that `failure` already quotes. `shown` is the user-facing
/// ID. Errors are ignored, so that the original failure is reported.
pub(super) async fn print(
    options: &Options,
    id: &FunctionId,
    shown: &FunctionId,
    failure: &Failure,
    console: &mut Console<'_>,
) {
    let mut lines = Vec::new();
    for read in 0..READS_MAX {
        if read > 0 {
            sleep(READ_AGAIN_AFTER).await;
        }
        match logs::last(options, id, LINES_MAX).await {
            Ok(read) if read.is_empty() => {}
            Ok(read) => {
                lines = read;
                break;
            }
            Err(_) => return,
        }
    }
    let len = unquoted_len(&lines, &failure.message);
    if len == 0 {
        return;
    }
    let is_complete = lines[len..].iter().all(|line| line.is_notice);
    let which = if is_complete { "last" } else { "earlier" };
    let lines = lines[..len].iter();
    let lines: String = lines.map(|line| format!("  {}\n", line.text)).collect();
    let _ = write!(console.err, "{which} output of {shown}:\n{lines}");
}

/// Counts the lines before the ones that `message` quotes. A crash message has the form `CAUSE: OUTPUT (code …)`, and
/// the node's notices repeat the cause.
fn unquoted_len(lines: &[LineText], message: &str) -> usize {
    let message = message
        .rsplit_once(" (code ")
        .map_or(message, |(text, _)| text);
    let is_quoted = |line: &LineText| {
        let text = line.text.trim();
        let mut starts = message
            .split(['\n', '\r'])
            .filter_map(|quoted| quoted.trim().strip_suffix(text));
        !text.is_empty() && starts.any(|start| start.is_empty() || start.trim_end().ends_with(':'))
    };
    let is_new =
        |line: &LineText| !line.is_notice && !line.text.trim().is_empty() && !is_quoted(line);
    let len = lines.iter().rposition(is_new).map_or(0, |index| index + 1);
    if lines[len..].iter().any(is_quoted) {
        len
    } else {
        lines.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_quoted_end_of_the_output_is_left_out() {
        // A `!` marks a notice of the node.
        for (output, message, expected) in [
            ("a\n\n  b\n!exit code 1", "exit code 1: a\n\n  b", 0),
            ("a\n!it ended", "the function failed: exit code 1: a", 0),
            ("a\nlong line\nc\n!exit code 1", "exit code 1: line\nc", 2),
            ("!exit code 1", "exit code 1", 0),
            ("a\n!it ended", "it returned 500", 2),
            ("500", "it returned 500", 1),
            ("", "it returned 500", 0),
        ] {
            let line = |text: &str| LineText {
                text: text.trim_start_matches('!').to_owned(),
                is_notice: text.starts_with('!'),
            };
            let lines: Vec<_> = output.lines().map(line).collect();
            let message = format!("{message} (code c, component p, node n, invocation i)");
            assert_eq!(unquoted_len(&lines, &message), expected, "{output:?}");
        }
    }
}
