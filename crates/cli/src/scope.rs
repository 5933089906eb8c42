//! Defines what `--space` means for each command, so that no command acts outside the requested space.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

#[cfg(test)]
pub(crate) mod tests;

/// The id of `--space`.
pub(crate) const SPACE: &str = "selected_space";
/// The id of `--environment`.
const ENVIRONMENT: &str = "environment";

/// What a command does with `--space`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SpaceUse {
    /// The command acts only on that space.
    Selects,
    /// The command filters its results by that space.
    Narrows,
    /// The command affects all spaces, so it rejects the flag. It ignores defaults from `HEARTH_SPACE` and contexts.
    Refused,
    /// The command does not read or change anything in a space.
    Unrelated,
}

#[rustfmt::skip]
const COMMANDS: [(SpaceUse, &[&str]); 4] = [
    (SpaceUse::Selects, &[
        "dev", "up", "console", "migrate aws", "context add", "invoke", "list", "logs", "delete", "emit", "rollback",
        "restart", "releases", "app list", "app delete",
        "function register", "function list", "function get", "function delete", "function invoke", "function logs",
        "function scaling", "function pause", "function resume", "version publish", "version list", "version delete",
        "alias set", "alias list", "alias show", "alias delete",
        "subscription create", "subscription list", "subscription get", "subscription delete",
        "event-type create", "event-type list", "event-type get", "event-type delete",
        "execution list", "execution get", "execution wait", "execution cancel", "execution retry", "execution resume",
        "execution show", "execution logs", "execution complete", "execution fail", "execution heartbeat", "execution delete",
        "schedule create", "schedule list", "schedule get", "schedule enable", "schedule disable", "schedule delete",
        "schedule run",
        "domain add", "domain list", "domain remove",
        "certificate list", "certificate upload", "certificate remove", "certificate retry",
        "image list", "image delete", "calls", "run", "exec", "proxy", "secret import", "secret restore",
        "secret set", "secret list", "secret delete", "key create", "admin join", "admin leave", "space get", "space set",
        "audit", "trust add", "trust list", "trust remove",
        "volume list", "volume backup", "volume backups", "volume restore", "volume move", "volume delete",
    ]),
    (SpaceUse::Narrows, &[
        "dead-letter list", "dead-letter show", "dead-letter redrive", "dead-letter purge", "key list", "admin users", "space list",
        "doctor", "top", "alert silence",
    ]),
    (SpaceUse::Refused, &[
        "node", "cluster", "cluster rotate-secret", "export", "import", "user delete", "key revoke",
        "cluster drain", "cluster undrain", "cluster init", "cluster join", "cluster recover", "cluster machines", "cluster remove",
        "cluster token", "cluster token list", "cluster token revoke", "cluster rotate-admin-token", "cluster rotate-keys",
        "image import", "image share", "image unshare", "image shared",
        "admin init", "admin recover", "admin create-user", "admin set-role", "admin set-password", "admin set-limits",
        "admin delete-user", "alert add", "alert list", "alert remove", "alert test", "alert silences", "alert unsilence",
        "cluster backup", "cluster backup schedule", "cluster backup unschedule", "cluster backup now", "cluster backup key",
        "volume password",
        "certificate acme enable", "certificate acme show", "certificate acme disable",
    ]),
    (SpaceUse::Unrelated, &[
        "settings", "new", "build", "simulate", "completions", "man", "ready", "login", "logout",
        "init", "schema", "sdk", "version",
        "user sign-up", "user me", "user password", "context use", "context list", "context show", "context delete",
    ]),
];

/// The last words of the commands that change nothing. Any other command counts as a change, so a new one errs on the safe side.
#[rustfmt::skip]
const READ_ONLY: &[&str] = &[
    "list", "get", "show", "wait", "logs", "calls", "releases", "scaling", "backups", "shared", "me", "users", "machines", "audit",
    "doctor", "top", "ready", "console", "export", "cluster", "login", "logout", "version", "silences",
];

/// The IDs of the global options that came from the command line rather than from environment variables.
#[derive(Debug, Clone)]
pub(crate) struct ExplicitOptions {
    ids: Vec<String>,
    /// Whether `--space` was passed to a command that does not use it.
    pub(crate) is_space_ignored: bool,
    /// Whether the command may change something in the cluster, which includes running a function.
    pub(crate) is_change: bool,
}

impl ExplicitOptions {
    /// Treats the selected space as if `--space` had named it.
    pub(crate) fn add_space(&mut self) {
        self.ids.push(SPACE.to_owned());
    }

    pub(crate) fn has(&self, id: &str) -> bool {
        self.ids.iter().any(|explicit| explicit == id)
    }
}

impl FromArgMatches for ExplicitOptions {
    /// Rejects `--space` for a command that would ignore it.
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let ids = matches.ids().map(clap::Id::as_str);
        let ids = ids.filter(|id| matches.value_source(id) == Some(ValueSource::CommandLine));
        let ids: Vec<_> = ids.map(str::to_owned).collect();
        let has_space = ids.iter().any(|id| id == SPACE);
        let path = Vec::from_iter(std::iter::successors(matches.subcommand(), |(_, below)| {
            below.subcommand()
        }));
        let command = Vec::from_iter(path.iter().map(|(name, _)| *name)).join(" ");
        let is_change = path.last().is_some_and(|(name, own)| {
            let is_dry_run = matches!(own.try_get_one("dry_run"), Ok(Some(&true)));
            !READ_ONLY.contains(name) && command != "cluster backup" && !is_dry_run
        });
        if ids.iter().any(|id| id == ENVIRONMENT)
            && (command == "dev"
                || !matches!(
                    space_use(&command),
                    Some(SpaceUse::Selects | SpaceUse::Narrows)
                ))
        {
            let message = format!(
                "`hearth {command}` does not select a space by environment: remove --environment"
            );
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
        if has_space && matches!(space_use(&command), None | Some(SpaceUse::Refused)) {
            let message =
                format!("`hearth {command}` cannot be limited to one space: remove --space");
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
        Ok(Self {
            ids,
            is_change,
            is_space_ignored: has_space && space_use(&command) == Some(SpaceUse::Unrelated),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Adds no arguments: this type only inspects the matches.
impl Args for ExplicitOptions {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Returns the commands that do not define what `--space` means for them.
pub fn commands_without_scope(program: &Command) -> Vec<String> {
    let mut commands = runnable(program);
    commands.retain(|command| space_use(command).is_none());
    commands
}

/// Whether passing `--space` to this command is an error.
pub(crate) fn rejects_space(command: &str) -> bool {
    space_use(command) == Some(SpaceUse::Refused)
}

fn space_use(command: &str) -> Option<SpaceUse> {
    let found = COMMANDS
        .iter()
        .find(|(_, commands)| commands.contains(&command));
    found.map(|(space_use, _)| *space_use)
}

/// The paths of all commands below this one that can be run.
fn runnable(parent: &Command) -> Vec<String> {
    let mut paths = Vec::new();
    for command in parent.get_subcommands() {
        let name = command.get_name();
        if !command.is_subcommand_required_set() {
            paths.push(name.to_owned());
        }
        paths.extend(
            runnable(command)
                .iter()
                .map(|below| format!("{name} {below}")),
        );
    }
    paths
}
