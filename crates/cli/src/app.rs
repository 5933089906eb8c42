//! `hearth app …`, `hearth releases` and `hearth rollback`: the applications that `hearth up` has deployed.

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Args, Subcommand};
use manifest::Project;
use protocol::api::{Finding, Findings, Severity};
use protocol::application::{ApplicationView, ReleaseStatus, ReleaseView};
use protocol::{AliasName, ApplicationName, DomainName, FunctionId, Reason, Space};
use serde_json::{Value, json};

use crate::alias::{self, AliasArgs};
use crate::api::types::{Applications, Releases};
use crate::api::{Api, paths};
use crate::confirmation;
use crate::console::Console;
use crate::doctor::describe_finding;
use crate::failure::Failure;
use crate::function::function_id;
use crate::options::Options;
use crate::project_space;
use crate::table::table;

pub(crate) mod release;

const ROLLBACK_EXAMPLES: &str = "\
Examples:
  # Roll back the application in ./hearth.toml to its previous release.
  hearth rollback
  hearth rollback --environment staging
  hearth rollback shop --to 12 --dry-run
  # Roll back the alias hello:prod. Run it again to undo the rollback.
  hearth rollback hello prod

Exit codes:
  0 success, 1 rejected or failed, 64 invalid usage or hearth.toml, 69 no response, 77 not authorised";

#[derive(Debug, Clone, Subcommand)]
pub enum AppCommand {
    /// List the applications of the space, and any of their functions that are down or keep crashing
    List,

    /// Delete an application and its releases, functions, domains, subscriptions and schedules; volumes are kept
    Delete(DeleteArgs),
}

#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// Name of the application
    #[arg(value_name = "APP")]
    app: ApplicationName,

    /// Delete without asking, even if jobs or events are waiting
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Clone, Args)]
pub struct ReleasesArgs {
    /// Name of the application [default: from ./hearth.toml]
    #[arg(value_name = "APP")]
    app: Option<ApplicationName>,

    /// Name of the application; an alternative to the APP argument
    #[arg(long = "app", value_name = "APP", conflicts_with_all = ["app", "environment"])]
    app_option: Option<ApplicationName>,

    /// Use this environment from ./hearth.toml
    #[arg(long, value_name = "NAME", conflicts_with = "app")]
    environment: Option<String>,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = ROLLBACK_EXAMPLES)]
pub struct RollbackArgs {
    /// Application name, or a function ID if ALIAS is given [default: the application in ./hearth.toml]
    #[arg(value_name = "APP|FUNCTION", value_parser = function_id, conflicts_with_all = ["app", "environment"])]
    function: Option<FunctionId>,

    /// Name of the alias
    #[arg(value_name = "ALIAS", conflicts_with_all = ["app", "environment", "to", "dry_run"])]
    alias: Option<AliasName>,

    /// Name of the application [default: from ./hearth.toml]
    #[arg(long, value_name = "APP")]
    app: Option<ApplicationName>,

    /// Use this environment from ./hearth.toml
    #[arg(long, value_name = "NAME", conflicts_with = "app")]
    environment: Option<String>,

    /// Release number to restore [default: the previous release]
    #[arg(long, value_name = "RELEASE", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,

    /// Show what rolling back the application would change and invoke, without doing it
    #[arg(long)]
    dry_run: bool,

    /// Switch at once, without waiting for instances of the previous version
    #[arg(long)]
    immediate: bool,

    /// Roll back the application without asking, even if that discards files or mounts another volume
    #[arg(long, conflicts_with = "alias")]
    yes: bool,
}

impl ReleasesArgs {
    /// Whether the application and its space come from `./hearth.toml`.
    pub(crate) fn reads_manifest(&self) -> bool {
        self.app.is_none() && self.app_option.is_none()
    }
}

impl RollbackArgs {
    /// Whether the application and its space come from `./hearth.toml`.
    pub(crate) fn reads_manifest(&self) -> bool {
        self.app.is_none() && self.function.is_none()
    }

    /// Returns the application given on the command line, if any.
    fn application(&self) -> Result<Option<ApplicationName>, Failure> {
        let Some(name) = self.function.as_ref().map(FunctionId::as_str) else {
            return Ok(self.app.clone());
        };
        let expected = if name.parse::<u64>().is_ok() {
            format!("`hearth rollback --to {name}` for a release")
        } else if let Ok(app) = name.parse() {
            return Ok(Some(app));
        } else {
            "the name of an application".to_owned()
        };
        Err(Failure::usage(format!(
            "expected {expected}, or `hearth rollback {name} ALIAS` for a function"
        )))
    }
}

