//! `hearth subscription …`: manages subscriptions, the rules that send events to functions.

use clap::{Args, Subcommand};
use protocol::{Subscription, SubscriptionId};
use serde::Deserialize;
use serde_json::Value;

use crate::api::paths;
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records::{self, List, text};

mod create;

#[derive(Debug, Clone, Subcommand)]
pub enum SubscriptionCommand {
    /// Subscribe a function to an event
    Create(Box<create::CreateArgs>),

    /// List the subscriptions in the space
    List,

    /// Print a subscription as JSON
    Get(SubscriptionArgs),

    /// Delete a subscription, but not its function
    Delete(SubscriptionArgs),
}

/// Arguments that name one subscription.
#[derive(Debug, Clone, Args)]
pub struct SubscriptionArgs {
    /// ID of the subscription, exactly as `list` prints it, such as `http,GET,%2Fusers`
    #[arg(value_name = "ID", value_parser = subscription_id)]
    id: String,
}

pub(crate) async fn run(
    options: &Options,
    command: &SubscriptionCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        SubscriptionCommand::Create(args) => create::run(options, args, console).await,
        SubscriptionCommand::List => list(options, console).await,
        SubscriptionCommand::Get(args) => {
            let call = paths::subscription(&options.space, &args.id).get();
            records::get(options, call, console).await
        }
        SubscriptionCommand::Delete(args) => {
            let call = paths::subscription(&options.space, &args.id).delete();
            records::delete(options, call, &args.id, console).await
        }
    }
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let list = List {
        path: paths::subscriptions(&options.space),
        member: "subscriptions",
        none: format!(
            "space {} has no subscriptions; `hearth subscription create` creates one",
            options.space
        ),
        heading: [
            "SUBSCRIPTION",
            "EVENT",
            "METHOD",
            "PATH",
            "FUNCTION",
            "AUTHORIZER",
        ],
        row,
    };
    list.print(options, console).await
}

fn row(record: &Value) -> [String; 6] {
    let Ok(subscription) = Subscription::deserialize(record) else {
        return [
            "subscriptionId",
            "event",
            "method",
            "path",
            "functionId",
            "authorizerId",
        ]
        .map(|name| text(&record[name]));
    };
    [
        subscription.subscription_id.to_string(),
        subscription.event.to_string(),
        subscription
            .method
            .map(|method| method.to_string())
            .unwrap_or_default(),
        subscription.path.clone(),
        match &subscription.alias {
            Some(alias) => format!("{}:{alias}", subscription.function_id),
            None => subscription.function_id.to_string(),
        },
        crate::jwt::guards(record),
    ]
}

/// Parses an ID. It goes into the URL without escaping, so characters that are not valid there are rejected.
fn subscription_id(text: &str) -> Result<String, String> {
    // The ID of a typed subscription has no comma, and differs from its key.
    let is_ours = text.contains(',') || SubscriptionId::from_url(text).key() != text;
    let is_id = is_ours
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'/' | b'?' | b'#'));
    if is_id {
        Ok(text.to_owned())
    } else {
        Err("expected an ID as shown by `hearth subscription list`".to_owned())
    }
}

#[cfg(test)]
mod tests;
