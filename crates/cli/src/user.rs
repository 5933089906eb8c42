//! `hearth user …`: manages the account of the current user.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use protocol::Reason;
use serde::Deserialize;
use serde_json::json;

use crate::api::{Api, ApiResponse, Call, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::password::{PasswordArgs, read_new_password};
use crate::{confirmation, credentials};

#[derive(Debug, Clone, Subcommand)]
pub enum UserCommand {
    /// Create an account
    SignUp(SignUpArgs),

    /// Print the email address and the ID of the current user
    Me,

    /// Change your password and revoke all your sessions
    Password(ChangeArgs),

    /// Delete your account and everything in your personal space
    Delete {
        /// Do not ask, even if your space is not empty or you are the last admin
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Clone, Args)]
pub struct SignUpArgs {
    /// Email address of the new account
    #[arg(value_name = "EMAIL")]
    email: String,

    #[command(flatten)]
    password: PasswordArgs,
}

#[derive(Debug, Clone, Args)]
pub struct ChangeArgs {
    #[command(flatten)]
    password: PasswordArgs,

    /// Read the new password from the first line of a file [default: prompt]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
}

pub(crate) async fn run(
    options: &Options,
    command: &UserCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        UserCommand::SignUp(args) => {
            let password = args.password.read_new(console)?;
            let body = json!({ "email": args.email, "password": password });
            let response = send(options, paths::accounts().post().json(&body)).await?;
            print_message(options, &response, console)
        }
        UserCommand::Me => me(options, console).await,
        UserCommand::Password(args) => change_password(options, args, console).await,
        UserCommand::Delete { yes } => {
            // This route asks for a confirmation only on request.
            let response = match send(options, paths::me().delete().query("confirm=false")).await {
                Err(rejection) if rejection.has_reason(Reason::ConfirmationRequired) => {
                    confirmation::obtain(rejection, *yes, console)?;
                    send(options, paths::me().delete()).await?
                }
                result => result?,
            };
            credentials::forget(options)?;
            print_message(options, &response, console)
        }
    }
}

/// The current user.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CurrentUser {
    pub(crate) user_id: String,
    email: String,
}

async fn me(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let response = send(options, paths::me().get()).await?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let CurrentUser { user_id, email } = response.json()?;
    Ok(console.text(&format!("{email} {user_id}"))?)
}

async fn change_password(
    options: &Options,
    args: &ChangeArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let password = args.password.read(console)?;
    let new = read_new_password(args.new_password_file.as_deref(), "new password", console)?;
    let body = json!({ "password": password, "newPassword": new });
    let response = send(options, paths::password().post().json(&body)).await?;
    credentials::forget(options)?;
    print_message(options, &response, console)
}

async fn send(options: &Options, call: Call) -> Result<ApiResponse, Failure> {
    Api::functions(options)?.request(call).await
}

/// Prints the message of the API's response.
pub(crate) fn print_message(
    options: &Options,
    response: &ApiResponse,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct ApiMessage {
        message: String,
    }
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let ApiMessage { message } = response.json()?;
    Ok(console.text(&message)?)
}
