//! `hearth restart`: replaces the running instances of a function or an application.

use clap::Args;
use protocol::api::{Restarted, RestartedFunction};
use protocol::{ApplicationName, ErrorCode, FunctionId, Reason, Space};
use reqwest::StatusCode;

use crate::api::{ApiPath, ApiResponse, paths};
use crate::change;
use crate::console::Console;
use crate::failure::Failure;
use crate::function::function_id;
use crate::options::Options;

const EXAMPLES: &str = "\
The old instances serve until the new ones are ready, and keep serving if those fail to start. Functions with volumes, and workers \
with one instance, stop first. No settings change, and a function without instances stays idle.

Examples:
  hearth restart web
  # Restart all functions of the application, even if one of them has its name.
  hearth restart --app shop

Exit codes:
  0 success, 1 rejected or failed, 64 invalid usage, 69 no response, 77 not authorised";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct RestartArgs {
    /// ID of a function, or the name of an application if no function has this ID
    #[arg(value_name = "FUNCTION|APP", value_parser = function_id, required_unless_present = "app")]
    name: Option<FunctionId>,

    /// Name of the application
    #[arg(long, value_name = "APP", conflicts_with = "name")]
    app: Option<ApplicationName>,
}

/// Restarts the function or application, and prints a line for each function.
///
/// # Errors
/// When neither exists, new instances fail to start, or a node does not respond.
pub(crate) async fn run(
    options: &Options,
    args: &RestartArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    let (response, target) = match (&args.name, &args.app) {
        (Some(id), _) => {
            let response = restart_by_name(options, id, console).await?;
            (response, format!("function or application {id}"))
        }
        (None, Some(app)) => {
            let path = paths::restart_application(space, app);
            let response = restart(options, path, app.as_str(), console).await?;
            (response, format!("application {app}"))
        }
        (None, None) => unreachable!("clap requires one of the arguments"),
    };
    if response.status == StatusCode::NOT_FOUND {
        let mut failure = response.failure();
        // A node that lacks the route sends no reason.
        if matches!(
            failure.reason,
            Some(Reason::ApplicationNotFound | Reason::RecordNotFound)
        ) {
            failure.message = format!("space {space} has no {target}");
        }
        return Err(failure);
    }
    if response.code() == ErrorCode::StartFailed.as_str() {
        let hint =
            format!("print the output of a function with `hearth logs FUNCTION --space {space}`");
        return Err(response.failure().hint(hint));
    }
    let response = response.accept()?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let Restarted { functions } = response.json()?;
    if functions.is_empty() {
        writeln!(console.err, "no function is live, so nothing was restarted")?;
    }
    for function in &functions {
        console.text(&describe(space, function))?;
    }
    Ok(())
}

/// Restarts the function with this ID, or else the application of that name.
async fn restart_by_name(
    options: &Options,
    id: &FunctionId,
    console: &mut Console<'_>,
) -> Result<ApiResponse, Failure> {
    let space = &options.space;
    let name = id.as_str();
    let response = restart(options, paths::restart_function(space, id), name, console).await?;
    let app = name.parse::<ApplicationName>().ok();
    let Some(app) = app.filter(|_| response.status == StatusCode::NOT_FOUND) else {
        return Ok(response);
    };
    let path = paths::restart_application(space, &app);
    restart(options, path, name, console).await
}

async fn restart(
    options: &Options,
    path: ApiPath<Restarted>,
    name: &str,
    console: &mut Console<'_>,
) -> Result<ApiResponse, Failure> {
    let notice = format!("waiting for the new instances of {name}");
    change::wait(options, path.post(), &notice, console).await
}

fn describe(space: &Space, function: &RestartedFunction) -> String {
    let id = &function.function_id;
    match function.instances {
        0 => format!("{id} in space {space} has no instance to restart"),
        1 => format!("restarted {id} in space {space}: 1 instance"),
        count => format!("restarted {id} in space {space}: {count} instances"),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok, parse};

    type Response = (&'static str, &'static [&'static str], &'static str);

    const WEB: &str = r#"{"functions":[{"functionId":"web","instances":2}]}"#;
    const SHOP: &str =
        r#"{"functions":[{"functionId":"db","instances":1},{"functionId":"job","instances":0}]}"#;
    const NO_FUNCTION: Response = ("404 Not Found", &[], r#"{"error":"no function"}"#);

    #[test]
    fn function_is_restarted() {
        let server = Server::new(&[("200 OK", &[], WEB)]);
        let expected = "restarted web in space default: 2 instances\n";
        check_ok(&server.run("restart web"), expected);
        let line = "POST /v1/spaces/default/functions/web/restart";
        assert_eq!(server.request().line, line);
        check_ok(&server.run("restart web --json"), &format!("{WEB}\n"));
    }

    #[test]
    fn application_is_restarted_by_option_or_if_no_function_has_its_name() {
        let restarted: Response = ("200 OK", &[], SHOP);
        let expected = "restarted db in space default: 1 instance\n\
                        job in space default has no instance to restart\n";
        for (line, responses) in [
            ("restart --app shop", vec![restarted]),
            ("restart shop", vec![NO_FUNCTION, restarted]),
        ] {
            let server = Server::new(&responses);
            check_ok(&server.run(line), expected);
            let requests = server.requests();
            assert_eq!(requests.len(), responses.len());
            let line = "POST /v1/spaces/default/applications/shop/restart";
            assert_eq!(requests.last().unwrap().line, line);
        }
    }

    #[test]
    fn failed_restart_of_a_function_does_not_reach_an_application() {
        let server = Server::new(&[(
            "502 Bad Gateway",
            &["x-hearth-error: start_failed;provider"],
            r#"{"error":"exit code 1"}"#,
        )]);
        let outcome = server.run("restart shop");
        assert_eq!((outcome.code, server.requests().len()), (1, 1));
        assert!(outcome.err.contains("`hearth logs "), "{outcome:?}");
    }

    #[test]
    fn unknown_name_is_reported_with_its_space() {
        let headers = ["x-hearth-reason: record_not_found"];
        let server = Server::new(&[("404 Not Found", &headers, r#"{"error":"not found"}"#)]);
        for (arguments, expected) in [
            ("web", "function or application web"),
            ("Send_Mail", "function or application Send_Mail"),
            ("--app shop", "application shop"),
        ] {
            let outcome = server.run(&format!("restart {arguments} --space team"));
            assert_eq!(
                outcome.err,
                format!("hearth: space team has no {expected}\n")
            );
        }
    }

    #[test]
    fn exactly_one_name_is_required() {
        for line in ["restart", "restart web --app shop"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
