//! `hearth domain …`: manages domains, which send all requests for a host name to a function.

use clap::{Args, Subcommand};
use protocol::domain::DomainView;
use protocol::function::{Contract, Provider};
use protocol::{AliasName, DomainName, Function, FunctionId};
use serde_json::{Value, json};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::jwt::{self, JwtArgs};
use crate::options::{Options, function_and_alias};
use crate::records::{self, List, text};

#[derive(Debug, Clone, Subcommand)]
pub enum DomainCommand {
    /// Route a host name, or a path prefix on it, to a function; this makes the function public
    Add(AddArgs),

    /// List the domains in the space
    List,

    /// Remove a domain
    Remove(DomainArgs),
}

#[derive(Debug, Clone, Args)]
pub struct AddArgs {
    #[command(flatten)]
    domain: DomainArgs,

    /// Function that handles the requests, optionally with an alias, such as `web:live`
    #[arg(value_name = "FUNCTION[:ALIAS]", value_parser = function_and_alias)]
    target: (FunctionId, Option<AliasName>),

    /// Function that authorises each request by its method, path and headers
    #[arg(long, value_name = "FUNCTION")]
    authorizer: Option<FunctionId>,

    #[command(flatten)]
    jwt: JwtArgs,

    /// Add response headers that show the node, route and timings
    #[arg(long)]
    debug_headers: bool,
}

/// Arguments that name one domain.
#[derive(Debug, Clone, Args)]
pub struct DomainArgs {
    /// Host name with an optional path prefix, such as `shop.example.com` or `shop.example.com/api`
    #[arg(value_name = "NAME")]
    name: DomainName,
}

pub(crate) async fn run(
    options: &Options,
    command: &DomainCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        DomainCommand::Add(args) => add(options, args, console).await,
        DomainCommand::List => list(options, console).await,
        DomainCommand::Remove(args) => {
            let name = args.name.as_str();
            let path = paths::domain(&options.space, name);
            records::delete(options, path.delete(), name, console).await
        }
    }
}

async fn add(options: &Options, args: &AddArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    let name = &args.domain.name;
    let (function_id, alias) = &args.target;
    let mut record = json!({"name": name, "functionId": function_id, "alias": alias, "authorizerId": args.authorizer});
    if let Some(jwt) = args.jwt.field() {
        record["jwt"] = jwt;
    }
    if args.debug_headers {
        record["debugHeaders"] = true.into();
    }
    let call = paths::domains(&options.space).post().json(&record);
    let response = Api::config(options)?.request(call).await?;
    warn_of_default_format(options, function_id).await;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let added: DomainView = response.json()?;
    let space = &options.space;
    let urls = added.urls.join(" ");
    Ok(console.text(&format!("added {name} to space {space}: {urls}"))?)
}

/// Warns if the function probably needs an event format. Unlike a manifest with `domains`, this command does not set
/// one.
async fn warn_of_default_format(options: &Options, id: &FunctionId) {
    let path = paths::function(&options.space, id);
    let read = async {
        let record = Api::config(options)?.request(path.get()).await?;
        record.json::<Function>()
    };
    // The domain exists by now, so a failed lookup must not fail the command.
    let Ok(
        function @ Function {
            event_format: None, ..
        },
    ) = read.await
    else {
        return;
    };
    let (effect, program, format) = match (function.contract(), &function.provider) {
        (Some(Contract::Http), _) | (_, Provider::Http(_)) => {
            ("as an event in a POST, even a GET", "a web server", "raw")
        }
        (Some(Contract::Lambda), _) => (
            "in the Event Gateway's envelope",
            "a handler for API Gateway",
            "apigateway-v2",
        ),
        _ => return,
    };
    options.warnings.add(&format!(
        "function {id} gets every request {effect}; if it is {program}, repeat `hearth function register` with \
         `--update --event-format {format}`, or set `eventFormat = \"{format}\"` in its hearth.toml"
    ));
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let list = List {
        path: paths::domains(&options.space),
        member: "domains",
        none: format!(
            "space {} has no domains; `hearth domain add` adds one",
            options.space
        ),
        heading: ["DOMAIN", "FUNCTION", "AUTHORIZER", "URL"],
        row,
    };
    list.print(options, console).await
}

fn row(record: &Value) -> [String; 4] {
    let mut function = text(&record["functionId"]);
    if let Some(alias) = record["alias"].as_str() {
        function.extend([":", alias]);
    }
    let authorizer = jwt::guards(record);
    [
        text(&record["name"]),
        function,
        authorizer,
        text(&record["urls"][0]),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Server, check_ok};

    const RECORD: &str = r#"{"space":"default","name":"a.example/api","functionId":"web","alias":"live","urls":["https://a.example/api"]}"#;

    #[test]
    fn add_sends_the_alias_and_prints_the_url() {
        let server = Server::new(&[("201 Created", &[], RECORD)]);
        let outcome = server.run("domain add A.example/api/ web:live --authorizer gate");
        check_ok(
            &outcome,
            "added a.example/api to space default: https://a.example/api\n",
        );
        let sent: Value = serde_json::from_str(&server.requests()[0].body).unwrap();
        let expected = json!({"name": "a.example/api", "functionId": "web", "alias": "live", "authorizerId": "gate"});
        assert_eq!(sent, expected);
    }

    #[test]
    fn domains_are_listed_and_removed() {
        let listed = format!(r#"{{"domains":[{RECORD}]}}"#);
        let server = Server::new(&[("200 OK", &[], &listed)]);
        let outcome = server.run("domain list");
        let cells: Vec<_> = outcome.out.split_whitespace().skip(4).collect();
        assert_eq!(
            cells,
            ["a.example/api", "web:live", "-", "https://a.example/api"]
        );
        let server = Server::new(&[("204 No Content", &[], "")]);
        assert_eq!(server.run("domain remove a.example/api").code, 0);
        let line = "DELETE /v1/spaces/default/domains/a.example%2Fapi";
        assert_eq!(server.request().line, line);
    }

    #[test]
    fn add_suggests_a_format_unless_the_function_has_one() {
        for (contract, format, expected) in [
            ("http", None, Some("--event-format raw")),
            ("lambda", None, Some("--event-format apigateway-v2")),
            ("http", Some("raw"), None),
            ("http", Some("envelope"), None),
            ("stdio", None, None),
        ] {
            let provider = json!({"image": "i", "contract": contract});
            let function = json!({"space": "default", "functionId": "web", "type": "container", "provider": provider, "eventFormat": format});
            let server = Server::new(&[
                ("201 Created", &[], RECORD),
                ("200 OK", &[], &function.to_string()),
            ]);
            let outcome = server.run("domain add a.example/api web");
            assert_eq!(outcome.code, 0, "{outcome:?}");
            match expected {
                Some(text) => assert!(outcome.err.contains(text), "{outcome:?}"),
                None => assert_eq!(outcome.err, ""),
            }
        }
    }
}
