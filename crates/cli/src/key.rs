//! `hearth key …`: manages the API keys of the current user.

use std::time::Duration;

use clap::{Args, Subcommand};
use protocol::Space;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::{Options, duration};
use crate::records::text;
use crate::table::table;
use crate::user::print_message;

#[derive(Debug, Clone, Subcommand)]
pub enum KeyCommand {
    /// Create a key and print it; it cannot be shown again
    Create(CreateArgs),

    /// List your keys; --space hides keys that are limited to other spaces
    List,

    /// Revoke a key immediately on all nodes
    Revoke(KeyArgs),
}

#[derive(Debug, Clone, Args)]
pub struct CreateArgs {
    /// Name of the key
    #[arg(value_name = "NAME")]
    name: String,

    /// Permission to grant; repeatable
    #[arg(long = "scope", value_name = "SCOPE", required = true,
        value_parser = ["invoke", "emit", "read", "write", "admin"])]
    scopes: Vec<String>,

    /// Limit the key to this space; repeatable [default: --space if given, otherwise all of your spaces]
    #[arg(long = "only-space", value_name = "SPACE")]
    spaces: Vec<Space>,

    /// Time until the key expires, such as `30days` [default: never; with an identity provider, `oidc.key_ttl` after the sign-in]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    expires_in: Option<Duration>,

    /// Create an access key for AWS clients, and print its ID and its secret access key, which cannot be shown again
    #[arg(long)]
    aws: bool,
}

/// Arguments that name one key.
#[derive(Debug, Clone, Args)]
pub struct KeyArgs {
    /// ID of the key, as shown by `hearth key list`
    #[arg(value_name = "ID")]
    id: String,
}

pub(crate) async fn run(
    options: &Options,
    command: &KeyCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        KeyCommand::Create(args) => create(options, args, console).await,
        KeyCommand::List => list(options, console).await,
        KeyCommand::Revoke(args) => {
            let call = paths::key(&args.id).delete();
            let response = Api::functions(options)?.request(call).await?;
            print_message(options, &response, console)
        }
    }
}

async fn create(
    options: &Options,
    args: &CreateArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Created {
        key: Option<String>,
        access_key_id: Option<String>,
        secret_access_key: Option<String>,
    }
    let mut body = Map::new();
    body.insert("name".to_owned(), json!(args.name));
    body.insert("scopes".to_owned(), json!(args.scopes));
    let spaces = match options.explicit_space() {
        Some(space) if args.spaces.iter().any(|other| other != space) => {
            let message = format!("--only-space conflicts with --space {space}");
            return Err(Failure::usage(message).hint("remove --space"));
        }
        Some(space) => std::slice::from_ref(space),
        None => &args.spaces,
    };
    if !spaces.is_empty() {
        body.insert("spaces".to_owned(), json!(spaces));
    }
    if let Some(expires_in) = args.expires_in {
        let seconds = expires_in.as_secs().max(1);
        body.insert("expiresInSeconds".to_owned(), json!(seconds));
    }
    if args.aws {
        body.insert("aws".to_owned(), json!(true));
    }
    console.out.make_private();
    let call = paths::keys().post().json(&body);
    let response = Api::functions(options)?.request(call).await?;
    if let (None, Some(at_ms)) = (
        args.expires_in,
        response.json::<Value>()?["expiresAtMs"].as_u64(),
    ) {
        let at = format_expiry(at_ms);
        writeln!(
            console.err,
            "warning: the key expires at {at}, since you signed in through an identity provider (oidc.key_ttl)"
        )?;
    }
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let Created {
        key,
        access_key_id,
        secret_access_key,
    } = response.json()?;
    // The names of the environment variables that AWS clients read.
    let pair = access_key_id
        .zip(secret_access_key)
        .map(|(id, secret)| format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}"));
    Ok(console.text(&pair.or(key).unwrap_or_default())?)
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let call = paths::keys().get();
    let response = Api::functions(options)?.request(call).await?;
    let space = options.explicit_space();
    if options.json && space.is_none() {
        return Ok(console.json(&response.text())?);
    }
    let mut keys = response.list("keys")?;
    if let Some(space) = space {
        keys.retain(|key| {
            key["spaces"]
                .as_array()
                .is_none_or(|spaces| spaces.contains(&json!(space)))
        });
    }
    if options.json {
        return Ok(console.json(&json!({ "keys": keys }).to_string())?);
    }
    if keys.is_empty() {
        writeln!(console.err, "no keys; `hearth key create` creates one")?;
        return Ok(());
    }
    let rows = keys.iter().map(|key| {
        let all = |value: &Value| {
            let all = value.as_array().into_iter().flatten();
            all.map(text).collect::<Vec<_>>().join(",")
        };
        [
            text(&key["id"]),
            text(&key["name"]),
            all(&key["scopes"]),
            all(&key["spaces"]),
            key["expiresAtMs"]
                .as_u64()
                .map(format_expiry)
                .unwrap_or_default(),
        ]
    });
    Ok(console.text(&table(["KEY", "NAME", "SCOPES", "SPACES", "EXPIRES"], rows))?)
}

fn format_expiry(at_ms: u64) -> String {
    let at = std::time::UNIX_EPOCH + std::time::Duration::from_millis(at_ms);
    humantime::format_rfc3339_seconds(at).to_string()
}
