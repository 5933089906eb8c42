//! `hearth alert …`: manages the URLs that receive alerts and heartbeats, and the silences.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Subcommand, ValueEnum};
use protocol::alert::{
    AlertFilter, AlertFormat, AlertTargetList, AlertTargetStatus, NewAlertTarget,
};
use protocol::api::Severity;
use protocol::{AlertTargetName, SilenceId, Space};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::password::read_secret;
use crate::records::{confirm, fetch_or_print};
use crate::table::table;

mod silence;

/// A node gives up within 30 s, even if it has to ask its peers to send the sample.
const TEST_TIMEOUT: Duration = Duration::from_secs(45);
const NO_TARGETS: &str = "the cluster has no alert targets; `hearth alert add` adds one";

#[derive(Debug, Clone, Subcommand)]
pub enum AlertCommand {
    /// Add a URL that receives alerts or heartbeats
    Add(AddArgs),

    /// List the alert targets and the results of their last requests; URLs are never shown
    List,

    /// Remove an alert target
    Remove {
        /// Name of the target, as shown by `hearth alert list`
        #[arg(value_name = "NAME")]
        name: AlertTargetName,
    },

    /// Send a sample alert, or a heartbeat; exits with 1 if a target does not accept it
    Test {
        /// Name of the target [default: all targets]
        #[arg(value_name = "NAME")]
        name: Option<AlertTargetName>,
    },

    /// Mute an alert, or the alerts of a check, a node or the space given by --space; `hearth doctor` still shows them
    Silence(silence::SilenceArgs),

    /// List the silences that have not expired
    Silences,

    /// Remove a silence before it expires
    Unsilence {
        /// ID of the silence, as shown by `hearth alert silences`
        #[arg(value_name = "ID")]
        id: SilenceId,
    },
}

#[derive(Debug, Clone, Args)]
pub struct AddArgs {
    /// The webhook's URL; omit it to keep it out of your shell's history [default: prompt]
    #[arg(value_name = "URL", conflicts_with = "url_file")]
    url: Option<String>,

    /// Read the URL from the first line of a file, or `-` for standard input
    #[arg(long, value_name = "FILE")]
    url_file: Option<PathBuf>,

    /// Name of the target [default: the name of its format]
    #[arg(long, value_name = "NAME")]
    name: Option<AlertTargetName>,

    /// Format of the messages [default: that of the service if the URL's host is a known one, otherwise json]
    #[arg(long, value_name = "FORMAT")]
    format: Option<MessageFormat>,

    /// Send only alerts of at least this severity [default: warning]
    #[arg(long, value_name = "SEVERITY")]
    severity: Option<MinimumSeverity>,

    /// Send only the alerts of this space, and none about nodes or the cluster; repeat it for more spaces
    #[arg(long, value_name = "SPACE")]
    only_space: Vec<Space>,

