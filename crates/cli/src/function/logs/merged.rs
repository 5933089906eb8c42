//! Implements `--tail`, `--follow` and `--app`. The API follows only one function per request, so this merges several.

use futures_util::future::try_join_all;
use futures_util::{TryStreamExt, stream};
use protocol::FunctionId;
use serde_json::{Map, Value, json};

use super::follow::{Follower, Item};
use super::stored::StoredLines;
use super::{LineReader, LogsArgs, at_ms, print, warn};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// Each function needs a request, and a node allows 128 per user by default.
const FUNCTIONS_MAX: usize = 50;

/// Prints the stored lines by time, and with `--follow` new ones as they arrive.
///
/// # Errors
/// When there are no functions or too many, a request fails, or the node stays unavailable.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &LogsArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    // One search can cover a whole space.
    let ids: Vec<_> = if args.id.is_some() || (args.app.is_none() && !args.follow) {
        vec![args.id.clone()]
    } else {
        let ids = function_ids(api, options, args).await?;
        ids.into_iter().map(Some).collect()
    };
    let opened = try_join_all(ids.into_iter().map(|id| open(api, options, args, id))).await?;

    let mut all = StoredLines::default();
    let mut followers = Vec::new();
    for (stored, follower) in opened {
        all.lines.extend(stored.lines);
        all.warnings.extend(stored.warnings);
        followers
            .extend(follower.map(|follower| Box::pin(stream::try_unfold(follower, next_item))));
    }
    all.lines.sort_by_cached_key(|line| at_ms(line));
    let skipped = all
        .lines
        .len()
        .saturating_sub(args.tail.unwrap_or(usize::MAX));
    for line in &all.lines[skipped..] {
        print(line, options, args, console)?;
    }
    all.warnings.sort();
    all.warnings.dedup();
    warn(&all.warnings, console)?;
    options.warnings.print(console);

    let mut items = stream::select_all(followers);
    let mut last_warning = all.warnings.pop();
    while let Some((id, item)) = items.try_next().await? {
        match item {
            Item::Line(line) => {
                let line = with_function_id(line, args, id.as_ref());
                print(&line, options, args, console)?;
            }
            // The followers of all functions report the same.
            Item::Warning(warning) if last_warning.as_ref() == Some(&warning) => {}
            Item::Warning(warning) => {
                warn(std::slice::from_ref(&warning), console)?;
                last_warning = Some(warning);
            }
        }
    }
    Ok(())
}

async fn function_ids(
    api: &Api,
    options: &Options,
    args: &LogsArgs,
) -> Result<Vec<FunctionId>, Failure> {
    let space = &options.space;
    let (owner, ids): (_, Vec<FunctionId>) = if let Some(app) = &args.app {
        let application = api.fetch(paths::application(space, app).get()).await?;
        (
            format!("application {app}"),
            application.functions.into_keys().collect(),
        )
    } else {
        let records = api
            .request(paths::functions(space).get())
            .await?
            .list("functions")?;
        let ids = records
            .iter()
            .filter_map(|record| record["functionId"].as_str()?.parse().ok());
        (format!("space {space}"), ids.collect())
    };
    if (1..=FUNCTIONS_MAX).contains(&ids.len()) {
        return Ok(ids);
    }
    let message = format!(
        "{owner} has {} functions, expected 1 to {FUNCTIONS_MAX}",
        ids.len()
    );
    Err(Failure::new(Exit::Failed, message)
        .hint("name a function, or select others with --app or --space"))
}

/// Reads the stored lines of one function or of the space, and starts to follow if the user asked for that.
async fn open<'a>(
    api: &'a Api,
    options: &'a Options,
    args: &LogsArgs,
    id: Option<FunctionId>,
) -> Result<(StoredLines, Option<Follower<'a>>), Failure> {
    let mut own = LogsArgs {
        id: id.clone(),
        follow: false,
        ..args.clone()
    };
    let mut stored = if let Some(len) = args.tail {
        let stored = StoredLines::tail(api, options, own.clone(), len).await?;
        // The stream must not begin with lines that are older than the tail.
        let oldest_ms = stored.lines.first().map(|line| at_ms(line));
        own.since = own
            .since
            .max(oldest_ms.and_then(|oldest_ms| oldest_ms.checked_add(1)));
        stored
    } else if args.id.is_some() {
        // The stream begins with the stored lines.
        StoredLines::default()
    } else {
        // Without a query, the nodes send the lines with which a stream begins. Only this way can they be sorted.
        let query = if args.follow {
            String::new()
        } else {
            own.query(None)
        };
        StoredLines::read(LineReader::open(api, options, &own, &query).await?).await?
    };
    let mut follower = None;
    if args.follow {
        own.follow = true;
        follower = Some(Follower::open(api, options, own, &stored.lines).await?);
    }
    for line in &mut stored.lines {
        *line = with_function_id(std::mem::take(line), args, id.as_ref());
    }
    Ok((stored, follower))
}

/// An item, with the function that it is from.
type FunctionItem = (Option<FunctionId>, Item);

async fn next_item(
    mut follower: Follower<'_>,
) -> Result<Option<(FunctionItem, Follower<'_>)>, Failure> {
    let item = follower.next().await?;
    Ok(item.map(|item| ((follower.args.id.clone(), item), follower)))
}

/// Adds the `function_id` field to the lines of several functions, so that they have the shape of a search result.
fn with_function_id(line: String, args: &LogsArgs, id: Option<&FunctionId>) -> String {
    if args.id.is_some() || id.is_none() {
        return line;
    }
    let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(&line) else {
        return line;
    };
    fields.insert("function_id".to_owned(), json!(id));
    Value::Object(fields).to_string()
}
