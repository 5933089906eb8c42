//! `hearth context …`: manages named cluster connections.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::api::{Certificates, Endpoint, PlainHttp};
use crate::console::Console;
use crate::credentials;
use crate::failure::Failure;
use crate::options::Options;
use crate::table::table;

mod authority;
mod store;
#[cfg(test)]
mod tests;
mod update;

pub(crate) use store::{Context, Node, SelectedContext, hint_at_context, selected};
use store::{Contexts, LockedContexts, file, read_if_present};
pub(crate) use update::{Refresh, update};

const NAME_CHARS_MAX: usize = 64;

const EXAMPLES: &str = "\
Examples:
  # One address is enough: the context learns the other APIs and nodes from
  # the cluster.
  hearth context add staging --api https://staging.example.com:4001 \\
    --ca-file ca.pem --space team
  hearth context use staging
  hearth login ada@example.com
  # Another context for one command.
  hearth --context production list";

#[derive(Debug, Clone, Subcommand)]
pub enum ContextCommand {
    /// Save the values of --api, --functions-api, --events-api, --ca-file, --allow-http and --space as a context
    #[command(after_help = EXAMPLES)]
    Add(AddArgs),

    /// Select the context that later commands use
    Use(UseArgs),

    /// List the contexts; `*` marks the current one
    List,

    /// Print a context
    Show(ShowArgs),

    /// Delete a context; its login is kept until you run `hearth logout`
    Delete(DeleteArgs),
}

#[derive(Debug, Clone, Args)]
pub struct AddArgs {
    /// Name of the context: letters, digits, `.`, `-` and `_`
    #[arg(value_name = "NAME", value_parser = context_name)]
    name: String,

    /// Change the addresses of an existing context; its space and CA stay unless you pass new ones
    #[arg(long)]
    update: bool,

    /// Download the cluster's CA certificate, and trust it if it matches this hash from `hearth cluster init`
    #[arg(long, value_name = "sha256:HEX", value_parser = authority::hash)]
    ca_hash: Option<String>,
}

#[derive(Debug, Clone, Args)]
pub struct UseArgs {
    /// Name of the context
    #[arg(value_name = "NAME", required_unless_present = "none")]
    name: Option<String>,

    /// Clear the current context, so that commands use the default addresses
    #[arg(long, conflicts_with = "name")]
    none: bool,
}

#[derive(Debug, Clone, Args)]
pub struct ShowArgs {
    /// Name of the context [default: the current one]
    #[arg(value_name = "NAME")]
    name: Option<String>,
}

#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// Name of the context
    #[arg(value_name = "NAME")]
    name: String,
}

/// A context as `list` and `show` print it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ContextView<'a> {
    name: &'a str,
    is_current: bool,
    #[serde(flatten)]
    context: &'a Context,
    /// The email address of the login.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
}

/// Runs one of the subcommands.
///
/// # Errors
/// When the file of the contexts cannot be used, or does not have the context.
pub(crate) async fn run(
    options: &Options,
    command: &ContextCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        ContextCommand::Add(args) => Box::pin(add(options, args, console)).await,
        ContextCommand::Use(args) => select(options, args, console),
        ContextCommand::List => list(options, console),
        ContextCommand::Show(args) => show(options, args, console),
        ContextCommand::Delete(args) => delete(options, args, console),
    }
}

async fn add(options: &Options, args: &AddArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    let name = &args.name;
    let Some(api) = &options.selected_api else {
        let message = format!("the context {name} needs the address of a config API");
        return Err(Failure::usage(message).hint("specify it with --api URL"));
    };
    let (ca_file, authority) = match (&args.ca_hash, &options.ca_file) {
        (Some(_), _) if options.explicit.has("ca_file") => {
            return Err(Failure::usage(
                "--ca-hash and --ca-file are both set, expected one of them",
            ));
        }
        (Some(hash), _) => (None, Some(authority::fetch(options, hash).await?)),
        (None, Some(file)) => (Some(absolute(file)?), Some(Certificates::read(file)?)),
        (None, None) => (None, None),
    };
    let mut context = Context {
        own: Node {
            api: api.clone(),
            functions_api: options.functions_api.clone(),
            events_api: options.events_api.clone(),
        },
        ca_file,
        authority,
        space: options.selected_space.clone(),
        assumed: options.assumed.clone(),
        nodes: Vec::new(),
        last_node: None,
        refreshed_at_ms: None,
    };
    let mut held = LockedContexts::open(options)?;
    if args.update {
        let before = held.contexts.find(name, &held.file)?;
        context.space = context.space.or_else(|| before.space.clone());
        if context.authority.is_none() {
            context.authority.clone_from(&before.authority);
            context.ca_file.clone_from(&before.ca_file);
        }
    } else if held.contexts.contexts.contains_key(name) {
        let path = held.file.path().display();
        let message = format!("context {name} already exists in {path}");
        return Err(Failure::usage(message).hint("to change it, add --update"));
    }
    // Later commands send credentials to the saved addresses without asking.
    let plain_http = PlainHttp::new(options, held.contexts.contexts.get(name));
    for endpoint in Endpoint::ALL {
        plain_http.check(context.own.url(endpoint))?;
    }
    let verb = if args.update { "updated" } else { "added" };
    let is_current = held.contexts.current.as_ref() == Some(name);
    held.contexts.contexts.insert(name.clone(), context);
    held.save()?;
    if options.json {
        return print_json(&shown(options, &held.contexts, name)?, console);
    }
    console.text(&format!("{verb} context {name} for {api}"))?;
    if !is_current {
        writeln!(
            console.err,
            "`hearth context use {name}` selects it for later commands"
        )?;
    }
    Ok(())
}

