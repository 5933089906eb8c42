//! `hearth cluster token`: creates, lists and revokes the tokens with which machines join.

use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Subcommand};
use protocol::api::{JOIN_TOKEN_PREFIX, JoinToken, JoinTokens};
use reqwest::Method;
use serde_json::json;

use crate::api::{Api, Call};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::{Options, duration};
use crate::table::table;

const PATH: [&str; 3] = ["v1", "cluster", "tokens"];

/// Arguments of `hearth cluster token`.
#[derive(Debug, Clone, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct TokenArgs {
    /// Time until the token expires
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
    expires_in: Duration,

    #[command(subcommand)]
    command: Option<TokenCommand>,
}

#[derive(Debug, Clone, Subcommand)]
enum TokenCommand {
    /// List the tokens that have not expired
    List,
    /// Revoke a token; machines that have joined with it stay
    Revoke {
        /// The token, or its ID
        id: String,
    },
}

/// Prints a new token, or runs the subcommand.
///
/// # Errors
/// When the request fails.
pub(super) async fn run(
    options: &Options,
    args: &TokenArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    match &args.command {
        None => {
            console.out.make_private();
            let query = format!("expiresInSeconds={}", args.expires_in.as_secs().max(1));
            let answer = api
                .call(Call::new(Method::POST, &PATH, None).query(&query))
                .await?
                .accept()?;
            if options.json {
                return Ok(console.json(&answer.text())?);
            }
            Ok(console.text(&answer.json::<JoinToken>()?.token.unwrap_or_default())?)
        }
        Some(TokenCommand::List) => {
            let answer = api.get(&PATH).await?;
            if options.json {
                return Ok(console.json(&answer.text())?);
            }
            let row = |token: JoinToken| {
                let expiry = UNIX_EPOCH + Duration::from_millis(token.expires_at);
                [
                    token.id,
                    humantime::format_rfc3339_seconds(expiry).to_string(),
                ]
            };
            Ok(console.text(&table(
                ["ID", "EXPIRES"],
                answer.json::<JoinTokens>()?.tokens.into_iter().map(row),
            ))?)
        }
        Some(TokenCommand::Revoke { id }) => {
            // Only the ID goes into the URL, which proxies log.
            let id = id
                .trim()
                .trim_start_matches(JOIN_TOKEN_PREFIX)
                .split('-')
                .next()
                .unwrap_or_default();
            api.call(Call::delete(&["v1", "cluster", "tokens", id]))
                .await?
                .accept()?;
            if options.json {
                return Ok(console.json(&json!({ "id": id }).to_string())?);
            }
            Ok(console.text(&format!("revoked token {id}"))?)
        }
    }
}
