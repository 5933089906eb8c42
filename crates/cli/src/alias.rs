//! `hearth alias …` and `hearth rollback`: names that route invocations to versions.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use protocol::id::InvalidId;
use protocol::version::{Canary, LATEST, Target};
use protocol::{AliasName, FunctionId, Qualifier, Version, api};
use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::api::{Api, ApiPath, ApiResponse, Call, paths};
use crate::change::PlannedChange;
use crate::console::Console;
use crate::failure::Failure;
use crate::function::function_id;
use crate::options::Options;
use crate::replaced::PreviousRecord;
use crate::table::table;
use crate::version::number;

#[cfg(test)]
mod tests;

const EXAMPLES: &str = "\
Examples:
  # Route all invocations of hello:prod to version 3.
  hearth alias set hello prod --version 3
  # Route one in ten to version 4, and each one with the header x-canary: 1.
  hearth alias set hello prod --version 3 --weight 4=0.1 \\
    --canary-header x-canary=1:4
  # Route all to version 4, then back to version 3.
  hearth alias set hello prod --version 4
  hearth rollback hello prod

Exit codes:
  0 success, 1 rejected, 64 invalid usage or value, 69 no response, 77 not authorised";

#[derive(Debug, Clone, Subcommand)]
pub enum AliasCommand {
    /// Create an alias, or change where it routes invocations
    Set(SetArgs),

    /// List the aliases of a function
    List(ListArgs),

    /// Print an alias as JSON
    Show(AliasArgs),

    /// Delete an alias, but not its versions
    Delete(AliasArgs),
}

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct SetArgs {
    #[command(flatten)]
    alias: AliasArgs,

    /// Version that receives invocations by default, or `$LATEST` for the current function
    #[arg(long, value_name = "VERSION", value_parser = number_or_latest)]
    version: Qualifier,

    /// Route a share of invocations, from 0 to 1, to another version; repeatable
    #[arg(long = "weight", value_name = "VERSION=SHARE", value_parser = weight)]
    weights: Vec<(Version, f64)>,

    /// Route invocations with this header (and value, if given) to a version
    #[arg(long, value_name = "HEADER[=VALUE]:VERSION", value_parser = canary)]
    canary_header: Option<Canary>,

    /// Description of the alias [default: unchanged]
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,

    /// Switch at once, without waiting for instances of the new version
    #[arg(long)]
    immediate: bool,
}

#[derive(Debug, Clone, Args)]
pub struct ListArgs {
    /// ID of the function
    #[arg(value_name = "FUNCTION", value_parser = function_id)]
    function: FunctionId,
}

/// Arguments that name an alias.
#[derive(Debug, Clone, Args)]
pub struct AliasArgs {
    /// ID of the function
    #[arg(value_name = "FUNCTION", value_parser = function_id)]
    pub(crate) function: FunctionId,

    /// Name of the alias: letters, digits, `-` and `_`
    #[arg(value_name = "ALIAS", value_parser = name)]
    pub(crate) name: AliasName,
}

fn name(text: &str) -> Result<AliasName, InvalidId> {
    text.parse()
}

fn number_or_latest(text: &str) -> Result<Qualifier, InvalidId> {
    match text {
        LATEST => Ok(Qualifier::Latest),
        _ => number(text).map(Qualifier::Version),
    }
}

fn weight(text: &str) -> Result<(Version, f64), String> {
    let (version, share) = text
        .split_once('=')
        .ok_or("expected a version and its share, such as 4=0.1")?;
    let version = number(version).map_err(|error| error.to_string())?;
    match share.parse::<f64>() {
        Ok(number) if (0.0..=1.0).contains(&number) => Ok((version, number)),
        _ => Err(format!("the share is {share}, expected 0 to 1")),
    }
}

fn canary(text: &str) -> Result<Canary, String> {
    let (header, version) = text
        .rsplit_once(':')
        .ok_or("expected a header and a version, such as x-canary=1:4")?;
    let (header, value) = match header.split_once('=') {
        Some((header, value)) => (header, Some(value.to_owned())),
        None => (header, None),
    };
    Ok(Canary {
        header: header.to_ascii_lowercase(),
        value,
        version: number(version).map_err(|error| error.to_string())?,
    })
}

pub(crate) async fn run(
    options: &Options,
    command: &AliasCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        AliasCommand::Set(args) => set(options, args, console).await,
        AliasCommand::List(args) => list(options, &args.function, console).await,
        AliasCommand::Show(args) => {
            crate::records::get(options, alias_path(options, args).get(), console).await
        }
        AliasCommand::Delete(args) => delete(options, args, console).await,
    }
}

