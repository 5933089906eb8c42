//! `hearth subscription create`.

use std::path::PathBuf;

use clap::Args;
use protocol::{AliasName, FunctionId, Subscription};
use serde_json::{Map, Value, json};

use crate::api::paths;
use crate::console::{Console, shown};
use crate::failure::Failure;
use crate::jwt::JwtArgs;
use crate::options::{Options, function_and_alias, pair};
use crate::records::fetch_or_print;

const EXAMPLES: &str = "\
Examples:
  # HTTP requests to the events API: GET /users/7 invokes hello with the
  # parameter id.
  hearth subscription create http hello --method GET --path /users/:id
  # HTTP requests to the version that the alias prod selects, so that
  # `hearth rollback hello prod` moves them.
  hearth subscription create http hello:prod --method GET --path /
  # HTTP requests from web pages of one origin.
  hearth subscription create http hello --method POST --path /users \\
    --cors-origin https://shop.example
  # HTTP requests that the function who-calls authorises.
  hearth subscription create http hello --method GET --path /account \\
    --authorizer who-calls
  # A custom event, and all events whose names begin with `user.`.
  hearth subscription create user.created welcome
  hearth subscription create 'user.*' audit --filter source=/shop
  # An event that expires after one minute.
  hearth subscription create price.changed ticker --attempts 3 \\
    --max-age-seconds 60
  # Direct invocations through the events API.
  hearth subscription create invoke hello
  # An event type whose events hello answers directly; with --type async
  # they are queued.
  hearth event-type create order.placed
  hearth subscription create order.placed hello --type sync --path /orders

Exit codes:
  0 created, 1 rejected, 64 invalid usage or value, 69 no response, 77 not authorised";

#[derive(Debug, Clone, Default, Args)]
#[command(after_help = EXAMPLES)]
pub struct CreateArgs {
    /// Event: `http`, `invoke`, a name, or a prefix that ends with `.*`; with `--type`, an event type
    #[arg(value_name = "EVENT", required_unless_present = "file")]
    event: Option<String>,

    /// Function that receives the event, optionally as `FUNCTION:ALIAS`
    #[arg(value_name = "FUNCTION", required_unless_present = "file", value_parser = function_and_alias)]
    function: Option<(FunctionId, Option<AliasName>)>,

    /// Read the whole record from a JSON file, `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = [
        "event", "function", "mode", "method", "path", "cors", "cors_origin", "cors_method", "cors_header", "cors_credentials", "authorizer",
        "metadata", "filter", "attempts", "max_age_seconds", "retry_on", "when_full", "jwt_issuer",
    ])]
    file: Option<PathBuf>,

    /// Delivery for a registered event type: the client waits for the function's response (`sync`), or the event is queued (`async`)
    #[arg(long = "type", value_name = "TYPE", value_parser = ["sync", "async"])]
    mode: Option<String>,

    /// HTTP method; required for `http` [default with `--type`: POST]
    #[arg(long, value_name = "METHOD")]
    method: Option<String>,

    /// Path to which clients send the event; for `http`, `:name` matches one segment and `*name` the rest [default: /]
    #[arg(long, value_name = "PATH")]
    path: Option<String>,

    /// Allow any origin, with the default methods and headers
    #[arg(long, help_heading = CORS, conflicts_with = "mode")]
    cors: bool,

    /// Allow this origin; repeatable
    #[arg(long, value_name = "ORIGIN", help_heading = CORS, conflicts_with = "mode")]
    cors_origin: Vec<String>,

    /// Allow this method; repeatable
    #[arg(long, value_name = "METHOD", help_heading = CORS, conflicts_with = "mode")]
    cors_method: Vec<String>,

    /// Allow this request header; repeatable
    #[arg(long, value_name = "NAME", help_heading = CORS, conflicts_with = "mode")]
    cors_header: Vec<String>,

    /// Allow requests with credentials
    #[arg(long, help_heading = CORS, conflicts_with = "mode")]
    cors_credentials: bool,

    /// Function that authorises each request first; applies to `http`, and to `http.request` with `--type sync`
    #[arg(long, value_name = "FUNCTION")]
    authorizer: Option<FunctionId>,

    #[command(flatten)]
    jwt: JwtArgs,

    /// Add a metadata entry; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    metadata: Vec<(String, String)>,

    /// Deliver only events with this attribute value; repeat an attribute to match any of several values
    #[arg(long, value_name = "ATTRIBUTE=VALUE", value_parser = pair)]
    filter: Vec<(String, String)>,

    /// Maximum attempts for a queued event [default: the function's --attempts, or the node's queue.attempts_max]
    #[arg(long, value_name = "N", help_heading = DELIVERY)]
    attempts: Option<u32>,

    /// Seconds after which a queued event expires [default: the function's --max-age-seconds, or the node's queue.max_age]
    #[arg(long, value_name = "N", help_heading = DELIVERY)]
    max_age_seconds: Option<u32>,

    /// Additional HTTP statuses that cause a queued event to be retried, such as 404,409 [default: the function's
    /// --retry-on]
    #[arg(long, value_name = "STATUS", value_delimiter = ',', help_heading = DELIVERY)]
    retry_on: Vec<u16>,

    /// What to do when the function is failing and its share of the queue is full: reject the event for all subscribers
    /// (`refuse`), or dead-letter this delivery (`deadLetter`) [default: deadLetter]
    #[arg(long, value_name = "WHAT", value_parser = ["refuse", "deadLetter"], help_heading = DELIVERY)]
    when_full: Option<String>,
}

