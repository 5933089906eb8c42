//! The last output of a function whose invocation failed.

use std::time::Duration;

use protocol::FunctionId;
use tokio::time::sleep;

use crate::console::Console;
use crate::failure::Failure;
use crate::function::logs;
use crate::options::Options;

/// How many lines are printed. `hearth logs` prints all.
const LINES_MAX: usize = 20;

/// A node stores output shortly after the function wrote it, which may be after the response.
const READS_MAX: usize = 4;
const READ_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Prints the last output of a function to standard error, unless the failure has it already. `shown` is the ID that the user knows.
/// If it cannot be read or printed, only the failure is reported.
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
    // A failed start names what the program wrote.
    if lines.is_empty() || failure.message.contains(&lines.join("\n")) {
        return;
    }
    let lines: String = lines.iter().map(|line| format!("  {line}\n")).collect();
    let _ = write!(console.err, "last output of {shown}:\n{lines}");
}
