//! `hearth admin …`: creates the first admin and manages users.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::api::{Api, ApiResponse, Call, paths};
use crate::confirmation;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::password::{PasswordArgs, read_secret};
use crate::records::{confirm, text};
use crate::space::{LimitArgs, require_existing, shown};
use crate::table::table;
use crate::user::print_message;

mod recover;

/// Users per request.
const PAGE_LEN: usize = 1000;

#[derive(Debug, Clone, Subcommand)]
pub enum AdminCommand {
    /// Create the first admin, with the one-time token from a node's log
    Init(InitArgs),

    /// Recover admin access; run as root on a node's machine
    #[command(after_help = recover::AFTER_HELP)]
    Recover(recover::RecoverArgs),

    /// List all users; with --space, only the members and viewers of that space
    Users,

    /// Create a user
    CreateUser(CreateArgs),

    /// Set the role of a user: admin or member
    SetRole(RoleArgs),

    /// Set a user's password, and revoke their sessions and API keys
    SetPassword(SetPasswordArgs),

    /// Set the rate and concurrency limits of a user
    SetLimits(SetLimitsArgs),

    /// Delete a user and everything in their personal space
    DeleteUser(DeleteArgs),

    /// Add a user to the space, as a member or a viewer
    Join(JoinArgs),

    /// Remove a user from the space
    Leave(UserArgs),
}

#[derive(Debug, Clone, Args)]
pub struct InitArgs {
    /// Email address of the admin
    #[arg(value_name = "EMAIL")]
    email: String,

    /// File with the one-time token, `-` for standard input [default: prompt on the terminal]
    #[arg(long, value_name = "FILE")]
    one_time_token_file: Option<PathBuf>,

    #[command(flatten)]
    password: PasswordArgs,
}

#[derive(Debug, Clone, Args)]
pub struct CreateArgs {
    /// Email address of the user
    #[arg(value_name = "EMAIL")]
    email: String,

    /// Role of the user
    #[arg(long, value_name = "ROLE", value_parser = ["admin", "member"], default_value = "member")]
    role: String,

    #[command(flatten)]
    password: PasswordArgs,
}

#[derive(Debug, Clone, Args)]
pub struct RoleArgs {
    /// Email address or ID of the user
    #[arg(value_name = "USER")]
    user: String,

    /// Role of the user
    #[arg(value_name = "ROLE", value_parser = ["admin", "member"])]
    role: String,

    /// Demote the last admin without asking
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// Email address or ID of the user
    #[arg(value_name = "USER")]
    user: String,

    /// Do not ask, even if the user's space is not empty or the user is the last admin
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Clone, Args)]
pub struct SetPasswordArgs {
    /// Email address or ID of the user
    #[arg(value_name = "USER")]
    user: String,

    /// Keep the user's API keys; use this only if nobody else knew the old password
    #[arg(long)]
    keep_keys: bool,

    #[command(flatten)]
    password: PasswordArgs,
}

#[derive(Debug, Clone, Args)]
pub struct SetLimitsArgs {
    /// Email address or ID of the user
    #[arg(value_name = "USER")]
    user: String,

    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Debug, Clone, Args)]
pub struct JoinArgs {
    /// Email address or ID of the user
    #[arg(value_name = "USER")]
    user: String,

    /// Grant read-only access; viewers cannot change or invoke anything
    #[arg(long)]
    viewer: bool,
}

/// Arguments that name one user.
#[derive(Debug, Clone, Args)]
pub struct UserArgs {
    /// Email address or ID of the user
    #[arg(value_name = "USER")]
    user: String,
}

pub(crate) async fn run(
    options: &Options,
    command: &AdminCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    match command {
        AdminCommand::Init(args) => init(options, args, console).await,
        AdminCommand::Recover(args) => recover::run(options, args, console).await,
        AdminCommand::Users => list(options, console).await,
        AdminCommand::CreateUser(args) => create(options, args, console).await,
        AdminCommand::SetRole(args) => {
            let id = user_id(options, &args.user).await?;
            let body = json!({ "role": args.role });
            let call = || paths::user(&id).patch().json(&body);
            let response =
                confirmation::request(&Api::config(options)?, call, args.yes, console).await?;
            let done = format!("set the role of {} to {}", args.user, args.role);
            confirm(options, &response, &done, console)
        }
        AdminCommand::SetPassword(args) => {
            let id = user_id(options, &args.user).await?;
            let mut body = json!({ "password": args.password.read_new(console)? });
            if args.keep_keys {
                body["keepKeys"] = json!(true);
            }
            let response = send(options, paths::user(&id).patch().json(&body)).await?;
            let done = match response.json::<Value>()?["revokedKeys"].as_u64() {
                None | Some(0) => format!("set a new password for {}", args.user),
                Some(count) => format!(
                    "set a new password for {}, and revoked {count} of their API keys",
                    args.user
                ),
            };
            confirm(options, &response, &done, console)
        }
        AdminCommand::SetLimits(args) => {
            let path = paths::user(&user_id(options, &args.user).await?);
            let call = args
                .limits
                .change(options, &path, &[], serde_json::Map::new())
                .await?
                .ok_or_else(|| {
                    Failure::usage("no limit given: see hearth admin set-limits --help")
                })?;
            let response = send(options, call).await?;
            let limits = shown(&response.json::<Value>()?["limits"]);
            let done = format!("limits of {}: {limits}", args.user);
            confirm(options, &response, &done, console)
        }
        AdminCommand::DeleteUser(args) => {
            let id = user_id(options, &args.user).await?;
            let call = || paths::user(&id).delete();
            let response =
                confirmation::request(&Api::config(options)?, call, args.yes, console).await?;
            writeln!(
                console.err,
                "everything in the user's space u-{id} is deleted too"
            )?;
            confirm(
                options,
                &response,
                &format!("deleted {}", args.user),
                console,
            )
        }
        AdminCommand::Join(args) => {
            let id = user_id(options, &args.user).await?;
            let (path, role) = if args.viewer {
                (paths::viewer(space, &id), " as a viewer")
            } else {
                (paths::member(space, &id), "")
            };
            let response = send(options, path.put()).await?;
            let done = format!("added {} to space {space}{role}", args.user);
            confirm(options, &response, &done, console)
        }
        AdminCommand::Leave(args) => leave(options, &args.user, console).await,
    }
}

