//! Confirms changes that destroy or expose something: with a prompt on a terminal, or with `--yes` in a script.

use std::io::{self, BufRead, BufReader, IsTerminal, Read};

use protocol::reason::Reason;

use crate::api::{Api, ApiResponse, Call};
use crate::console::Console;
use crate::failure::{Exit, Failure};

const ANSWER_BYTES_MAX: u64 = 1024;

/// Sends a request. If the node requires a confirmation, obtains one and sends the request again.
pub(crate) async fn request<T>(
    api: &Api,
    call: impl Fn() -> Call<T>,
    has_yes_flag: bool,
    console: &mut Console<'_>,
) -> Result<ApiResponse, Failure> {
    let response = api.call(call()).await?;
    if !is_required(&response) {
        return response.accept();
    }
    obtain(response.failure(), has_yes_flag, console)?;
    api.request(call().confirmed()).await
}

/// Whether the node has rejected a request only because it lacks a confirmation.
pub(crate) fn is_required(response: &ApiResponse) -> bool {
    !response.status.is_success() && response.failure().has_reason(Reason::ConfirmationRequired)
}

/// Succeeds if the user accepts the consequence that `rejection` describes.
pub(crate) fn obtain(
    rejection: Failure,
    has_yes_flag: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if !has_yes_flag && !can_prompt(console) {
        return Err(rejection.hint("nothing was changed; to go ahead anyway, add --yes"));
    }
    writeln!(console.err, "{}", rejection.message)?;
    if has_yes_flag || ask("Continue?", console)? {
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, "nothing was changed"))
}

/// Whether a person can see a question and respond to it.
pub(crate) fn can_prompt(console: &Console<'_>) -> bool {
    console.is_watched && io::stdin().is_terminal()
}

/// Asks a question whose default is no.
pub(crate) fn ask(question: &str, console: &mut Console<'_>) -> io::Result<bool> {
    write!(console.err, "{question} [y/N] ")?;
    console.err.flush()?;
    let mut answer = String::new();
    BufReader::new(&mut *console.input)
        .take(ANSWER_BYTES_MAX)
        .read_line(&mut answer)?;
    let answer = answer.trim().to_ascii_lowercase();
    Ok(matches!(answer.as_str(), "y" | "yes"))
}
