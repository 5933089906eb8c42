//! `hearth domain …`: manages domains, which send all requests for a host name to a function.

use clap::{Args, Subcommand};
use protocol::domain::{DomainView, PublicPath};
use protocol::function::{Contract, Provider};
use protocol::{AliasName, DomainName, Function, FunctionId, SecretName};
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
    Add(Box<AddArgs>),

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
    #[arg(value_name = "FUNCTION[:ALIAS]", value_parser = function_and_alias, required_unless_present = "redirect_to")]
    target: Option<(FunctionId, Option<AliasName>)>,

    /// Redirect all requests to this domain of the space, instead of calling a function
    #[arg(long, value_name = "DOMAIN", conflicts_with = "target")]
    redirect_to: Option<DomainName>,

    /// Function that authorises each request by its method, path and headers
    #[arg(long, value_name = "FUNCTION")]
    authorizer: Option<FunctionId>,

    #[command(flatten)]
    jwt: JwtArgs,

    /// Ask for the password of this user
    #[arg(long, value_name = "USER", requires = "basic_auth_secret")]
    basic_auth_user: Option<String>,

    /// Name of the secret that holds the password
    #[arg(long, value_name = "SECRET", requires = "basic_auth_user")]
    basic_auth_secret: Option<SecretName>,

    /// Path prefix that needs no token, password or authorizer, such as `/hooks`; repeatable
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    public: Vec<PublicPath>,

    /// Compress text responses with gzip or zstd
    #[arg(long)]
    compress: bool,

    /// Stream bodies at the client's pace, instead of shielding the server from slow clients
    #[arg(long)]
    no_buffer: bool,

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

impl AddArgs {
    /// Omits the options that are not set, so that the node applies its defaults.
    fn record(&self) -> Value {
        let (function_id, alias) = self.target.clone().unzip();
        let mut record = json!({"name": self.domain.name, "functionId": function_id, "alias": alias, "authorizerId": self.authorizer});
        let password = self
            .basic_auth_user
            .as_ref()
            .zip(self.basic_auth_secret.as_ref());
        let options = [
            ("jwt", self.jwt.field()),
            (
                "basicAuth",
                password.map(|(user, secret)| json!({"user": user, "secret": secret})),
            ),
            (
                "public",
                (!self.public.is_empty()).then(|| json!(self.public)),
            ),
            ("compress", self.compress.then_some(Value::Bool(true))),
            ("buffer", self.no_buffer.then_some(Value::Bool(false))),
            (
                "redirectTo",
                self.redirect_to.as_ref().map(|name| json!(name)),
            ),
            (
                "debugHeaders",
                self.debug_headers.then_some(Value::Bool(true)),
            ),
        ];
        for (field, value) in options {
            if let Some(value) = value {
                record[field] = value;
            }
        }
        record
    }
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
    let mut record = args.record();
    if let Some(target) = &args.redirect_to {
        // A redirect belongs to the function of its target.
        let call = paths::domain(&options.space, target.as_str()).get();
        let target: Value = Api::config(options)?.request(call).await?.json()?;
        record["functionId"] = target["functionId"].clone();
    }
    let call = paths::domains(&options.space).post().json(&record);
    let response = Api::config(options)?.request(call).await?;
    if let Some((function_id, _)) = &args.target {
        warn_of_default_format(options, function_id).await;
    }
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
        "function {id} gets every request {effect}; if it is {program}, run `hearth function register {id} \
         --update --event-format {format}`, or set `eventFormat = \"{format}\"` in its hearth.toml"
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
    if let Some(target) = record["redirectTo"].as_str() {
        function = format!("redirects to {target}");
    }
    [
        text(&record["name"]),
        function,
        guards(record),
        text(&record["urls"][0]),
    ]
}

/// Formats the `AUTHORIZER` column.
fn guards(record: &Value) -> String {
    let list =
        |field: &str| Some(Vec::from_iter(record[field].as_array()?.iter().map(text)).join(" "));
    let has_others = !record["jwt"].is_null() || !record["authorizerId"].is_null();
    let parts = [
        list("requires").map(|names| format!("closed (requires {names})")),
        (record["basicAuth"]["user"].as_str()).map(|user| format!("password of {user}")),
        has_others.then(|| jwt::guards(record)),
        list("public").map(|paths| format!("public: {paths}")),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    if parts.is_empty() {
        text(&Value::Null)
    } else {
        parts.join(", ")
    }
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
    fn options_are_sent_and_listed() {
        let server = Server::new(&[("201 Created", &[], RECORD)]);
        server.run("domain add a.example web --basic-auth-user team --basic-auth-secret pw --public /a,/b/ --compress");
        let sent: Value = serde_json::from_str(&server.requests()[0].body).unwrap();
        assert_eq!(sent["basicAuth"], json!({"user": "team", "secret": "pw"}));
        assert_eq!(sent["compress"], true);
        assert_eq!(row(&sent)[2], "password of team, public: /a /b");

        let server = Server::new(&[("200 OK", &[], RECORD), ("201 Created", &[], RECORD)]);
        let outcome = server.run("domain add b.example --redirect-to a.example/api");
        assert_eq!(outcome.code, 0, "{outcome:?}");
        let sent: Value = serde_json::from_str(&server.requests()[1].body).unwrap();
        assert_eq!(sent["functionId"], "web");
        assert_eq!(row(&sent)[1], "redirects to a.example/api");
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
