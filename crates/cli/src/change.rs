//! Sends a planned change, to which the node responds only when the new instances are ready.

use std::io::Write;
use std::time::Duration;

use protocol::{ErrorCode, Reason};
use tokio::time::timeout;

use crate::api::{Api, ApiResponse, Call};
use crate::confirmation;
use crate::console::Console;
use crate::failure::Failure;
use crate::image::progress::Progress;
use crate::options::Options;

/// Longer than a node waits for the instances of a change, with the longest start timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_hours(2);

/// A change that finishes within this time prints no notice.
const NOTICE_AFTER: Duration = Duration::from_secs(2);

/// The errors of a change whose new instances did not become ready.
const START_ERRORS: [ErrorCode; 4] = [
    ErrorCode::StartFailed,
    ErrorCode::Overloaded,
    ErrorCode::EngineUnavailable,
    ErrorCode::DeadlineExceeded,
];

/// A change of a function, an alias or secrets.
pub(crate) struct PlannedChange<'a> {
    pub(crate) options: &'a Options,
    /// What the command waits for, such as `the new instances of web`.
    pub(crate) awaited: String,
    /// Whether the node stores the change without waiting for new instances.
    pub(crate) is_immediate: bool,
}

impl PlannedChange<'_> {
    /// Sends the change, and returns a response of any status. The node cancels a graceful change if the command exits.
    pub(crate) async fn send<T>(
        &self,
        call: Call<T>,
        console: &mut Console<'_>,
    ) -> Result<ApiResponse, Failure> {
        let call = call.graceful(!self.is_immediate);
        if self.is_immediate {
            return Api::config(self.options)?.call(call).await;
        }
        let notice = format!("waiting for {}; Ctrl-C cancels the change", self.awaited);
        wait(self.options, call, &notice, console).await
    }

    /// Like [`Self::send`], but obtains a confirmation if the node requires one.
    pub(crate) async fn send_with_confirmation<T>(
        &self,
        call: impl Fn() -> Call<T>,
        has_yes_flag: bool,
        console: &mut Console<'_>,
    ) -> Result<ApiResponse, Failure> {
        let response = self.send(call(), console).await?;
        if !confirmation::is_required(&response) {
            return Ok(response);
        }
        confirmation::obtain(response.failure(), has_yes_flag, console)?;
        self.send(call().confirmed(), console).await
    }

    /// Like [`ApiResponse::accept`], with a hint if the new instances did not become ready.
    pub(crate) fn accept(&self, response: ApiResponse) -> Result<ApiResponse, Failure> {
        let is_start_error = START_ERRORS
            .iter()
            .any(|code| response.code() == code.as_str());
        response.accept().map_err(|failure| {
            // An error about a field, such as an image that cannot be fetched, rejects an immediate change too.
            let is_avoidable = (is_start_error && failure.field().is_none())
                || failure.has_reason(Reason::CheckFailed);
            if is_avoidable && !self.is_immediate {
                return failure.hint(
                    "the previous version stays in service; to replace it anyway, add --immediate",
                );
            }
            failure
        })
    }
}

/// Sends a request that waits for instances to start, and prints `notice` if that takes a while.
pub(crate) async fn wait<T>(
    options: &Options,
    call: Call<T>,
    notice: &str,
    console: &mut Console<'_>,
) -> Result<ApiResponse, Failure> {
    let api = Api::config(options)?;
    let response = Box::pin(api.call(call.timeout(RESPONSE_TIMEOUT)));
    with_notice(response, notice, console.err).await
}

async fn with_notice<T>(
    mut work: impl Future<Output = Result<T, Failure>> + Unpin,
    notice: &str,
    err: &mut (dyn Write + Send),
) -> Result<T, Failure> {
    let progress = Progress::new("waiting");
    if let Ok(result) = timeout(NOTICE_AFTER, &mut work).await {
        return result;
    }
    // Returning because of a closed stream would cancel the change.
    let _ = writeln!(err, "{notice}");
    progress.track(work, err).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Server, run_against};

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_change_says_what_it_waits_for() {
        for (seconds, expected) in [(1, ""), (20, "notice\nstill waiting after 12 s\n")] {
            let work = Box::pin(async {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok(())
            });
            let mut err = Vec::<u8>::new();
            with_notice(work, "notice", &mut err).await.unwrap();
            assert_eq!(String::from_utf8(err).unwrap(), expected);
        }
    }

    #[test]
    fn changes_are_graceful_unless_they_are_immediate() {
        let record = r#"{"functionId":"web","version":1}"#;
        for (command, immediate) in [
            ("function register web --update --min 1", "graceful=false"),
            ("alias set web prod --version 1", "graceful=false"),
            ("rollback web prod", "graceful=false"),
            ("secret set db --file -", "force=true"),
            ("secret import -", "force=true"),
            ("secret restore db", "force=true"),
        ] {
            for (flag, expected) in [("", "graceful=true"), ("--immediate", immediate)] {
                let server = Server::new(&[("200 OK", &[], record)]);
                let line = format!("{command} {flag}");
                let outcome = run_against(&server.url, &line, "db=1", false);
                assert_eq!(outcome.code, 0, "{line}: {outcome:?}");
                let sent = server.last_request().line;
                assert_eq!(sent.split_once('?').unwrap().1, expected, "{line}");
            }
        }
    }

    #[test]
    fn failed_start_hints_at_the_immediate_flag() {
        let failed = (
            "502 Bad Gateway",
            &["x-hearth-error: start_failed;provider"][..],
            r#"{"errors":[{"message":"nothing was changed"}]}"#,
        );
        for command in [
            "function register web --update --min 1",
            "alias set web prod --version 1",
        ] {
            let outcome = Server::new(&[("200 OK", &[], "{}"), failed]).run(command);
            assert_eq!(outcome.code, 1, "{outcome:?}");
            assert!(outcome.err.ends_with("add --immediate\n"), "{outcome:?}");
        }
    }
}