/// The body of the request that sets an alias.
fn set_request(args: &SetArgs) -> Result<Value, Failure> {
    let Qualifier::Version(version) = args.version else {
        if !args.weights.is_empty() || args.canary_header.is_some() {
            return Err(Failure::usage(
                "--version is $LATEST, but --weight and --canary-header require a version number",
            ));
        }
        return Ok(json!({"version": LATEST, "description": args.description}));
    };
    let target = Target {
        version,
        weights: args.weights.iter().copied().collect::<BTreeMap<_, _>>(),
        canary: args.canary_header.clone(),
    };
    let checked = target.check();
    checked.map_err(|why| Failure::usage(why.to_string()))?;
    let sent = api::SetAlias {
        description: args.description.clone(),
        target,
    };
    Ok(json!(sent))
}

async fn set(options: &Options, args: &SetArgs, console: &mut Console<'_>) -> Result<(), Failure> {
    let mut body = set_request(args)?;
    let path = alias_path(options, &args.alias);
    options
        .warnings
        .add_repeated_keys("--weight", &args.weights);
    let mut previous = PreviousRecord::read(options, &path).await?;
    if args.description.is_none() && previous.0["description"].is_string() {
        body["description"] = previous.0["description"].clone();
    }
    let call = path.put().json(&body);
    // Leaving these out is how a canary ends, and the command prints the new routing anyway.
    if let Some(fields) = previous.0.as_object_mut() {
        fields.retain(|field, _| !["weights", "canary"].contains(&field.as_str()));
    }
    let response = switch(options, &args.alias, call, args.immediate, console).await?;
    let AliasArgs { function, name } = &args.alias;
    let subject = format!("alias {function}:{name} in space {}", options.space);
    previous.report(options, &subject, &response, console)?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let verb = match response.status {
        StatusCode::CREATED => "created",
        _ => "set",
    };
    let alias: Value = response.json()?;
    Ok(console.text(&describe_change(verb, options, &args.alias, &alias))?)
}

/// Runs `hearth rollback FUNCTION ALIAS`.
///
/// # Errors
/// When the alias does not exist, or has no previous version.
pub(crate) async fn roll_back(
    options: &Options,
    args: &AliasArgs,
    is_immediate: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let call = paths::roll_back_alias(&options.space, &args.function, &args.name).post();
    let response = switch(options, args, call, is_immediate, console).await?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let alias: Value = response.json()?;
    Ok(console.text(&describe_change("rolled back", options, args, &alias))?)
}

/// Sends a request that changes the target of an alias.
async fn switch(
    options: &Options,
    alias: &AliasArgs,
    call: Call,
    is_immediate: bool,
    console: &mut Console<'_>,
) -> Result<ApiResponse, Failure> {
    let change = PlannedChange {
        options,
        awaited: format!("the new instances of {}:{}", alias.function, alias.name),
        is_immediate,
    };
    change.accept(change.send(call, console).await?)
}

fn describe_change(verb: &str, options: &Options, args: &AliasArgs, alias: &Value) -> String {
    let id = &args.function;
    let name = &args.name;
    let space = &options.space;
    let to = describe_target(alias);
    format!("{verb} {id}:{name} in space {space}: routes to {to}")
}

/// Where an alias routes invocations, such as `version 3, 10 % to 4, x-canary: 1 to 4`.
fn describe_target(alias: &Value) -> String {
    if alias["version"] == LATEST {
        return LATEST.to_owned();
    }
    let mut text = format!("version {}", alias["version"]);
    for (version, share) in alias["weights"].as_object().into_iter().flatten() {
        // Four decimals are enough to tell realistic shares apart.
        let percent = (share.as_f64().unwrap_or_default() * 1e6).round() / 1e4;
        text.push_str(&format!(", {percent} % to {version}"));
    }
    let canary = &alias["canary"];
    if let Some(header) = canary["header"].as_str() {
        let value = canary["value"].as_str();
        let value = value.map_or_default(|value| format!(": {value}"));
        text.push_str(&format!(", {header}{value} to {}", canary["version"]));
    }
    text
}

async fn list(
    options: &Options,
    id: &FunctionId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let path = paths::aliases(&options.space, id);
    let response = Api::config(options)?.request(path.get()).await?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let aliases = response.list("aliases")?;
    if aliases.is_empty() {
        writeln!(
            console.err,
            "function {id} has no aliases; `hearth alias set` creates one"
        )?;
        return Ok(());
    }
    let heading = ["ALIAS", "CALLS GO TO", "BEFORE", "DESCRIPTION"];
    Ok(console.text(&table(heading, aliases.iter().map(row)))?)
}

fn row(alias: &Value) -> [String; 4] {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let previous = &alias["previous"];
    let before = match previous {
        Value::Null => String::new(),
        previous => describe_target(previous),
    };
    [
        text(&alias["name"]),
        describe_target(alias),
        before,
        text(&alias["description"]),
    ]
}

async fn delete(
    options: &Options,
    args: &AliasArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let call = alias_path(options, args).delete();
    let id = format!("{}:{}", args.function, args.name);
    crate::records::delete(options, call, &id, console).await
}

fn alias_path(options: &Options, args: &AliasArgs) -> ApiPath {
    paths::alias(&options.space, &args.function, &args.name)
}