async fn leave(options: &Options, name: &str, console: &mut Console<'_>) -> Result<(), Failure> {
    let id = user_id(options, name).await?;
    let space = &options.space;
    if space.as_str() == format!("u-{id}") {
        let message = format!("{name} owns space {space}, and cannot leave it");
        return Err(Failure::new(Exit::Failed, message));
    }
    let response = send(options, paths::member(space, &id).delete()).await?;
    let user = send(options, paths::user(&id).get()).await?;
    let user: Value = user.json()?;
    if user["role"] == "admin" {
        let message = format!(
            "{name} is not in space {space} now, but is an admin and still has access to every space"
        );
        return Err(Failure::new(Exit::Failed, message)
            .hint(format!("run `hearth admin set-role {name} member`")));
    }
    if response.is_unchanged() {
        // Without a chosen space that exists, the admin probably meant another one.
        if options.chosen_space().is_some() && require_existing(options, space).await.is_ok() {
            let done = format!("nothing changed: {name} is not in space {space}");
            return confirm(options, &response, &done, console);
        }
        let message = format!("nobody was removed: {name} is not in space {space}");
        let spaces = [spaces_of(&user, "spaces"), spaces_of(&user, "viewerSpaces")].concat();
        let hint = if spaces.is_empty() {
            "the user is not a member or viewer of any space".to_owned()
        } else {
            format!(
                "select one of the user's spaces with --space: {}",
                spaces.join(", ")
            )
        };
        return Err(Failure::new(Exit::Failed, message).hint(hint));
    }
    let done = format!("removed {name} from space {space}");
    confirm(options, &response, &done, console)
}

async fn init(
    options: &Options,
    args: &InitArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let file = args.one_time_token_file.as_deref();
    let token = read_secret(file, "one time token", console)?;
    let password = args.password.read_new(console)?;
    let body = json!({ "token": token.trim(), "email": args.email, "password": password });
    let call = paths::init_admin().post().json(&body);
    let response = Api::functions(options)?.request(call).await?;
    print_message(options, &response, console)
}

async fn create(
    options: &Options,
    args: &CreateArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let password = args.password.read_new(console)?;
    let body = json!({ "email": args.email, "password": password, "role": args.role });
    let response = send(options, paths::new_user().post().json(&body)).await?;
    let made: Value = response.json()?;
    let id = made["id"].as_str().unwrap_or_default();
    confirm(options, &response, &format!("created {id}"), console)
}

/// Resolves an email address or ID to a user ID.
async fn user_id(options: &Options, user: &str) -> Result<String, Failure> {
    if !user.contains('@') {
        return Ok(user.to_owned());
    }
    let users = all_users(options).await?;
    let email = user.to_lowercase();
    let ids: Vec<_> = users
        .iter()
        .filter(|found| text(&found["email"]).to_lowercase() == email)
        .map(|found| text(&found["id"]))
        .collect();
    let message = match ids.as_slice() {
        [id] => return Ok(id.clone()),
        [] => format!("no user has the email address {user}"),
        // Accounts from an identity provider can share an email address.
        _ => format!("several users have the email address {user}; pass a user ID instead"),
    };
    Err(Failure::new(Exit::Failed, message).hint("`hearth admin users` lists the users"))
}