const DELIVERY: &str = "Delivery";

const CORS: &str = "Cross-origin requests";

/// Creates the subscription.
///
/// # Errors
/// When the record is not valid, the API rejects it, or does not respond.
pub(super) async fn run(
    options: &Options,
    args: &CreateArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let body = match &args.file {
        Some(path) => {
            let body = console.read(path)?;
            serde_json::from_slice::<Map<String, Value>>(&body).map_err(|error| {
                let shown = shown(path);
                Failure::usage(format!(
                    "the record in {shown} is not a JSON object: {error}"
                ))
            })?;
            body
        }
        None => record(args).to_string().into_bytes(),
    };
    // The node runs the same check, but invalid input should fail without a request.
    if args.file.is_none() {
        Subscription::parse(options.space.as_str(), &body)
            .map_err(|error| Failure::usage(error.to_string()))?;
    }
    options
        .warnings
        .add_repeated_keys("--metadata", &args.metadata);
    let call = paths::subscriptions(&options.space).post().raw_json(body);
    let Some(created) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    let id = created["subscriptionId"].as_str().unwrap_or_default();
    console.text(&format!("created {id} in space {}", options.space))?;
    Ok(())
}

/// A record with only the given options.
fn record(args: &CreateArgs) -> Value {
    let mut record = Map::new();
    let mut set = |name: &str, value: Option<Value>| {
        record.extend(value.map(|value| (name.to_owned(), value)));
    };
    let event = args.event.as_deref().map(Value::from);
    match &args.mode {
        Some(mode) => {
            set("type", Some(mode.as_str().into()));
            set("eventType", event);
        }
        None => set("event", event),
    }
    if let Some((id, alias)) = &args.function {
        set("functionId", Some(id.as_str().into()));
        set("alias", alias.as_ref().map(|name| name.as_str().into()));
    }
    set(
        "method",
        args.method
            .as_deref()
            .map(|method| method.to_uppercase().into()),
    );
    set("path", args.path.as_deref().map(Value::from));
    set("cors", cors(args));
    set("jwt", args.jwt.field());
    set(
        "authorizerId",
        args.authorizer.as_ref().map(|id| id.as_str().into()),
    );
    let metadata = args.metadata.iter().cloned();
    let metadata: Map<String, Value> = metadata.map(|(key, value)| (key, value.into())).collect();
    set(
        "metadata",
        (!metadata.is_empty()).then_some(metadata.into()),
    );
    let mut filter = Map::new();
    for (name, value) in &args.filter {
        let values = filter.entry(name.clone()).or_insert_with(|| json!([]));
        if let Some(values) = values.as_array_mut() {
            values.push(value.as_str().into());
        }
    }
    set("filter", (!filter.is_empty()).then_some(filter.into()));
    let mut delivery = Map::new();
    for (name, value) in [
        ("attempts", args.attempts),
        ("maxAgeSeconds", args.max_age_seconds),
    ] {
        delivery.extend(value.map(|value| (name.to_owned(), value.into())));
    }
    if !args.retry_on.is_empty() {
        delivery.insert("retryOn".to_owned(), json!(args.retry_on));
    }
    if let Some(when_full) = &args.when_full {
        delivery.insert("whenFull".to_owned(), json!(when_full));
    }
    set(
        "delivery",
        (!delivery.is_empty()).then_some(delivery.into()),
    );
    Value::Object(record)
}

fn cors(args: &CreateArgs) -> Option<Value> {
    let mut cors = Map::new();
    for (name, list) in [
        ("origins", &args.cors_origin),
        ("methods", &args.cors_method),
        ("headers", &args.cors_header),
    ] {
        if !list.is_empty() {
            cors.insert(name.to_owned(), json!(list));
        }
    }
    if args.cors_credentials {
        cors.insert("allowCredentials".to_owned(), true.into());
    }
    (args.cors || !cors.is_empty()).then_some(cors.into())
}