/// Runs one of the subcommands.
pub(crate) async fn run(
    options: &Options,
    command: &AppCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let space = &options.space;
    if let AppCommand::Delete(DeleteArgs { app, yes }) = command {
        let path = paths::application(space, app);
        // The volumes are only needed for a note, so a failure to list them must not prevent the deletion.
        let volumes = volumes_of(&api, space, app).await.unwrap_or_default();
        let response = confirmation::request(&api, || path.delete(), *yes, console).await;
        response.map_err(|failure| mention_space(space, failure))?;
        let confirmation = format!("deleted {app} from space {space}");
        if options.json {
            writeln!(console.err, "{confirmation}")?;
        } else {
            console.text(&confirmation)?;
        }
        for name in volumes {
            writeln!(
                console.err,
                "volume {name} was kept; to delete its data, run `hearth volume delete {name} --space {space}`"
            )?;
        }
        return Ok(());
    }
    list(&api, options, console).await
}

async fn list(api: &Api, options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let space = &options.space;
    let response = api.request(paths::applications(space).get()).await?;
    // The list is useful without findings. A node in a recovery drill does not run the check.
    let report: Option<Findings> = api.fetch(paths::space_findings(space).get()).await.ok();
    let findings = report
        .filter(|report| !report.checks.is_empty())
        .map(|report| report.findings);
    if options.json {
        let mut listing: serde_json::Map<String, Value> = response.json()?;
        listing.insert("findings".to_owned(), json!(findings));
        return Ok(console.json(&Value::Object(listing).to_string())?);
    }
    let Applications { applications } = response.json()?;
    if applications.is_empty() {
        let hint = "`hearth up` deploys one";
        return Ok(writeln!(
            console.err,
            "space {space} has no applications; {hint}"
        )?);
    }
    let heading = [
        "APP",
        "RELEASE",
        "DEPLOYING",
        "FUNCTIONS",
        "DOMAINS",
        "STATUS",
    ];
    let findings = findings.as_deref();
    let rows = applications
        .iter()
        .map(|application| application_row(application, findings));
    console.text(&table(heading, rows))?;
    for finding in findings.unwrap_or_default() {
        writeln!(console.err, "{}", describe_finding(finding))?;
    }
    Ok(())
}

/// The names of the volumes of an application's functions.
async fn volumes_of(
    api: &Api,
    space: &Space,
    app: &ApplicationName,
) -> Result<Vec<String>, Failure> {
    let ApplicationView { functions, .. } = api.fetch(paths::application(space, app).get()).await?;
    let mut volumes: Vec<Value> = api
        .request(paths::volumes(space).get())
        .await?
        .list("volumes")?;
    volumes.retain(|volume| {
        functions
            .keys()
            .any(|id| volume["functionId"] == id.as_str())
    });
    let names = volumes.iter().filter_map(|volume| volume["name"].as_str());
    Ok(names.map(str::to_owned).collect())
}

/// Runs `hearth releases`.
///
/// # Errors
/// When no application is named, or it does not exist.
pub(crate) async fn list_releases(
    options: &Options,
    args: &ReleasesArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let app = args.app.as_ref().or(args.app_option.as_ref());
    let (options, name) = select(options, app, args.environment.as_deref(), console)?;
    let space = &options.space;
    let path = paths::releases(space, &name);
    let response = Api::config(&options)?.request(path.get()).await;
    let response = response.map_err(|failure| mention_space(space, failure))?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let Releases { releases } = response.json()?;
    let heading = ["RELEASE", "STATUS", "CREATED", "AUTHOR", "COMMIT", "NOTE"];
    Ok(console.text(&table(heading, releases.into_iter().map(release_row)))?)
}

/// Runs `hearth rollback`.
///
/// # Errors
/// When there is nothing to restore, or the rollback fails.
pub(crate) async fn roll_back(
    options: &Options,
    args: &RollbackArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if let (Some(function), Some(name)) = (args.function.clone(), args.alias.clone()) {
        return alias::roll_back(
            options,
            &AliasArgs { function, name },
            args.immediate,
            console,
        )
        .await;
    }
    let app = args.application()?;
    let (options, name) = select(options, app.as_ref(), args.environment.as_deref(), console)?;
    let path = paths::roll_back(&options.space, &name);
    let body = args.to.map(|to| json!({ "release": to }).to_string());
    let body = body.unwrap_or_default().into_bytes();
    let query = match (args.dry_run, args.immediate) {
        (true, _) => "dryRun=true",
        (false, true) => "graceful=false",
        (false, false) => "",
    };
    let call = || path.post().query(query).raw_json(body.clone());
    let plan = release::begin(&options, call, args.yes, console).await;
    let plan = plan.map_err(|mut failure| {
        if args.function.is_some() && failure.has_reason(Reason::ApplicationNotFound) {
            failure = failure.hint(format!(
                "for a function, use `hearth rollback {name} ALIAS`"
            ));
        }
        mention_space(&options.space, failure)
    })?;
    release::finish(&options, &name, plan, args.dry_run, console).await
}

