//! `hearth migrate aws`: copies Lambda functions from an AWS account.
//!
//! Both sides speak AWS Lambda's API. One pass compares them, and with `--apply` also writes each difference. Nothing is stored
//! between runs, no resource is deleted, and the account is only read.

mod account;
mod code;
mod delivery;
mod endpoint;
mod function;
mod layers;
mod location;
mod mappings;
mod plan;
mod policy;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use protocol::Space;
use serde_json::Value;

pub use self::account::{AccountArgs, AccountError, ConnectAccount, LambdaAccount};
use self::endpoint::{Endpoint, Source, Target};
use self::function::VersionNumbers;
use self::plan::Plan;
use crate::api::Api;
use crate::api::paths::lambda;
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::warnings::Warnings;

#[derive(Debug, Clone, Subcommand)]
pub enum MigrateCommand {
    /// Copy Lambda functions, layers, aliases and event sources from an AWS account; without --apply, only show the plan
    Aws(AwsArgs),
}

#[derive(Debug, Clone, Args)]
pub struct AwsArgs {
    /// Names of the functions to copy [default: all functions and layers]
    #[arg(value_name = "FUNCTION")]
    functions: Vec<String>,

    /// Apply the plan
    #[arg(long)]
    apply: bool,

    /// Enable the event source mappings that are enabled on AWS, so that Hearth consumes their queues
    #[arg(long)]
    enable_event_sources: bool,

    /// Do not ask before removing a function's variables, or briefly running another version's code as `$LATEST`
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    account: AccountArgs,
}

/// One pass over an account.
struct Migration<'a> {
    args: &'a AwsArgs,
    source: Source,
    target: Target,
    plan: Plan,
    warnings: &'a Warnings,
    /// Maps layer version ARNs on AWS to their ARNs in Hearth.
    layers: BTreeMap<String, String>,
    /// The account's event source mappings.
    mappings: Vec<Value>,
    /// The functions that this pass has copied, by name.
    copied: BTreeMap<String, VersionNumbers>,
}

/// Shows or carries out the plan.
///
/// # Errors
/// When a side cannot be read, or after the other steps when one has failed.
pub(crate) async fn run(
    options: &Options,
    MigrateCommand::Aws(args): &MigrateCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    check_space(options)?;
    let connect = options
        .connect_account
        .ok_or_else(|| Failure::usage("this build cannot read an AWS account; use the full build for Linux, with its `aws` feature"))?;
    let mut migration = Migration {
        args,
        source: Source(connect(&args.account).map_err(Failure::usage)?),
        target: Target {
            api: Api::functions(options)?,
            is_written: args.apply,
        },
        plan: Plan::default(),
        warnings: &options.warnings,
        layers: BTreeMap::new(),
        mappings: Vec::new(),
        copied: BTreeMap::new(),
    };
    let probe = format!("{}?MaxItems=1", lambda::FUNCTIONS);
    migration.target.require(&probe).await?;
    migration.mappings = migration
        .source
        .list(lambda::MAPPINGS, "EventSourceMappings")
        .await?;
    let mut names = args.functions.clone();
    if names.is_empty() {
        migration.source.require(&probe).await?;
        let all = migration
            .source
            .list(lambda::FUNCTIONS, "Functions")
            .await?;
        names.extend(
            all.iter()
                .map(|function| text(&function["FunctionName"]).to_owned()),
        );
    }
    names.sort();
    names.dedup();
    for (index, name) in names.iter().enumerate() {
        if console.is_watched {
            writeln!(console.err, "[{}/{}] {name}", index + 1, names.len())?;
        }
        let copied = Box::pin(migration.copy_function(name, console)).await;
        migration.plan.check(&format!("function {name}"), copied);
    }
    // Copy destinations after all functions, because one function may be another's destination.
    for name in &names {
        let copied = Box::pin(migration.copy_event_invoke_configs(name)).await;
        migration.plan.check(&format!("retries {name}"), copied);
    }
    // Copy the newest layers last, so that they get higher numbers than the older versions that functions use.
    if args.functions.is_empty() {
        let copied = migration.copy_newest_layers().await;
        migration.plan.check("layers", copied);
    }
    migration.plan.print(args.apply, options, console)
}

/// Checks that the selected space is the credential's, because the Lambda API has no space parameter.
fn check_space(options: &Options) -> Result<(), Failure> {
    let own = options.login.as_ref().and_then(|login| login.space.clone());
    if options.space == own.unwrap_or_else(Space::default_space) {
        return Ok(());
    }
    let message = format!(
        "cannot select space {}: functions are copied to the space of the credential",
        options.space
    );
    Err(Failure::usage(message).hint(
        "create a key with `hearth key create --only-space SPACE`, and pass it with --token-file instead of --space",
    ))
}

/// A string of a response; empty if it is absent.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The items of a list in a response.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns an object with only the listed fields, omitting empty ones.
fn pick(object: &Value, members: &[&str]) -> Value {
    let present = members.iter().filter(|member| !is_empty(&object[**member]));
    present
        .map(|member| (*member, object[*member].clone()))
        .collect()
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_empty),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns the fields of `wanted` that are missing or different in `present`.
fn differences<'a>(wanted: &'a Value, present: &Value) -> Vec<&'a str> {
    let is_same = |one: &Value, other: &Value| one == other || is_empty(one) && is_empty(other);
    let members = wanted.as_object().into_iter().flatten();
    let different = members.filter(|(name, value)| !is_same(value, &present[name.as_str()]));
    different.map(|(name, _)| name.as_str()).collect()
}

/// The version or alias at the end of a function's ARN.
fn qualifier(arn: &Value) -> Option<&str> {
    text(arn)
        .split(':')
        .nth(7)
        .filter(|qualifier| *qualifier != "$LATEST")
}
