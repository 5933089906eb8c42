//! `hearth dead-letter …`: manages deliveries that failed. Admins work on one node, members on one space of all nodes.

use clap::{Args, Subcommand};
use protocol::{Space, api};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::records;
use crate::table::table;

mod each;
mod member;

/// Dead letters per request.
const PAGE_LEN: usize = 500;

#[derive(Debug, Clone, Subcommand)]
pub enum DeadLetterCommand {
    /// List dead letters, oldest first; admins see the node's, and members see the space's
    List(SpacesArgs),

    /// Print a dead letter and its event as JSON
    Show(DeadLetterArgs),

    /// Deliver dead letters again, as if they were new events
    #[command(after_help = each::EXIT_CODES)]
    Redrive(SelectionArgs),

    /// Delete dead letters
    #[command(after_help = each::EXIT_CODES)]
    Purge(SelectionArgs),
}

/// The spaces whose dead letters a command concerns.
#[derive(Debug, Clone, Args)]
pub struct SpacesArgs {
    /// Include all spaces, even if HEARTH_SPACE or the context selects one
    #[arg(long)]
    pub(crate) all_spaces: bool,
}

#[derive(Debug, Clone, Args)]
pub struct DeadLetterArgs {
    /// ID of the dead letter, as shown by `list`
    #[arg(value_name = "ID")]
    id: String,

    #[command(flatten)]
    spaces: SpacesArgs,
}

/// Arguments that name several dead letters.
#[derive(Debug, Clone, Args)]
pub struct SelectionArgs {
    /// IDs of the dead letters, as shown by `list`
    #[arg(value_name = "ID", required_unless_present = "all")]
    ids: Vec<String>,

    /// Select everything that `list` shows; for an admin who has not selected a space, this covers all spaces
    #[arg(long, conflicts_with = "ids")]
    all: bool,

    #[command(flatten)]
    pub(crate) spaces: SpacesArgs,
}

impl SpacesArgs {
    /// Returns the space that the command is restricted to, if any.
    fn only<'a>(&self, options: &'a Options) -> Result<Option<&'a Space>, Failure> {
        if self.all_spaces && options.explicit_space().is_some() {
            return Err(Failure::usage("--all-spaces cannot be used with --space"));
        }
        Ok(options.selected_space.as_ref().filter(|_| !self.all_spaces))
    }
}

pub(crate) async fn run(
    options: &Options,
    command: &DeadLetterCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let spaces = match command {
        DeadLetterCommand::List(spaces) => spaces,
        DeadLetterCommand::Show(args) => &args.spaces,
        DeadLetterCommand::Redrive(args) | DeadLetterCommand::Purge(args) => &args.spaces,
    };
    match run_on_node(options, command, console).await {
        Err(failure) if is_forbidden(&failure) && !spaces.all_spaces => {
            Box::pin(member::run(options, command, console)).await
        }
        outcome => outcome,
    }
}

fn is_forbidden(failure: &Failure) -> bool {
    failure.exit == Exit::Unauthorised && !failure.is_unauthenticated
}

async fn run_on_node(
    options: &Options,
    command: &DeadLetterCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        DeadLetterCommand::List(args) => list(options, args.only(options)?, console).await,
        DeadLetterCommand::Show(args) => {
            require_space(&Api::config(options)?, &args.id, args.spaces.only(options)?).await?;
            let path = paths::dead_letter(&args.id);
            records::get(options, path.get(), console).await
        }
        DeadLetterCommand::Redrive(args) => {
            each::run(options, each::Action::Redrive, args, console).await
        }
        DeadLetterCommand::Purge(args) => {
            each::run(options, each::Action::Purge, args, console).await
        }
    }
}

async fn list(
    options: &Options,
    space: Option<&Space>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut letters = Vec::new();
    let node = pages(&Api::config(options)?, space, |page| letters.extend(page)).await?;
    let of = space
        .map(|space| format!(" in space {space}"))
        .unwrap_or_default();
    let if_empty = format!("node {node} has no dead letters{of}");
    print_list(options, letters, &if_empty, console)
}

fn print_list(
    options: &Options,
    letters: Vec<api::DeadLetter>,
    if_empty: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        let text = serde_json::to_string(&letters).unwrap_or_default();
        return Ok(console.json(&text)?);
    }
    if letters.is_empty() {
        writeln!(console.err, "{if_empty}")?;
        return Ok(());
    }
    let rows = letters.into_iter().map(|letter| {
        let status = letter.status.map(|status| status.to_string());
        [
            letter.id,
            letter.space.to_string(),
            letter.function_id.to_string(),
            letter.event_type,
            letter.attempts.to_string(),
            letter.code,
            status.unwrap_or_default(),
        ]
    });
    let heading = [
        "ID", "SPACE", "FUNCTION", "EVENT", "ATTEMPTS", "REASON", "STATUS",
    ];
    Ok(console.text(&table(heading, rows))?)
}

/// Checks that a dead letter belongs to the space, if there is one.
async fn require_space(api: &Api, id: &str, space: Option<&Space>) -> Result<(), Failure> {
    let Some(space) = space else { return Ok(()) };
    let found = api.fetch(paths::dead_letter(id).get()).await?.space;
    if found == *space {
        return Ok(());
    }
    let message = format!("dead letter {id} belongs to space {found}, not to {space}");
    Err(Failure::new(Exit::Failed, message).hint(format!("select its space with --space {found}")))
}

/// Reads the node's dead letters of one space or of all, page by page, and returns the node's name.
async fn pages(
    api: &Api,
    space: Option<&Space>,
    mut read: impl FnMut(Vec<api::DeadLetter>),
) -> Result<String, Failure> {
    let mut after = 0;
    loop {
        let query = format!("limit={PAGE_LEN}&after={after}");
        let call = paths::node_dead_letters().get().query(&query);
        let mut page = api.fetch(call).await?;
        page.dead_letters
            .retain(|letter| space.is_none_or(|space| letter.space == *space));
        read(page.dead_letters);
        match page.next {
            Some(next) => after = next,
            None => return Ok(page.node),
        }
    }
}

#[cfg(test)]
mod tests;