/// Switches the options to the space of an environment in `./hearth.toml`, if one is given.
///
/// # Errors
/// When the file cannot be read, or lacks the environment.
pub(crate) fn select_environment(
    options: &Options,
    environment: Option<&str>,
    console: &mut Console<'_>,
) -> Result<Options, Failure> {
    if environment.is_none() {
        return Ok(options.clone());
    }
    match select(options, None, environment, console) {
        Ok((options, _)) => Ok(options),
        Err(failure) => Err(Failure::usage(failure.message)
            .hint("--environment requires ./hearth.toml; use --space to select a space directly")),
    }
}

/// Returns the given application, or else the one in the current directory, and the options for its space.
fn select(
    options: &Options,
    app: Option<&ApplicationName>,
    environment: Option<&str>,
    console: &mut Console<'_>,
) -> Result<(Options, ApplicationName), Failure> {
    if let Some(name) = app {
        return Ok((options.clone(), name.clone()));
    }
    select_from_manifest(options, Path::new("."), environment, console)
}

/// Reads the application in `dir` and selects its space. Prints any warnings about the space before the command acts on
/// it.
fn select_from_manifest(
    options: &Options,
    dir: &Path,
    environment: Option<&str>,
    console: &mut Console<'_>,
) -> Result<(Options, ApplicationName), Failure> {
    let hint = "specify an application with `hearth releases APP` or `hearth rollback --app APP`, or an alias with `hearth rollback FUNCTION ALIAS`";
    match Project::read(dir, environment) {
        Ok(Project::Application(application)) => {
            let options = project_space::of_application(&application, options)?;
            options.warnings.print(console);
            Ok((options, application.name.clone()))
        }
        Ok(Project::Function(_)) => {
            let message = "./hearth.toml describes a single function, expected an application";
            Err(Failure::usage(message).hint(hint))
        }
        Err(failure) => Err(Failure::usage(failure.message).hint(hint)),
    }
}

/// Adds the space to the API's message about an application that does not exist.
fn mention_space(space: &Space, mut failure: Failure) -> Failure {
    if failure.has_reason(Reason::ApplicationNotFound) {
        let message = failure.message.trim_end_matches('.');
        failure.message = format!("{message} in space {space}.");
    }
    failure
}

/// Summarizes the findings about an application in one word, followed by the affected functions and schedules.
fn application_status(application: &ApplicationView, findings: Option<&[Finding]>) -> String {
    if application.release.is_none() {
        return String::new();
    }
    let Some(findings) = findings else {
        return "unknown".to_owned();
    };
    let own = findings.iter().filter_map(|finding| {
        let (kind, id) = finding.subject.as_ref()?.split_once('/')?;
        let is_own = match kind {
            "function" => application.functions.keys().any(|own| own.as_str() == id),
            "schedule" => application.schedules.iter().any(|own| own == id),
            _ => false,
        };
        is_own.then_some((finding.severity, id))
    });
    let (severities, ids): (Vec<_>, BTreeSet<_>) = own.unzip();
    let ids = Vec::from_iter(ids);
    match severities.into_iter().min() {
        None => "healthy".to_owned(),
        Some(Severity::Error) => format!("failing:{}", ids.join(",")),
        Some(Severity::Warning) => format!("degraded:{}", ids.join(",")),
    }
}

fn application_row(application: &ApplicationView, findings: Option<&[Finding]>) -> [String; 6] {
    let number = |number: Option<u64>| number.map_or_default(|number| number.to_string());
    let functions: Vec<_> = application
        .functions
        .keys()
        .map(FunctionId::as_str)
        .collect();
    let domains: Vec<_> = application.domains.iter().map(DomainName::as_str).collect();
    [
        application.name.to_string(),
        number(application.release),
        number(application.deploying),
        functions.join(","),
        domains.join(","),
        application_status(application, findings),
    ]
}

