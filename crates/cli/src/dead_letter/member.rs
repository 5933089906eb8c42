//! The subcommands for users who may not read a node's queue. They use the routes of a space, which cover all nodes.

use std::collections::{BTreeMap, BTreeSet};

use protocol::Space;
use serde_json::{Value, json};
use url::form_urlencoded::byte_serialize;

use super::each::Action;
use super::{DeadLetterCommand, SelectionArgs, print_list};
use crate::api::types::{DeadLetterSearch, DeadLetterUpdate, MissingNode};
use crate::api::{Api, paths};
use crate::bulk;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// The API's limit on results per search and on IDs per update.
const PAGE_LEN: usize = 1_000;

/// The dead letters of the selected space.
struct SpaceDeadLetters<'a> {
    api: Api,
    space: &'a Space,
    /// The nodes that a response did not cover, with the reasons.
    missing: BTreeMap<String, String>,
    /// How many were redriven or purged so far.
    changed: usize,
}

/// Runs one of the subcommands.
///
/// # Errors
/// When a request fails, a named dead letter does not exist, or a change is incomplete.
pub(super) async fn run(
    options: &Options,
    command: &DeadLetterCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut letters = SpaceDeadLetters {
        api: Api::config(options)?,
        space: &options.space,
        missing: BTreeMap::new(),
        changed: 0,
    };
    let outcome = match command {
        DeadLetterCommand::List(_) => letters.list(options, console).await,
        DeadLetterCommand::Show(args) => letters.show(&args.id, console).await,
        DeadLetterCommand::Redrive(args) => letters.change(Action::Redrive, args, console).await,
        DeadLetterCommand::Purge(args) => letters.change(Action::Purge, args, console).await,
    };
    for (node, error) in letters.missing {
        options
            .warnings
            .add(&format!("node {node} may have more dead letters: {error}"));
    }
    outcome
}

impl SpaceDeadLetters<'_> {
    async fn list(&mut self, options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
        let mut letters = BTreeMap::new();
        let mut query = format!("limit={PAGE_LEN}");
        loop {
            let found = self.search(&query).await?;
            let older = found.total.saturating_sub(found.dead_letters.len());
            let known = letters.len();
            for letter in found.dead_letters {
                // Pages overlap, because several dead letters can share a timestamp.
                query = format!("limit={PAGE_LEN}&until={}", letter.died_at_ms);
                letters.insert((letter.died_at_ms, letter.id.clone()), letter);
            }
            if older == 0 {
                break;
            }
            if letters.len() == known {
                options
                    .warnings
                    .add(&format!("{older} older dead letters are not listed"));
                break;
            }
        }
        let if_empty = format!("no dead letters in space {}", self.space);
        print_list(options, letters.into_values().collect(), &if_empty, console)
    }

    async fn show(&mut self, id: &str, console: &mut Console<'_>) -> Result<(), Failure> {
        let encoded: String = byte_serialize(id.as_bytes()).collect();
        let found = self.search(&format!("id={encoded}")).await?;
        let Some(letter) = found.dead_letters.first() else {
            let message = format!("space {} has no dead letter {id}", self.space);
            return Err(Failure::new(Exit::Failed, message));
        };
        Ok(console.json(&serde_json::to_string(letter).unwrap_or_default())?)
    }

    async fn change(
        &mut self,
        action: Action,
        args: &SelectionArgs,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        action.announce(self.space.as_str(), console)?;
        let work = async {
            if args.all {
                self.change_all(action).await
            } else {
                self.change_named(action, &args.ids).await
            }
        };
        let outcome = tokio::select! {
            outcome = work => outcome,
            () = bulk::ctrl_c() => Err(Failure::new(Exit::Interrupted, "stopped by Ctrl-C")
                .hint("the last request may have changed more dead letters")),
        };
        console.text(&format!("{}: {}", action.name(), self.changed))?;
        outcome
    }

    async fn change_all(&mut self, action: Action) -> Result<(), Failure> {
        // A server-side cutoff excludes deliveries that fail again, regardless of this machine's clock.
        if let Some(newest) = self.search("limit=1").await?.dead_letters.first() {
            self.change_matching(action, json!({ "untilMs": newest.died_at_ms }))
                .await?;
        }
        if self.missing.is_empty() {
            return Ok(());
        }
        Err(Failure::new(Exit::Failed, "some dead letters may remain")
            .hint("run the command again"))
    }

    async fn change_named(&mut self, action: Action, ids: &[String]) -> Result<(), Failure> {
        let ids = Vec::from_iter(BTreeSet::from_iter(ids));
        for ids in ids.chunks(PAGE_LEN) {
            self.change_matching(action, json!({ "ids": ids })).await?;
        }
        let space = self.space;
        let unknown = ids.len().saturating_sub(self.changed);
        let message = match (unknown, ids.as_slice()) {
            (0, _) => return Ok(()),
            (_, [id]) => format!("space {space} has no dead letter {id}"),
            _ => format!("space {space} has no dead letter for {unknown} of the IDs"),
        };
        Err(Failure::new(Exit::Failed, message))
    }

    /// Repeats the request while it makes progress, because a node limits the time that it spends on each one.
    async fn change_matching(&mut self, action: Action, filter: Value) -> Result<(), Failure> {
        let path = match action {
            Action::Redrive => paths::redrive_dead_letters(self.space),
            Action::Purge => paths::purge_dead_letters(self.space),
        };
        let mut remaining = usize::MAX;
        while remaining > 0 {
            let response = bulk::call_with_retries(&self.api, || path.post().json(&filter)).await?;
            let response: DeadLetterUpdate = response.accept()?.json()?;
            self.changed += response.changed;
            self.add_missing(&response.missing);
            if response.remaining >= remaining {
                let message = format!("{} dead letters remain", response.remaining);
                return Err(Failure::new(Exit::Failed, message));
            }
            remaining = response.remaining;
        }
        Ok(())
    }

    async fn search(&mut self, query: &str) -> Result<DeadLetterSearch, Failure> {
        let call = paths::dead_letters(self.space).get().query(query);
        let found = self.api.fetch(call).await?;
        self.add_missing(&found.missing);
        Ok(found)
    }

    fn add_missing(&mut self, nodes: &[MissingNode]) {
        for MissingNode { node, error } in nodes {
            self.missing.insert(node.clone(), error.clone());
        }
    }
}