fn select(options: &Options, args: &UseArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    let mut held = LockedContexts::open(options)?;
    if let Some(name) = &args.name {
        held.contexts.find(name, &held.file)?;
    }
    held.contexts.current.clone_from(&args.name);
    held.save()?;
    let done = match &args.name {
        Some(name) => format!("later commands use context {name}"),
        None => "later commands use no context".to_owned(),
    };
    console.text(&done)?;
    if let Some(name) = &options.context_name
        && Some(name) != args.name.as_ref()
    {
        writeln!(
            console.err,
            "warning: HEARTH_CONTEXT or --context still selects {name:?}"
        )?;
    }
    Ok(())
}

fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let contexts = read_if_present(options)?;
    let names = contexts.contexts.keys();
    let all = names.map(|name| shown(options, &contexts, name));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    if options.json {
        return print_json(&serde_json::json!({ "contexts": all }), console);
    }
    if all.is_empty() {
        writeln!(console.err, "no contexts; `hearth context add` adds one")?;
        return Ok(());
    }
    let rows = all.into_iter().map(|shown| {
        let mark = if shown.is_current { "*" } else { "" };
        let space = shown.context.space.as_ref();
        [
            mark.to_owned(),
            shown.name.to_owned(),
            shown.context.own.api.to_string(),
            space.map(ToString::to_string).unwrap_or_default(),
            shown.user.unwrap_or_default(),
        ]
    });
    let heading = ["CURRENT", "CONTEXT", "API", "SPACE", "USER"];
    Ok(console.text(&table(heading, rows))?)
}

fn show(options: &Options, args: &ShowArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    let contexts = read_if_present(options)?;
    let name = args.name.as_deref().or_else(|| current(options, &contexts));
    let Some(name) = name else {
        writeln!(
            console.err,
            "no context is selected; commands use the default addresses"
        )?;
        return Ok(());
    };
    contexts.find(name, &file(options)?)?;
    let shown = shown(options, &contexts, name)?;
    if options.json {
        return print_json(&shown, console);
    }
    let context = shown.context;
    let ca_file = context.ca_file.as_ref();
    let space = context.space.as_ref();
    let authority = context.current_authority().map(|authority| {
        let several = || "several certificates".to_owned();
        authority.hash().unwrap_or_else(several)
    });
    let nodes: Vec<_> = context.nodes.iter().map(|node| node.api.as_str()).collect();
    let rows = [
        ["name", name].map(str::to_owned),
        ["api".to_owned(), context.own.api.to_string()],
        [
            "functions-api".to_owned(),
            context.own.functions_api.to_string(),
        ],
        ["events-api".to_owned(), context.own.events_api.to_string()],
        [
            "ca-file".to_owned(),
            ca_file
                .map(|path| path.display().to_string())
                .unwrap_or_default(),
        ],
        ["authority".to_owned(), authority.unwrap_or_default()],
        ["nodes".to_owned(), nodes.join(" ")],
        [
            "space".to_owned(),
            space.map(ToString::to_string).unwrap_or_default(),
        ],
        ["user".to_owned(), shown.user.unwrap_or_default()],
    ];
    Ok(console.text(&table(["FIELD", "VALUE"], rows))?)
}

fn delete(options: &Options, args: &DeleteArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    let name = &args.name;
    let mut held = LockedContexts::open(options)?;
    held.contexts.find(name, &held.file)?;
    if held.contexts.current.as_ref() == Some(name) {
        let path = held.file.path().display();
        let message = format!("context {name} is the current one in {path}");
        return Err(Failure::usage(message).hint(
            "select another one with `hearth context use NAME`, or none with `hearth context use --none`",
        ));
    }
    held.contexts.contexts.remove(name);
    held.save()?;
    Ok(console.text(&format!("deleted context {name}"))?)
}

/// The name of the context that other commands use.
fn current<'a>(options: &'a Options, contexts: &'a Contexts) -> Option<&'a str> {
    let name = options.context_name.as_deref();
    let name = name.or(contexts.current.as_deref());
    name.filter(|name| !name.is_empty())
}

/// Builds the view of a context. The caller must check that the context exists.
fn shown<'a>(
    options: &'a Options,
    contexts: &'a Contexts,
    name: &'a str,
) -> Result<ContextView<'a>, Failure> {
    let context = &contexts.contexts[name];
    Ok(ContextView {
        name,
        is_current: current(options, contexts) == Some(name),
        context,
        user: credentials::user_at(options, &context.own.functions_api)?,
    })
}

fn print_json(value: &impl Serialize, console: &mut Console<'_>) -> Result<(), Failure> {
    let text = serde_json::to_string(value).map_err(std::io::Error::other)?;
    Ok(console.json(&text)?)
}

/// Makes the path absolute, so that the context works from any directory.
fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|error| {
        let path = path.display();
        Failure::usage(format!("cannot find the CA file {path}: {error}"))
    })
}

fn context_name(text: &str) -> Result<String, String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if text.is_empty() || text.len() > NAME_CHARS_MAX || !text.chars().all(is_valid) {
        return Err(format!(
            "expected 1 to {NAME_CHARS_MAX} letters, digits, `.`, `-` or `_`"
        ));
    }
    Ok(text.to_owned())
}