fn release_row(release: ReleaseView) -> [String; 6] {
    let status = match release.status {
        ReleaseStatus::Checking => "checking",
        ReleaseStatus::Live => "live",
        ReleaseStatus::Superseded => "superseded",
        ReleaseStatus::Failed => "failed",
    };
    let restores = release.restores.map(|number| format!("restores {number}"));
    let note = release
        .error
        .or(release.step)
        .or(restores)
        .unwrap_or_default();
    [
        release.number.to_string(),
        status.to_owned(),
        protocol::event::rfc3339(release.created_at_ms),
        release.author,
        release.commit.unwrap_or_default(),
        note.lines().next().unwrap_or_default().to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use super::{Console, select_from_manifest};
    use crate::testing::{Server, check_ok, parse};

    const SHOP: &str = "/v1/spaces/default/applications/shop";
    const LIVE: &str = r#"{"number":3,"status":"live","author":"ada@example.com","commit":"abc","createdAtMs":0,"restores":1}"#;

    #[test]
    fn rollback_restores_the_previous_or_the_named_release() {
        let plan = format!(r#"{{"changes":[],"release":{LIVE}}}"#);
        for (option, query, body) in [
            ("", "", ""),
            ("--to 1", "", r#"{"release":1}"#),
            ("--immediate", "?graceful=false", ""),
        ] {
            let server = Server::new(&[("202 Accepted", &[], plan.as_str())]);
            let outcome = server.run(&format!("rollback --app shop {option}"));
            check_ok(&outcome, "release 3 of shop is live in space default\n");
            let request = server.request();
            assert_eq!(request.line, format!("POST {SHOP}/rollback{query}"));
            assert_eq!(request.body, body);
        }
    }

    #[test]
    fn ignored_space_variable_is_reported_before_any_request() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = "app = 'shop'\nspace = 'team'\n[functions.web]\n";
        std::fs::write(dir.path().join("hearth.toml"), manifest).unwrap();
        let mut options = parse("releases").unwrap().options;
        options.selected_space = Some("staging".parse().unwrap());
        let mut err = Vec::new();
        let mut console = Console {
            out: &mut std::io::sink(),
            err: &mut err,
            input: &mut std::io::empty(),
            is_terminal: false,
            is_watched: false,
        };
        let (options, _) = select_from_manifest(&options, dir.path(), None, &mut console).unwrap();
        assert_eq!(options.space.as_str(), "team");
        let err = String::from_utf8_lossy(&err);
        assert!(err.contains("HEARTH_SPACE=staging is ignored"), "{err}");
    }

    #[test]
    fn rollback_reports_a_cancelled_deploy() {
        let plan = r#"{"changes":[{"action":"cancel","kind":"release","name":"3"}]}"#;
        let server = Server::new(&[("200 OK", &[], plan)]);
        let expected = "cancel release 3\nthe deploy of shop in space default is cancelled; what is live stays\n";
        check_ok(&server.run("rollback --app shop"), expected);
    }

    #[test]
    fn rollback_takes_an_alias_or_an_application() {
        for line in [
            "f live --to 1",
            "f live --dry-run",
            "shop --app blog",
            "--app shop --environment e",
            "--to 0",
        ] {
            assert!(parse(&format!("rollback {line}")).is_err(), "{line}");
        }
        let server = Server::new(&[("200 OK", &[], "{}")]);
        let outcome = server.run("rollback");
        assert_eq!(outcome.code, 64, "{}", outcome.err);
        assert!(outcome.err.contains("--app APP"), "{}", outcome.err);
        let err = server.run("rollback 3").err;
        assert!(err.contains("`hearth rollback --to 3`"), "{err}");
        assert!(server.requests().is_empty());
    }

    #[test]
    fn releases_takes_the_option_of_rollback() {
        let server = Server::new(&[("200 OK", &[], r#"{"releases":[]}"#)]);
        server.run("releases --app shop");
        assert_eq!(server.request().line, format!("GET {SHOP}/releases"));
    }

    #[test]
    fn missing_application_is_reported_with_its_space() {
        let body = r#"{"errors":[{"message":"Application \"shop\" not found."}]}"#;
        let server = Server::new(&[(
            "404 Not Found",
            &["x-hearth-reason: application_not_found"],
            body,
        )]);
        for command in ["releases", "rollback --app", "app delete"] {
            let err = server.run(&format!("{command} shop --space team")).err;
            assert!(err.contains("\"shop\" not found in space team."), "{err}");
        }
    }

    #[test]
    fn environment_without_a_manifest_points_to_the_space() {
        let server = Server::new(&[("200 OK", &[], "")]);
        for command in ["logs worker", "calls"] {
            let outcome = server.run(&format!("{command} --environment staging"));
            assert_eq!(outcome.code, 64, "{}", outcome.err);
            assert!(outcome.err.contains("--space"), "{}", outcome.err);
        }
    }

    #[test]
    fn releases_and_applications_are_listed_and_deleted() {
        let releases = format!(r#"{{"releases":[{LIVE}]}}"#);
        let applications = r#"{"applications":[{"space":"default","name":"shop","release":3,"functions":{"web":2},"domains":["a.example"]}]}"#;
        let server = Server::new(&[
            ("200 OK", &[], releases.as_str()),
            ("200 OK", &[], applications),
            ("404 Not Found", &[], "{}"),
            (
                "200 OK",
                &[],
                r#"{"space":"default","name":"shop","functions":{"web":2}}"#,
            ),
            (
                "200 OK",
                &[],
                r#"{"volumes":[{"name":"own","functionId":"web"},{"name":"other"}]}"#,
            ),
            ("204 No Content", &[], ""),
        ]);
        let row = |line: &str| {
            let out = server.run(line).out;
            let words: Vec<_> = out.lines().nth(1).unwrap().split_whitespace().collect();
            words.join(" ")
        };
        let created = protocol::event::rfc3339(0);
        let expected = format!("3 live {created} ada@example.com abc restores 1");
        assert_eq!(row("releases shop"), expected);
        assert_eq!(row("app list"), "shop 3 - web a.example unknown");
        let deleted = server.run("app delete shop");
        check_ok(&deleted, "deleted shop from space default\n");
        assert!(
            deleted.err.starts_with("volume own was kept"),
            "{deleted:?}"
        );
        assert_eq!(deleted.err.lines().count(), 1);
        assert_eq!(server.requests()[5].line, format!("DELETE {SHOP}"));
    }

    #[test]
    fn list_names_the_functions_that_are_down() {
        let applications = r#"{"applications":[{"space":"default","name":"blog","release":1,"functions":{"web":1}},
            {"space":"default","name":"shop","release":3,"functions":{"db":2}}]}"#;
        let findings = r#"{"checks":["workloads"],"findings":[{"severity":"error","check":"workloads","node":null,
            "space":"default","subject":"function/db","problem":"db is down","remedy":"start it"}]}"#;
        let list = |line| {
            Server::new(&[("200 OK", &[], applications), ("200 OK", &[], findings)]).run(line)
        };
        let outcome = list("app list");
        let statuses = outcome.out.lines().filter_map(|row| row.rsplit(' ').next());
        assert_eq!(
            Vec::from_iter(statuses),
            ["STATUS", "healthy", "failing:db"]
        );
        insta::assert_snapshot!(outcome.transcript());
        let listing: serde_json::Value =
            serde_json::from_str(&list("app list --json").out).unwrap();
        assert_eq!(listing["applications"][1]["name"], "shop");
        assert_eq!(listing["findings"][0]["subject"], "function/db");
    }

    #[test]
    fn status_names_each_failing_function_and_schedule_once() {
        let view = serde_json::json!({"space": "default", "name": "shop", "release": 3, "functions": {"web": 2}, "schedules": ["nightly"]});
        let finding = |check: &str, subject: &str| serde_json::json!({"severity": "warning", "check": check, "subject": subject, "problem": "", "remedy": ""});
        let findings = serde_json::json!([
            finding("calls", "function/web"),
            finding("schedules", "schedule/nightly"),
            finding("schedules", "schedule/web"),
            finding("schedules", "schedule/other"),
            finding("background_work", "function/web"),
        ]);
        let findings: Vec<super::Finding> = serde_json::from_value(findings).unwrap();
        let status =
            super::application_status(&serde_json::from_value(view).unwrap(), Some(&findings));
        assert_eq!(status, "degraded:nightly,web");
    }

    #[test]
    fn dry_run_of_a_rollback_lists_invocations_and_claims_no_effect() {
        let plan = r#"{"changes":[{"action":"cancel","kind":"release","name":"3"}],"invokes":["api","web"]}"#;
        let server = Server::new(&[("200 OK", &[], plan)]);
        let outcome = server.run("rollback shop --dry-run");
        check_ok(
            &outcome,
            "cancel release 3\ndry run: shop in space default stays as it is\n",
        );
        assert_eq!(
            outcome.err,
            "the release would invoke these functions to check them: api, web\n"
        );
        assert_eq!(
            server.request().line,
            format!("POST {SHOP}/rollback?dryRun=true")
        );
    }
}
