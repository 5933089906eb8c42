//! The output that `hearth dev` shows: the lines of all functions in the space, including those that are deployed later.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{self, SelectAll, StreamExt};
use protocol::FunctionId;

use super::{Line, LineReader, LogsArgs, without_colours};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;

const LIST_INTERVAL: Duration = Duration::from_millis(500);

/// Each function needs a request, and a node allows 128 per user by default.
const FUNCTIONS_MAX: usize = 100;

/// Prints each line after the name of its function, until the connection to the node fails.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &LogsArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut followed = BTreeSet::new();
    let mut lines = SelectAll::new();
    let mut ticks = tokio::time::interval(LIST_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some((id, line)) = lines.next() => match line {
                Some(line) => print(&id, line, console)?,
                // The function was deleted, and may come back.
                None => drop(followed.remove(&id)),
            },
            _ = ticks.tick() => {
                for id in function_ids(api, options).await? {
                    if followed.len() < FUNCTIONS_MAX && followed.insert(id.clone()) {
                        lines.push(Box::pin(follow(api, options, args, id)));
                    }
                }
            }
        }
    }
}

async fn function_ids(api: &Api, options: &Options) -> Result<Vec<FunctionId>, Failure> {
    let response = api.request(paths::functions(&options.space).get()).await?;
    let records = response.list("functions")?;
    Ok(records
        .iter()
        .filter_map(|record| record["functionId"].as_str()?.parse().ok())
        .collect())
}

/// The lines of a function, followed by `None`.
fn follow<'a>(
    api: &'a Api,
    options: &'a Options,
    args: &LogsArgs,
    id: FunctionId,
) -> impl stream::Stream<Item = (FunctionId, Option<Result<String, Failure>>)> + use<'a> {
    let args = LogsArgs {
        id: Some(id.clone()),
        follow: true,
        ..args.clone()
    };
    // A function that cannot be followed has been deleted since it was listed, or the next listing fails too.
    let opened = stream::once(async move {
        LineReader::open(api, options, &args, &args.query(None))
            .await
            .ok()
    });
    let lines = opened.flat_map(|reader| {
        stream::unfold(reader, |reader| async move {
            let mut reader = reader?;
            Some((reader.next().await.transpose()?, Some(reader)))
        })
    });
    lines
        .map(Some)
        .chain(stream::iter([None]))
        .map(move |line| (id.clone(), line))
}

fn print(
    id: &FunctionId,
    line: Result<String, Failure>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    writeln!(console.out, "{}", without_colours(&prefixed(id, &line?)))?;
    Ok(console.out.flush()?)
}

fn prefixed(id: &FunctionId, line: &str) -> String {
    let text = serde_json::from_str(line).map_or_else(|_| line.to_owned(), |line: Line| line.text);
    // Lambda's runtimes join the lines of a traceback with carriage returns.
    format!(
        "{id} | {}",
        text.replace(['\r', '\n'], &format!("\n{id} | "))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_a_message_gets_the_prefix() {
        let line = r#"{"at_ms":1,"node":"n","stream":"stderr","instance":"i","text":"Traceback\rKeyError"}"#;
        assert_eq!(
            prefixed(&"web".parse().unwrap(), line),
            "web | Traceback\nweb | KeyError"
        );
    }
}
