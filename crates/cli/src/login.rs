//! `hearth login` and `hearth logout`.

use clap::Args;
use protocol::{Reason, Space};
use reqwest::StatusCode;
use serde_json::json;

use crate::api::{Api, LOG_IN_HINT, paths};
use crate::console::Console;
use crate::credentials::{self, Login};
use crate::failure::Failure;
use crate::options::Options;
use crate::password::PasswordArgs;
use crate::user::CurrentUser;

mod browser;

const WRONG_PASSWORD_HINT: &str = "check the email and password; an admin can reset a password with `hearth admin set-password EMAIL`";

#[derive(Debug, Clone, Args)]
#[command(mut_arg("password_file", |file| file.requires("email")))]
pub struct LoginArgs {
    /// Email address for a password login; omit it to use single sign-on in a browser
    #[arg(value_name = "EMAIL")]
    email: Option<String>,

    /// Print the sign-in URL without opening a browser; implied if the output is not a terminal
    #[arg(long, conflicts_with = "email")]
    no_browser: bool,

    #[command(flatten)]
    password: PasswordArgs,
}

/// Logs in, and stores the tokens for later commands.
///
/// # Errors
/// When the email address or password is wrong, or the credentials file cannot be written.
pub(crate) async fn login(
    options: &Options,
    args: &LoginArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut login = match &args.email {
        Some(email) => with_password(options, email, &args.password.read(console)?).await?,
        None => browser::sign_in(options, args.no_browser, console).await?,
    };
    login.space = own_space_without_default(options, &login).await;
    let email = login.email.clone();
    let space = login.space.clone();
    credentials::store(options, login)?;
    console.text(&format!("logged in as {email}"))?;
    if let Some(space) = space.filter(|_| options.selected_space.is_none()) {
        writeln!(
            console.err,
            "later commands use your own space {space}, unless you select another one with --space or HEARTH_SPACE"
        )?;
    }
    Ok(())
}

async fn with_password(options: &Options, email: &str, password: &str) -> Result<Login, Failure> {
    let body = json!({ "email": email, "password": password });
    let call = paths::login().post().json(&body);
    let response = Api::functions(options)?
        .call(call)
        .await?
        .accept()
        .map_err(|mut failure| {
            if failure.has_reason(Reason::PasswordsDisabled) {
                return Failure::new(failure.exit, failure.message)
                    .hint("run `hearth login` without an email");
            }
            if let Some(hint) = failure
                .hints
                .iter_mut()
                .find(|hint| hint.as_str() == LOG_IN_HINT)
            {
                WRONG_PASSWORD_HINT.clone_into(hint);
            }
            failure
        })?;
    Ok(Login::new(options, email, response.json()?))
}

/// Returns the user's personal space if they cannot access `default`. Errors yield `None`, so that the login still
/// succeeds.
async fn own_space_without_default(options: &Options, login: &Login) -> Option<Space> {
    let options = Options {
        token_file: None,
        login: Some(login.clone()),
        ..options.clone()
    };
    let api = Api::functions(&options).ok()?;
    // Any path of the space would do; the functions API has only this one.
    let call = paths::executions(&Space::default_space())
        .get()
        .query("limit=1");
    if api.call(call).await.ok()?.status != StatusCode::FORBIDDEN {
        return None;
    }
    let response = api.call(paths::me().get()).await;
    let CurrentUser { user_id, .. } = response.ok()?.json().ok()?;
    format!("u-{user_id}").parse().ok()
}

/// Ends the session, and removes its tokens.
///
/// # Errors
/// When the request fails, or the credentials file cannot be written.
pub(crate) async fn logout(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let Some(login) = &options.login else {
        writeln!(console.err, "not logged in at {}", options.functions_api)?;
        return Ok(());
    };
    let call = paths::logout().post();
    let response = Api::functions(options)?.call(call).await?;
    // The session may have ended already, which is fine.
    if response.status != StatusCode::UNAUTHORIZED {
        response.accept()?;
    }
    credentials::forget(options)?;
    Ok(console.text(&format!("logged out {}", login.email))?)
}