    /// Request the URL every minute instead of posting alerts, so that its service notices a dead cluster
    #[arg(long, conflicts_with_all = ["format", "severity", "only_space"])]
    heartbeat: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum MessageFormat {
    Json,
    Slack,
    Discord,
    GoogleChat,
    Teams,
    Ntfy,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum MinimumSeverity {
    Warning,
    Error,
}

pub(crate) async fn run(
    options: &Options,
    command: &AlertCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        AlertCommand::Add(args) => add(options, args, console).await,
        AlertCommand::List => list(options, console).await,
        AlertCommand::Remove { name } => {
            let call = paths::alert_target(name).delete();
            let response = Api::config(options)?.request(call).await?;
            let message = format!("removed alert target {name}");
            confirm(options, &response, &message, console)
        }
        AlertCommand::Test { name } => send_samples(options, name.as_ref(), console).await,
        AlertCommand::Silence(args) => silence::add(options, args, console).await,
        AlertCommand::Silences => silence::list(options, console).await,
        AlertCommand::Unsilence { id } => silence::remove(options, id, console).await,
    }
}

async fn add(options: &Options, args: &AddArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    let new = NewAlertTarget {
        url: match &args.url {
            Some(url) => url.clone(),
            None => read_secret(args.url_file.as_deref(), "url", console)?,
        },
        name: args.name.clone(),
        format: match args.format {
            Some(MessageFormat::Json) => Some(AlertFormat::Json),
            Some(MessageFormat::Slack) => Some(AlertFormat::Slack),
            Some(MessageFormat::Discord) => Some(AlertFormat::Discord),
            Some(MessageFormat::GoogleChat) => Some(AlertFormat::GoogleChat),
            Some(MessageFormat::Teams) => Some(AlertFormat::Teams),
            Some(MessageFormat::Ntfy) => Some(AlertFormat::Ntfy),
            None => args.heartbeat.then_some(AlertFormat::Heartbeat),
        },
        filter: AlertFilter {
            severity: matches!(args.severity, Some(MinimumSeverity::Error))
                .then_some(Severity::Error),
            spaces: args.only_space.iter().cloned().collect(),
        },
    };
    let call = paths::new_alert_target().post().json(&new);
    let response = Api::config(options)?.request(call).await?;
    let AlertTargetStatus { name, format, .. } = response.json()?;
    let format = format.as_str();
    let message = format!(
        "added alert target {name} (format {format}); check it with `hearth alert test {name}`"
    );
    confirm(options, &response, &message, console)
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let list = fetch_or_print(options, paths::alert_targets().get(), console).await?;
    match list {
        Some(list) if list.targets.is_empty() => writeln!(console.err, "{NO_TARGETS}")?,
        Some(list) => console.text(&describe(&list))?,
        None => {}
    }
    Ok(())
}

async fn send_samples(
    options: &Options,
    name: Option<&AlertTargetName>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let names = match name {
        Some(name) => vec![name.clone()],
        None => {
            let list = api.fetch(paths::alert_targets().get()).await?;
            list.targets.into_iter().map(|target| target.name).collect()
        }
    };
    if names.is_empty() {
        return Err(Failure::new(Exit::Failed, NO_TARGETS));
    }
    let mut targets = Vec::new();
    for name in &names {
        let call = paths::test_alert_target(name).post().timeout(TEST_TIMEOUT);
        targets.push(api.fetch(call).await?);
    }
    let list = AlertTargetList { targets };
    if options.json {
        console.json(&serde_json::json!(list).to_string())?;
    } else {
        console.text(&describe(&list))?;
    }
    let failed = list.targets.iter().filter(|target| target.error.is_some());
    let failed: Vec<_> = failed.map(|target| target.name.as_str()).collect();
    if failed.is_empty() {
        return Ok(());
    }
    let message = format!("the sample was not delivered to {}", failed.join(", "));
    Err(Failure::new(Exit::Failed, message))
}

fn describe(list: &AlertTargetList) -> String {
    let rows = list.targets.iter().map(|target| {
        let time = target.last_attempt_at_ms.map(|at_ms| {
            let time = UNIX_EPOCH + Duration::from_millis(at_ms);
            humantime::format_rfc3339_seconds(time).to_string()
        });
        let result = match &target.error {
            Some(error) => format!("failed: {error}"),
            None if time.is_some() => "ok".to_owned(),
            None => String::new(),
        };
        [
            target.name.to_string(),
            describe_format(target),
            time.unwrap_or_default(),
            result,
        ]
    });
    table(["NAME", "FORMAT", "LAST REQUEST", "RESULT"], rows)
}

/// The format, followed by the filter if there is one.
fn describe_format(target: &AlertTargetStatus) -> String {
    let AlertFilter { severity, spaces } = &target.filter;
    let format = target.format.as_str();
    let kind = if *severity == Some(Severity::Error) {
        "errors"
    } else {
        "alerts"
    };
    let spaces = Vec::from_iter(spaces.iter().map(Space::as_str)).join(", ");
    if !spaces.is_empty() {
        format!("{format} ({kind} in {spaces})")
    } else if *severity == Some(Severity::Error) {
        format!("{format} ({kind})")
    } else {
        format.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, parse, run_against};

    const OK: &str = r#"{"name":"ops","format":"slack","createdAtMs":1,"lastAttemptAtMs":1000}"#;
    const FAILED: &str =
        r#"{"name":"pager","format":"json","createdAtMs":1,"lastAttemptAtMs":1000,"error":"410"}"#;

    #[test]
    fn add_takes_the_url_from_an_argument_or_standard_input() {
        for (arguments, fields) in [
            ("https://a.test/s3cret", ""),
            (
                "--url-file - --format google-chat --severity error --only-space shop",
                r#","format":"google-chat","filter":{"severity":"error","spaces":["shop"]}"#,
            ),
            ("--url-file - --heartbeat", r#","format":"heartbeat""#),
            (
                "--url-file - --name ops --format slack",
                r#","name":"ops","format":"slack""#,
            ),
        ] {
            let server = Server::new(&[("201 Created", &[], OK)]);
            let line = format!("alert add {arguments}");
            let outcome = run_against(&server.url, &line, "https://a.test/s3cret\n", false);
            assert_eq!(outcome.code, 0, "{outcome:?}");
            assert!(!format!("{outcome:?}").contains("s3cret"), "{outcome:?}");
            let request = server.request();
            assert_eq!(request.line, "POST /v1/cluster/alerts");
            let body = format!(r#"{{"url":"https://a.test/s3cret"{fields}}}"#);
            assert_eq!(request.body, body);
        }
    }

    /// The path of a request is recorded in the audit log.
    #[test]
    fn url_is_rejected_as_a_name() {
        assert!(parse("alert remove https://a.test/s3cret").is_err());
        assert!(parse("alert test https://a.test/s3cret").is_err());
    }

    #[test]
    fn samples_go_to_all_targets_and_a_failure_exits_1() {
        let list = format!(r#"{{"targets":[{FAILED},{OK}]}}"#);
        let responses = [list.as_str(), FAILED, OK].map(|body| ("200 OK", &[][..], body));
        let outcome = Server::new(&responses).run("alert test");
        let table = "NAME   FORMAT  LAST REQUEST          RESULT\n\
                     pager  json    1970-01-01T00:00:01Z  failed: 410\n\
                     ops    slack   1970-01-01T00:00:01Z  ok\n";
        assert_eq!((outcome.code, outcome.out.as_str()), (1, table));
        assert!(
            outcome.err.contains("not delivered to pager"),
            "{outcome:?}"
        );
        let none = Server::new(&[("200 OK", &[], r#"{"targets":[]}"#)]);
        assert_eq!(none.run("alert test").code, 1);
    }
}