async fn all_users(options: &Options) -> Result<Vec<Value>, Failure> {
    let api = Api::config(options)?;
    let mut users = Vec::new();
    let mut query = format!("limit={PAGE_LEN}");
    loop {
        let call = paths::users().get().query(&query);
        let page = api.fetch(call).await?;
        users.extend(page.users);
        match page.next {
            Some(next) => query = format!("limit={PAGE_LEN}&after={next}"),
            None => return Ok(users),
        }
    }
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let mut users = all_users(options).await?;
    if let Some(space) = options.explicit_space() {
        users.retain(|user| {
            let spaces = [spaces_of(user, "spaces"), spaces_of(user, "viewerSpaces")].concat();
            let own = format!("u-{}", text(&user["id"]));
            space.as_str() == own || spaces.iter().any(|joined| joined == space.as_str())
        });
    }
    if options.json {
        return Ok(console.json(&json!({ "users": users }).to_string())?);
    }
    if users.is_empty() {
        writeln!(console.err, "no users")?;
        return Ok(());
    }
    let rows = users.iter().map(|user| {
        let mut spaces = spaces_of(user, "spaces");
        let viewed = spaces_of(user, "viewerSpaces");
        spaces.extend(viewed.iter().map(|space| format!("{space}(viewer)")));
        [
            text(&user["id"]),
            match user["identity"]["subject"].as_str() {
                Some(subject) => format!("{} (OIDC {subject})", text(&user["email"])),
                None => text(&user["email"]),
            },
            text(&user["role"]),
            text(&user["state"]),
            spaces.join(","),
            user["label"].as_str().unwrap_or_default().to_owned(),
        ]
    });
    let heading = ["USER", "EMAIL", "ROLE", "STATE", "SPACES", "LABEL"];
    Ok(console.text(&table(heading, rows))?)
}

/// Returns the space names in one of a user's list fields.
fn spaces_of(user: &Value, field: &str) -> Vec<String> {
    let spaces = user[field].as_array().into_iter().flatten();
    spaces.map(text).collect()
}

async fn send(options: &Options, call: Call) -> Result<ApiResponse, Failure> {
    Api::config(options)?.request(call).await
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, run_against};

    const LAST_PAGE: &str = r#"{"users":[{"id":"7","email":"Ada@example.com"}]}"#;

    #[test]
    fn every_command_finds_a_user_by_email_in_any_case() {
        let first_page = r#"{"users":[{"id":"6","email":"bob@example.com"}],"next":"6"}"#;
        for (line, expected) in [
            ("join USER --space team", "PUT /v1/spaces/team/members/7"),
            (
                "leave USER --space team",
                "DELETE /v1/spaces/team/members/7",
            ),
            (
                "join USER --space team --viewer",
                "PUT /v1/spaces/team/viewers/7",
            ),
            ("set-role USER admin", "PATCH /v1/users/7"),
            ("set-password USER --password-file -", "PATCH /v1/users/7"),
            ("set-limits USER --no-limits", "PATCH /v1/users/7"),
            ("delete-user USER", "DELETE /v1/users/7"),
        ] {
            let server = Server::new(&[
                ("200 OK", &[], first_page),
                ("200 OK", &[], LAST_PAGE),
                ("200 OK", &[], "{}"),
            ]);
            let line = format!("admin {line}").replace("USER", "ada@Example.com");
            let outcome = run_against(&server.url, &line, "password123", false);
            assert_eq!(outcome.code, 0, "{line}: {}", outcome.err);
            let mut requests = server.requests();
            requests.retain(|request| !request.line.starts_with("GET"));
            assert_eq!(requests[0].line, expected);
        }
    }

    #[test]
    fn removal_of_nothing_says_so() {
        for (line, code, expected) in [
            ("admin leave 7 --space taem", 1, "7 is not in space taem"),
            ("admin leave 7 --space shop", 0, ""),
            ("admin leave 7 --space u-7", 1, "cannot leave it"),
            ("admin leave 7", 1, "with --space: team"),
            ("cluster undrain n2", 0, "nothing changed"),
            ("cluster backup unschedule", 0, "nothing changed"),
            ("certificate acme disable", 0, "nothing changed"),
        ] {
            let server = Server::new(&[
                ("204 No Content", &["x-hearth-unchanged: true"], ""),
                ("200 OK", &[], r#"{"role":"member","spaces":["team"]}"#),
                ("200 OK", &[], r#"{"spaces":["default","shop","team"]}"#),
            ]);
            let outcome = server.run(line);
            assert_eq!(outcome.code, code, "{outcome:?}");
            assert!(outcome.err.contains(expected), "{outcome:?}");
        }
    }

    #[test]
    fn leave_fails_for_an_admin_who_keeps_access() {
        let outcome = Server::new(&[("200 OK", &[], r#"{"role":"admin"}"#)]).run("admin leave 7");
        assert_eq!(outcome.code, 1);
        assert!(outcome.err.contains("still has access to every space"));
    }

    #[test]
    fn unknown_or_ambiguous_email_changes_nothing() {
        let two = r#"{"users":[{"id":"1","email":"eve@b.c"},{"id":"2","email":"Eve@b.c"}]}"#;
        for (page, expected) in [(LAST_PAGE, "no user has"), (two, "several users have")] {
            let server = Server::new(&[("200 OK", &[], page)]);
            let outcome = server.run("admin delete-user eve@b.c");
            assert_eq!(outcome.code, 1);
            assert!(outcome.err.contains(expected), "{outcome:?}");
            assert_eq!(server.request().line, "GET /v1/users?limit=1000");
        }
    }
}
