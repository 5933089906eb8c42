//! Merges the logs of all functions in an application or space, because the API follows only one function per request.

use futures_util::future::try_join_all;
use futures_util::{TryStreamExt, stream};
use protocol::FunctionId;
use serde_json::{Map, Value, json};

use super::{LineReader, LogsArgs, at_ms, print, tail, warn};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// Each function needs up to two concurrent requests, and a node allows 128 per user by default.
const FUNCTIONS_MAX: usize = 50;

/// Prints the stored lines by time, and with `--follow` new ones as they arrive.
///
/// # Errors
/// When there are no functions or too many, a request fails, or a connection breaks.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &LogsArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let ids = function_ids(api, options, args).await?;
    let per_function: Vec<_> = ids
        .into_iter()
        .map(|id| LogsArgs {
            id: Some(id),
            ..args.clone()
        })
        .collect();
    let opened = try_join_all(per_function.iter().map(|args| open(api, options, args))).await?;
    let (readers, stored): (Vec<_>, Vec<_>) = opened.into_iter().unzip();

    let mut stored = stored.concat();
    stored.sort_by_cached_key(|line| at_ms(line));
    let skipped = stored.len().saturating_sub(args.tail.unwrap_or(usize::MAX));
    for line in &stored[skipped..] {
        print(line, options, args, console)?;
    }
    let mut warnings: Vec<_> = readers
        .iter()
        .flat_map(|reader| reader.warnings.clone())
        .collect();
    warnings.sort();
    warnings.dedup();
    warn(&warnings, console)?;
    options.warnings.print(console);

    let mut lines = stream::select_all(
        readers
            .into_iter()
            .map(|reader| Box::pin(stream::try_unfold(reader, next_line))),
    );
    while let Some(line) = lines.try_next().await? {
        print(&line, options, args, console)?;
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

/// Requests the lines of one function, and reads the stored ones.
async fn open<'a>(
    api: &'a Api,
    options: &Options,
    args: &'a LogsArgs,
) -> Result<(LineReader<'a>, Vec<String>), Failure> {
    let mut reader = LineReader::open(api, options, args, &args.query()).await?;
    let stored = if args.follow {
        Some(LineReader::open(api, options, args, "").await?)
    } else {
        None
    };
    let lines = tail::read(&mut reader, stored, args.tail.unwrap_or(usize::MAX)).await?;
    let lines = lines.into_iter().map(|line| with_function_id(line, args));
    Ok((reader, lines.collect()))
}

async fn next_line(
    mut reader: LineReader<'_>,
) -> Result<Option<(String, LineReader<'_>)>, Failure> {
    let line = reader.next().await?;
    Ok(line.map(|line| (with_function_id(line, &reader.args), reader)))
}

/// Adds the `function_id` field, so that the line has the same shape as a search result.
fn with_function_id(line: String, args: &LogsArgs) -> String {
    let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(&line) else {
        return line;
    };
    fields.insert("function_id".to_owned(), json!(args.id));
    Value::Object(fields).to_string()
}
