//! `hearth cluster token`: creates, lists and revokes join tokens.

use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Subcommand};
use protocol::api::{JOIN_TOKEN_PREFIX, JoinToken};
use serde_json::json;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::{Options, duration};
use crate::records::fetch_or_print;
use crate::table::table;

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
    /// Revoke a token; machines that already joined are not affected
    Revoke {
        /// The token, or its ID
        id: String,
    },
}

/// Prints a new token, or runs the subcommand.
pub(super) async fn run(
    options: &Options,
    args: &TokenArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match &args.command {
        None => {
            console.out.make_private();
            let query = format!("expiresInSeconds={}", args.expires_in.as_secs().max(1));
            let call = paths::new_join_token().post().query(&query);
            let Some(created) = fetch_or_print(options, call, console).await? else {
                return Ok(());
            };
            Ok(console.text(&created.token.unwrap_or_default())?)
        }
        Some(TokenCommand::List) => {
            let call = paths::join_tokens().get();
            let Some(list) = fetch_or_print(options, call, console).await? else {
                return Ok(());
            };
            let row = |token: JoinToken| {
                let expiry = UNIX_EPOCH + Duration::from_millis(token.expires_at);
                [
                    token.id,
                    humantime::format_rfc3339_seconds(expiry).to_string(),
                ]
            };
            Ok(console.text(&table(["ID", "EXPIRES"], list.tokens.into_iter().map(row)))?)
        }
        Some(TokenCommand::Revoke { id }) => {
            // Only the ID goes into the URL, which proxies log.
            let id = id
                .trim()
                .trim_start_matches(JOIN_TOKEN_PREFIX)
                .split('-')
                .next()
                .unwrap_or_default();
            let call = paths::join_token(id).delete();
            Api::config(options)?.request(call).await?;
            if options.json {
                return Ok(console.json(&json!({ "id": id }).to_string())?);
            }
            Ok(console.text(&format!("revoked token {id}"))?)
        }
    }
}
