//! Selects a command's credentials, and adds hints to authorization errors.

use std::sync::Arc;

use protocol::{Reason, Space};

use super::Command;
use crate::admin::AdminCommand;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::user::UserCommand;
use crate::{api, credentials};

/// Whether the command uses the stored login. The exceptions must keep working after a session expires.
pub(super) fn uses_login(command: &Command) -> bool {
    !matches!(
        command,
        Command::Login(_)
            | Command::New(_)
            | Command::Init(_)
            | Command::Schema
            | Command::Sdk(_)
            | Command::Version { command: None }
            | Command::Build(_)
            | Command::Ready(_)
            | Command::Console(_)
            | Command::Context(_)
            | Command::Simulate(_)
            | Command::User(UserCommand::SignUp(_))
            | Command::Admin(AdminCommand::Init(_) | AdminCommand::Recover(_))
    )
}

/// Resolves the command's space and credentials. The stored login takes precedence over the local node's token.
pub(super) async fn log_in(options: &Options, command: &Command) -> Result<Options, Failure> {
    let login = if !uses_login(command) || options.token_file.is_some() {
        None
    } else {
        credentials::find(options).await?
    };
    let default = login.as_ref().and_then(|login| login.space.as_ref());
    let space = options.selected_space.as_ref().or(default).cloned();
    let mut token_file = options.token_file.clone();
    if uses_login(command) && login.is_none() && token_file.is_none() {
        token_file = options.local.token_file();
    }
    let is_anonymous = uses_login(command) && login.is_none() && token_file.is_none();
    let find_ci_job = || options.ci_job.clone().or_else(api::CiJob::from_environment);
    let start_session = |login| Arc::new(credentials::Session::new(options, login));
    Ok(Options {
        session: login.clone().map(start_session),
        ci_job: (is_anonymous && !options.dev).then(find_ci_job).flatten(),
        space: space.unwrap_or_else(Space::default_space),
        token_file,
        login,
        ..options.clone()
    })
}

/// Tells a rejected CI job its space, and a rejected user how to find theirs. The stored login does not record
/// memberships.
pub(super) fn hint_at_spaces(options: &Options, mut failure: Failure) -> Failure {
    if let Some(job) = &options.ci_job
        && failure.exit == Exit::Unauthorised
    {
        failure.hints.extend(job.space_hint());
    }
    // The hints do not help if hearth.toml selected another space.
    let is_denied = failure.exit == Exit::Unauthorised
        && failure.has_reason(Reason::SpaceAccessDenied)
        && failure.message.contains(options.space.as_str());
    match &options.login {
        Some(login) if is_denied => {
            failure
                .hint(format!(
                    "`hearth space list` shows the spaces that {} may read; select one with --space or HEARTH_SPACE",
                    login.email
                ))
                .hint("your own space is --space u-ID; `hearth user me` shows the ID")
        }
        _ => failure,
    }
}

/// If a node rejected the stored login, says whose login it was and how to use the local node's token instead.
pub(super) fn hint_at_login(options: &Options, command: &Command, failure: Failure) -> Failure {
    // An error without a body did not come from a node. `LOG_IN_HINT` means that no login was sent.
    let is_refused = failure.exit == Exit::Unauthorised
        && failure.body.is_some()
        && !failure.hints.iter().any(|hint| hint == api::LOG_IN_HINT);
    let Some(login) = options.login.as_ref().filter(|_| is_refused) else {
        return failure;
    };
    let email = &login.email;
    let failure = failure.hint(match &options.context {
        Some(context) => format!(
            "the command used the login of {email} for the context {}",
            context.name
        ),
        None => format!("the command used the login of {email}"),
    });
    // The admin token has no account.
    let needs_account = matches!(command, Command::User(_) | Command::Key(_));
    match options.local.token_file().filter(|_| !needs_account) {
        Some(file) => failure.hint(format!(
            "a login takes precedence over this machine's admin token; to use the token, add --token-file {}, or run `hearth logout`",
            file.display()
        )),
        None => failure,
    }
}
