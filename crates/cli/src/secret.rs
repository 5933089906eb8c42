//! `hearth secret …`: manages secrets. Functions can read their values, users cannot.

use std::collections::BTreeSet;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use protocol::id::InvalidId;
use protocol::{Reason, SecretName};
use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::api::{Api, ApiResponse, Call, paths};
use crate::change::PlannedChange;
use crate::console::{Console, shown};
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::password;
use crate::records::{self, List, text};

mod foreign;
#[cfg(test)]
mod tests;

/// A `.env` file must fit into one request.
const ENV_FILE_BYTES_MAX: u64 = 1024 * 1024;

const IMPORT_EXAMPLES: &str = "\
Each line NAME=VALUE sets the secret NAME; an empty value is skipped, or rejected if its secret exists. The import is atomic.

Examples:
  hearth secret import .env.production

Exit codes:
  0 success, 1 rejected, 64 invalid usage or file, 69 no response, 77 not authorised";

const EXAMPLES: &str = "\
Examples:
  # Prompt for the value on the terminal, without echo.
  hearth secret set db-password
  # The input is stored exactly as is, including any trailing newline.
  printf %s \"$PASSWORD\" | hearth secret set db-password --file -
  hearth secret set tls-key --file tls.key
  # Pass both to a function: one as a variable, the other as the file
  # $HEARTH_SECRETS/tls-key.
  hearth function register api --image api:2 \\
    --secret db-password=env:DB_PASSWORD --secret tls-key

Exit codes:
  0 success, 1 rejected, 64 invalid usage or value, 69 no response, 77 not authorised";

#[derive(Debug, Clone, Subcommand)]
pub enum SecretCommand {
    /// Set a secret, and replace the instances that use it
    Set(SetArgs),

    /// Restore the value that a secret had before its last change, for up to a week
    Restore(RestoreArgs),

    /// Import secrets from a .env file
    Import(ImportArgs),

    /// List the secrets in the space, without their values
    List,

    /// Delete a secret, unless a function uses it
    Delete(DeleteArgs),
}

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct SetArgs {
    /// Name of the secret: letters, digits, `.`, `-` and `_`
    #[arg(value_name = "NAME")]
    name: String,

    /// Catches values passed by mistake, which clap would echo in its own error
    #[arg(value_name = "VALUE", hide = true)]
    values: Vec<String>,

    /// File with the value, `-` for standard input [default: prompt on the terminal]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,

    #[command(flatten)]
    check: CheckArgs,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = IMPORT_EXAMPLES)]
pub struct ImportArgs {
    /// Path to the .env file, or `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    #[command(flatten)]
    check: CheckArgs,
}

#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    /// Name of the secret
    #[arg(value_name = "NAME", value_parser = name)]
    name: SecretName,

    #[command(flatten)]
    check: CheckArgs,
}

#[derive(Debug, Clone, Args)]
struct CheckArgs {
    /// Apply immediately, without first checking that functions start with the new value
    #[arg(long = "force", visible_alias = "immediate")]
    immediate: bool,

    /// Replace a secret even if only other applications than the one in hearth.toml use it
    #[arg(long)]
    yes: bool,
}

impl CheckArgs {
    async fn send(
        &self,
        options: &Options,
        call: Call,
        console: &mut Console<'_>,
    ) -> Result<ApiResponse, Failure> {
        if self.immediate {
            // For secrets, nodes of version 0.2 understand only this parameter.
            return Api::config(options)?.request(call.force(true)).await;
        }
        let change = PlannedChange {
            options,
            awaited: "functions to start with the new value".to_owned(),
            is_immediate: false,
        };
        let response = change.send(call, console).await?;
        let response = response.accept().map_err(|failure| {
            if failure.has_reason(Reason::SecretCheckFailed) {
                return failure
                    .hint("run `hearth logs FUNCTION` to see why the check failed, or skip it with --immediate");
            }
            failure
        })?;
        warn_of_untested_workers(options, &response);
        Ok(response)
    }
}

/// Warns about each worker in the response, which is either one secret or a list.
fn warn_of_untested_workers(options: &Options, response: &ApiResponse) {
    let body: Value = serde_json::from_str(&response.text()).unwrap_or_default();
    let listed = body["secrets"].as_array().into_iter().flatten();
    let workers: BTreeSet<&str> = listed
        .chain([&body])
        .filter_map(|secret| secret["workers"].as_array())
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    for worker in workers {
        options.warnings.add(&format!(
            "worker {worker} restarts with the new value without testing it first; check it with `hearth logs {worker} --space {}`",
            options.space
        ));
    }
}

#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// Name of the secret
    #[arg(value_name = "NAME", value_parser = name)]
    name: SecretName,
}

pub(crate) fn name(text: &str) -> Result<SecretName, InvalidId> {
    text.parse()
}

pub(crate) async fn run(
    options: &Options,
    command: &SecretCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        SecretCommand::Set(args) => set(options, args, console).await,
        SecretCommand::Restore(args) => restore(options, args, console).await,
        SecretCommand::Import(args) => import(options, args, console).await,
        SecretCommand::List => list(options, console).await,
        SecretCommand::Delete(args) => {
            let name = args.name.as_str();
            let path = paths::secret(&options.space, name);
            records::delete(options, path.delete(), name, console).await
        }
    }
}

