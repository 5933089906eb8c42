//! `hearth function pause` and `hearth function resume`.

use protocol::FunctionId;
use serde_json::Value;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records::confirm;

/// Pauses or resumes a function, and prints a confirmation.
pub(super) async fn run(
    options: &Options,
    id: &FunctionId,
    is_paused: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    let (action, path) = if is_paused {
        ("pause", paths::pause_function(space, id))
    } else {
        ("resume", paths::resume_function(space, id))
    };
    let response = Api::config(options)?.request(path.post()).await?;
    if is_paused && response.json::<Value>()?["durable"].is_object() {
        writeln!(
            console.err,
            "warning: workflow and callback timeouts keep running during the pause, and synchronous calls to \
             {id} block until `hearth function resume`"
        )?;
        writeln!(
            console.err,
            "warning: waiting workflows keep their current code, including workflows accepted during the \
             pause; to switch them to a fix, run `hearth execution resume --all --function {id} --latest \
             --status waiting` before `hearth function resume`"
        )?;
    }
    let message = format!("{action}d {id} in space {space}");
    confirm(options, &response, &message, console)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok};

    #[test]
    fn pause_and_resume_post_to_their_routes() {
        for (action, record, warns) in [
            ("pause", "{}", false),
            ("pause", r#"{"durable":{}}"#, true),
            ("resume", r#"{"durable":{}}"#, false),
        ] {
            let server = Server::new(&[("200 OK", &[], record)]);
            let outcome = server.run(&format!("function {action} hello"));
            let line = format!("POST /v1/spaces/default/functions/hello/{action}");
            assert_eq!(server.requests()[0].line, line);
            check_ok(&outcome, &format!("{action}d hello in space default\n"));
            assert_eq!(outcome.err.contains("timeouts"), warns, "{}", outcome.err);
            assert_eq!(outcome.err.contains("--function hello --latest"), warns);
        }
    }

    #[test]
    fn list_marks_a_paused_function() {
        let body = r#"{"functions":[{"space":"default","functionId":"hook","type":"http","provider":{"url":"http://x"},"pausedAtMs":1}]}"#;
        let outcome = Server::new(&[("200 OK", &[], body)]).run("function list");
        assert!(outcome.out.contains("\nhook (paused)  http"), "{outcome:?}");
    }
}
