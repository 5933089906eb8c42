//! `hearth version …`: manages versions, which are immutable copies of functions.

use clap::{Args, Subcommand};
use protocol::id::InvalidId;
use protocol::{FunctionId, Version};
use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::function::function_id;
use crate::options::Options;
use crate::table::table;

const EXAMPLES: &str = "\
Examples:
  hearth version publish hello --description 'greets politely'
  hearth function invoke hello:3 --payload '{\"name\": \"Ada\"}'
  # Point an alias at the version, so that you can switch or roll back later.
  hearth alias set hello prod --version 3

Exit codes:
  0 success, 1 rejected, 64 invalid usage or value, 69 no response, 77 not authorised";

#[derive(Debug, Clone, Subcommand)]
pub enum VersionCommand {
    /// Publish the current state of a function as a new version, unless nothing has changed
    Publish(PublishArgs),

    /// List the versions of a function
    List(ListArgs),

    /// Delete a version that no alias uses; running invocations finish first
    Delete(DeleteArgs),
}

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct PublishArgs {
    /// ID of the function
    #[arg(value_name = "FUNCTION", value_parser = function_id)]
    function: FunctionId,

    /// Description of the version
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

#[derive(Debug, Clone, Args)]
pub struct ListArgs {
    /// ID of the function
    #[arg(value_name = "FUNCTION", value_parser = function_id)]
    function: FunctionId,
}

#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// ID of the function
    #[arg(value_name = "FUNCTION", value_parser = function_id)]
    function: FunctionId,

    /// Number of the version
    #[arg(value_name = "VERSION", value_parser = number)]
    version: Version,
}

pub(crate) fn number(text: &str) -> Result<Version, InvalidId> {
    text.parse()
}

pub(crate) async fn run(
    options: &Options,
    command: &VersionCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        VersionCommand::Publish(args) => publish(options, args, console).await,
        VersionCommand::List(args) => list(options, &args.function, console).await,
        VersionCommand::Delete(args) => delete(options, args, console).await,
    }
}

/// Prints the version of this program, like `--version`.
pub(crate) fn print_own(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    if options.json {
        return Ok(console.json(&json!({ "version": version }).to_string())?);
    }
    Ok(console.text(&format!("hearth {version}"))?)
}

async fn publish(
    options: &Options,
    args: &PublishArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let id = &args.function;
    let body = protocol::api::PublishVersion {
        description: args.description.clone(),
    };
    let call = paths::new_version(&options.space, id).post().json(&body);
    let response = Api::config(options)?.request(call).await?;
    let is_new = response.status == StatusCode::CREATED;
    let published: Value = response.json()?;
    let version = &published["version"];
    if let Some(description) = &args.description
        && !is_new
        && published["description"] != *description
    {
        let message = format!(
            "{id} has not changed since {id}:{version}, whose description cannot be replaced"
        );
        return Err(Failure::new(Exit::Failed, message).hint("leave out --description"));
    }
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let space = &options.space;
    let message = if is_new {
        format!("published {id}:{version} in space {space}")
    } else {
        format!("{id} in space {space} has not changed since {id}:{version}")
    };
    Ok(console.text(&message)?)
}

async fn list(
    options: &Options,
    id: &FunctionId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let path = paths::versions(&options.space, id);
    let response = Api::config(options)?.request(path.get()).await?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let versions = response.list("versions")?;
    if versions.is_empty() {
        writeln!(
            console.err,
            "function {id} has no versions; `hearth version publish {id}` publishes one"
        )?;
        return Ok(());
    }
    let heading = ["VERSION", "PUBLISHED", "DIGEST", "DESCRIPTION"];
    Ok(console.text(&table(heading, versions.iter().map(row)))?)
}

fn row(version: &Value) -> [String; 4] {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let published = version["publishedAtMs"].as_u64();
    [
        version["version"].to_string(),
        published.map_or_default(protocol::event::rfc3339),
        text(&version["digest"]).chars().take(19).collect(),
        text(&version["description"]),
    ]
}

async fn delete(
    options: &Options,
    args: &DeleteArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let id = &args.function;
    let version = args.version;
    let call = paths::version(&options.space, id, version).delete();
    crate::records::delete(options, call, &format!("{id}:{version}"), console).await
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::testing::{Server, check_ok};

    const VERSION: &str = r#"{"version":3,"description":"polite","publishedAtMs":1767312000000,"digest":"sha256:0123456789abcdef0123","function":{}}"#;

    #[test]
    fn a_version_is_published_once() {
        for (status, words, sent, message) in [
            (
                "201 Created",
                "version publish hello --description polite",
                json!({"description": "polite"}),
                "published hello:3 in space default\n",
            ),
            (
                "200 OK",
                "version publish hello",
                json!({}),
                "hello in space default has not changed since hello:3\n",
            ),
        ] {
            let server = Server::new(&[(status, &[], VERSION)]);
            check_ok(&server.run(words), message);
            let request = server.request();
            let line = "POST /v1/spaces/default/functions/hello/versions";
            assert_eq!(request.line, line);
            let body: Value = serde_json::from_str(&request.body).unwrap();
            assert_eq!(body, sent);
        }
    }

    #[test]
    fn versions_are_listed_and_deleted() {
        let listed = format!(r#"{{"versions":[{VERSION}]}}"#);
        let outcome = Server::new(&[("200 OK", &[], &listed)]).run("version list hello");
        let line = outcome.out.lines().nth(1).unwrap();
        assert_eq!(
            line,
            "3        2026-01-02T00:00:00.000Z  sha256:0123456789ab  polite"
        );
        let outcome = Server::new(&[("200 OK", &[], r#"{"versions":[]}"#)]).run("version list f");
        assert!(
            outcome
                .err
                .contains("`hearth version publish f` publishes one")
        );
        let server = Server::new(&[("204 No Content", &[], "")]);
        let message = "deleted hello:3 from space default\n";
        check_ok(&server.run("version delete hello 3"), message);
        let line = "DELETE /v1/spaces/default/functions/hello/versions/3";
        assert_eq!(server.request().line, line);
    }

    #[test]
    fn version_alone_prints_that_of_the_program_without_a_request() {
        let server = Server::new(&[("200 OK", &[], "{}")]);
        let expected = concat!("hearth ", env!("CARGO_PKG_VERSION"), "\n");
        check_ok(&server.run("version"), expected);
        assert_eq!(server.requests(), []);
    }
}