async fn set(options: &Options, args: &SetArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    if args.name.contains('=') || !args.values.is_empty() {
        return Err(Failure::usage("expected only the name of the secret: a value on the command line stays in the shell's history")
            .hint("`hearth secret set NAME` prompts for the value; --file FILE reads it from a file, and --file - from standard input"));
    }
    let name = name(&args.name).map_err(|error| Failure::usage(error.to_string()))?;
    let name = name.as_str();
    foreign::check(options, &[name], args.check.yes).await?;
    let value = match &args.file {
        Some(path) => console.read_bytes(path, support::input::TEXT_BYTES_MAX)?,
        None => password::prompt(
            &format!("value of {name}"),
            "read it from a file with --file FILE, or from standard input with --file -",
            console,
        )?
        .into_bytes(),
    };
    if value.is_empty() {
        return Err(Failure::usage("the value is empty"));
    }
    // The value is not decoded, because a binary key may start with the same bytes.
    let has_mark = protocol::text::has_byte_order_mark(&value);
    let ends_in_line_break = value.ends_with(b"\n");
    let body = match String::from_utf8(value) {
        Ok(text) => json!({ "value": text }),
        Err(error) => json!({ "base64": STANDARD.encode(error.as_bytes()) }),
    };
    let call = paths::secret(&options.space, name).put().json(&body);
    let response = args.check.send(options, call, console).await?;
    if has_mark {
        options.warnings.add(&format!("the value of {name} begins with a byte order mark, and functions get it unchanged; if it is text, save it as UTF-8 without one"));
    }
    if ends_in_line_break {
        options.warnings.add(&format!(
            "the value of {name} ends in a line break, which functions get as well; `printf %s` writes a value without one"
        ));
    }
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let is_new = response.status == StatusCode::CREATED;
    let body: Value = response.json()?;
    let functions = functions(&body);
    let space = &options.space;
    let message = match (is_new, functions.as_str()) {
        (true, _) => format!("created {name} in space {space}"),
        (false, "") => format!("updated {name} in space {space}"),
        (false, functions) => {
            format!("updated {name} in space {space}; new instances of {functions} use it")
        }
    };
    Ok(console.text(&message)?)
}

async fn restore(
    options: &Options,
    args: &RestoreArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let name = args.name.as_str();
    let space = &options.space;
    foreign::check(options, &[name], args.check.yes).await?;
    let call = paths::restore_secret(space, name).post();
    let response = args.check.send(options, call, console).await?;
    let message = format!(
        "restored the previous value of {name} in space {space}; to undo this, repeat the command"
    );
    records::confirm(options, &response, &message, console)
}

async fn import(
    options: &Options,
    args: &ImportArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let file = shown(&args.file);
    let text = console.read_text_within(&args.file, ENV_FILE_BYTES_MAX)?;
    let mut values = manifest::env_file::secrets(&text)
        .map_err(|(line, why)| Failure::usage(format!("{file}:{line}: {why}")))?;
    let blank = Vec::from_iter(
        values
            .extract_if(.., |_, value| value.is_empty())
            .map(|(name, _)| name),
    );
    if values.is_empty() {
        return Err(Failure::usage(format!(
            "{file} has no values, expected lines such as NAME=VALUE"
        )));
    }
    skip_blank(options, &blank).await?;
    let names: Vec<_> = values.keys().map(SecretName::as_str).collect();
    foreign::check(options, &names, args.check.yes).await?;
    let body: Value = values
        .iter()
        .map(|(name, value)| (name.as_str(), json!({ "value": value })))
        .collect();
    let call = paths::secrets(&options.space).patch().json(&body);
    let response = args.check.send(options, call, console).await?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    Ok(console.text(&format!(
        "set {} in space {}",
        names.join(", "),
        options.space
    ))?)
}

/// A secret cannot be empty, so a blank line is skipped, unless that would leave an old value in use.
async fn skip_blank(options: &Options, names: &[SecretName]) -> Result<(), Failure> {
    if names.is_empty() {
        return Ok(());
    }
    let call = paths::secrets(&options.space).get();
    let existing = Api::config(options)?.request(call).await?.list("secrets")?;
    for name in names {
        if existing
            .iter()
            .any(|secret| secret["name"] == name.as_str())
        {
            let message =
                format!("{name} has no value in the file, but the space has a secret of that name");
            return Err(Failure::new(Exit::Failed, message).hint(format!(
                "nothing was changed; remove the line to keep the secret, or run `hearth secret delete {name}`"
            )));
        }
    }
    for name in names {
        options
            .warnings
            .add(&format!("{name} has no value, and is skipped"));
    }
    Ok(())
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let list = List {
        path: paths::secrets(&options.space),
        member: "secrets",
        none: format!(
            "space {} has no secrets; `hearth secret set` creates one",
            options.space
        ),
        heading: ["SECRET", "VERSION", "SET", "USED BY"],
        row,
    };
    list.print(options, console).await
}

fn row(secret: &Value) -> [String; 4] {
    let version = text(&secret["version"]).chars().take(8).collect();
    [
        text(&secret["name"]),
        version,
        text(&secret["updatedAt"]),
        users(secret),
    ]
}

/// The functions that use a secret, followed by the domains whose password it holds.
fn users(secret: &Value) -> String {
    let names = |field: &str| secret[field].as_array().into_iter().flatten().map(text);
    let domains = names("domains").map(|name| format!("domain {name}"));
    Vec::from_iter(names("functions").chain(domains)).join(", ")
}

fn functions(secret: &Value) -> String {
    let named = secret["functions"].as_array().into_iter().flatten();
    let named: Vec<&str> = named.filter_map(Value::as_str).collect();
    named.join(", ")
}
