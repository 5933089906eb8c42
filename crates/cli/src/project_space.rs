//! Applies the `space` in `hearth.toml` to commands.
//!
//! With `edition = 2`, it is the default of every command in the project. In the first edition, only some commands default
//! to it. The others keep their own default, so they could affect another application's record of the same name. They
//! print a warning, or fail if they are destructive, and a manifest in a parent directory only causes a warning.

use std::path::{Path, PathBuf};

use manifest::{self, Application, Edition, NamedSpace, Project};
use protocol::Space;

use crate::admin::AdminCommand;
use crate::alias::AliasCommand;
use crate::app::AppCommand;
use crate::certificate::CertificateCommand;
use crate::command::Command;
use crate::dead_letter::DeadLetterCommand;
use crate::domain::DomainCommand;
use crate::event_type::EventTypeCommand;
use crate::execution::ExecutionCommand;
use crate::failure::Failure;
use crate::function::FunctionCommand;
use crate::image::ImageCommand;
use crate::options::Options;
use crate::schedule::ScheduleCommand;
use crate::secret::SecretCommand;
use crate::space::SpaceCommand;
use crate::subscription::SubscriptionCommand;
use crate::trust::TrustCommand;
use crate::version::VersionCommand;
use crate::volume::VolumeCommand;

const INVALID_FILE_HINT: &str =
    "hearth.toml selects the space: correct it, or name the space with --space";

/// Returns the options with the space that the command uses in this directory.
///
/// # Errors
/// When a destructive command would use another space than the manifest names, or the manifest is needed and invalid.
pub(crate) fn select(options: Options, command: &Command, dir: &Path) -> Result<Options, Failure> {
    if let Some(environment) = options
        .environment
        .as_deref()
        .filter(|_| !has_own_environment(command))
    {
        return of_environment(&options, environment, dir);
    }
    if options.explicit_space().is_some() || !uses_default_space(command) {
        return Ok(options);
    }
    let nearest = nearest_manifest(dir);
    let nearest = nearest
        .and_then(|dir| Some((manifest::named_space(&dir).ok()??, dir.join(manifest::FILE))));
    match nearest {
        Some((
            NamedSpace {
                space,
                edition: Edition::Second,
            },
            file,
        )) => return default_to(options, &space, &file),
        _ if options.chosen_space().is_some() => return Ok(options),
        _ if dir.join(manifest::FILE).is_file() => {}
        Some((named, file)) => {
            warn_if_different(&options, command, &file.display().to_string(), &named.space);
            return Ok(options);
        }
        None => return Ok(options),
    }
    if let Command::Rollback(args) = command
        && let Some(name) = args.positional_application()
        && let Ok(Project::Application(application)) = Project::read(dir, None)
        && application.name.as_str() == name
    {
        return of_application(&application, &options);
    }
    let is_destructive = is_destructive(command);
    if options.selected_space.is_none() && follows_manifest(command) {
        return match Project::read(dir, None) {
            Ok(Project::Application(application)) => of_application(&application, &options),
            Err(failure)
                if is_destructive
                    || matches!(
                        command,
                        Command::Run(_) | Command::Exec(_) | Command::Proxy(_)
                    ) =>
            {
                Err(Failure::from(failure).hint(INVALID_FILE_HINT))
            }
            // Commands that only read must work while the file is being edited.
            _ => Ok(options),
        };
    }
    let named = match manifest::named_space(dir) {
        Ok(Some(named)) => named.space,
        Err(failure) if is_destructive => {
            return Err(Failure::from(failure).hint(INVALID_FILE_HINT));
        }
        _ => return Ok(options),
    };
    if !is_destructive {
        warn_if_different(&options, command, "./hearth.toml", &named);
        return Ok(options);
    }
    let space = &options.space;
    let (target, flag) = if may_use_all_spaces(&options, command) {
        ("every space".to_owned(), "--all-spaces".to_owned())
    } else if named == space.as_str() {
        return Ok(options);
    } else {
        (format!("space {space}"), format!("--space {space}"))
    };
    let message =
        format!("./hearth.toml names space {named}, but this command would act on {target}");
    Err(Failure::usage(message).hint(format!(
        "nothing was changed; add --space {named} or {flag}"
    )))
}

/// Returns the options with the application's space selected.
///
/// # Errors
/// Fails if `--space` contradicts the manifest, or the environment would overwrite the base application.
pub(crate) fn of_application(
    application: &Application,
    options: &Options,
) -> Result<Options, Failure> {
    let space = application.space.as_ref().unwrap_or(&options.space);
    if let Some(named) = options.explicit_space().filter(|named| *named != space) {
        let message = format!("space is \"{space}\", but --space is {named}");
        return Err(Failure::from(application.error(&message)).hint("leave out --space"));
    }
    if let Some((name, base_space)) = &application.base
        && *name == application.name
        && (*base_space == application.space
            || *space == base_space.clone().unwrap_or_else(|| usual_space(options)))
    {
        let message = format!(
            "space is \"{space}\", as without --environment, so this would overwrite the application {name} there; expected another space"
        );
        let hint = "give the environment its own `space`; the top-level `space` applies when you omit --environment";
        return Err(Failure::from(application.error(&message)).hint(hint));
    }
    let chosen = options.chosen_space().filter(|chosen| *chosen != space);
    if let Some(chosen) = chosen
        && application.edition >= Edition::Second
        && options.explicit.is_change
    {
        return Err(conflict(space, chosen));
    }
    if let Some(chosen) = chosen.filter(|_| application.base.is_none()) {
        options.warnings.add(&format!(
            "HEARTH_SPACE={chosen} is ignored, because hearth.toml names space {space}"
        ));
    }
    Ok(Options {
        space: space.clone(),
        ..options.clone()
    })
}

/// Returns the space that the command would use without `--space`.
fn usual_space(options: &Options) -> Space {
    if options.explicit_space().is_none() {
        return options.space.clone();
    }
    let of_context = options.context.as_ref();
    let of_context = of_context.and_then(|context| context.record.space.clone());
    let of_login = || options.login.as_ref()?.space.clone();
    of_context
        .or_else(of_login)
        .unwrap_or_else(Space::default_space)
}

/// Tells a member how to get the space that a manifest names.
pub(crate) fn hint_at_joining(options: &Options, failure: Failure) -> Failure {
    let email = options
        .login
        .as_ref()
        .map_or("YOUR_EMAIL", |login| &login.email);
    failure.hint(format!("to get the space, ask an admin to run `hearth admin join {email} --space {}`; or set `space` in hearth.toml to one of yours", options.space))
}

/// The nearest directory with a manifest, starting at `dir`.
pub(crate) fn nearest_manifest(dir: &Path) -> Option<PathBuf> {
    let dir = dir.canonicalize().ok()?;
    dir.ancestors()
        .find(|dir| dir.join(manifest::FILE).is_file())
        .map(Path::to_owned)
}

/// Selects the space that a manifest of the second edition names, unless `HEARTH_SPACE` names another one.
fn default_to(options: Options, named: &str, file: &Path) -> Result<Options, Failure> {
    let file = file.display();
    let space: Space = named.parse().map_err(|error| {
        Failure::usage(format!("{file}: space is {named:?}: {error}")).hint(INVALID_FILE_HINT)
    })?;
    match options.chosen_space().filter(|chosen| **chosen != space) {
        Some(chosen) if options.explicit.is_change => Err(conflict(&space, chosen)),
        Some(chosen) => {
            options.warnings.add(&format!(
                "using space {chosen} from HEARTH_SPACE, although {file} names space {space}"
            ));
            Ok(options)
        }
        None => Ok(in_space(options, space)),
    }
}

fn conflict(named: &Space, chosen: &Space) -> Failure {
    Failure::usage(format!(
        "hearth.toml names space {named}, but HEARTH_SPACE is {chosen}"
    ))
    .hint(format!(
        "nothing was changed; unset HEARTH_SPACE, or add --space {named}"
    ))
}

/// Selects the space of an environment, as `--space` would.
fn of_environment(options: &Options, environment: &str, dir: &Path) -> Result<Options, Failure> {
    let dir = nearest_manifest(dir).unwrap_or_else(|| dir.to_owned());
    let Project::Application(application) = Project::read(&dir, Some(environment))? else {
        return Err(Failure::usage(
            "--environment needs the hearth.toml of an application",
        ));
    };
    let mut options = of_application(&application, options)?;
    options.explicit.add_space();
    let space = options.space.clone();
    Ok(in_space(options, space))
}

fn in_space(options: Options, space: Space) -> Options {
    Options {
        selected_space: Some(space.clone()),
        is_space_from_context: false,
        space,
        ..options
    }
}

/// Whether the command handles `--environment` itself. In `trust add`, it names an environment of the CI service.
fn has_own_environment(command: &Command) -> bool {
    matches!(
        command,
        Command::Up(_)
            | Command::Releases(_)
            | Command::Rollback(_)
            | Command::Logs(_)
            | Command::Function(FunctionCommand::Logs(_))
            | Command::Calls(_)
            | Command::Run(_)
            | Command::Exec(_)
            | Command::Trust(TrustCommand::Add(_))
    )
}

/// Warns if the command acts outside the space that `file` names.
fn warn_if_different(options: &Options, command: &Command, file: &str, named: &str) {
    let space = &options.space;
    let may_use_all = may_use_all_spaces(options, command);
    let may_change_all =
        may_use_all && !matches!(command, Command::DeadLetter(DeadLetterCommand::List(_)));
    if named == space.as_str() && !may_change_all {
        return;
    }
    let note = if may_use_all {
        " (for an admin, every space)"
    } else {
        ""
    };
    options.warnings.add(&format!("using space {space}{note}, although {file} names space {named}; choose one with --space or HEARTH_SPACE"));
}

/// Without a selected space, an admin acts on the dead letters of all spaces.
fn may_use_all_spaces(options: &Options, command: &Command) -> bool {
    matches!(command, Command::DeadLetter(_))
        && options.selected_space.is_none()
        && options.space == Space::default_space()
}

/// Whether the command defaults to the manifest's space, unless the context has one.
fn follows_manifest(command: &Command) -> bool {
    matches!(
        command,
        Command::Logs(_)
            | Command::Calls(_)
            | Command::Secret(_)
            | Command::Run(_)
            | Command::Exec(_)
            | Command::Proxy(_)
    )
}

/// False for commands that concern no single space, or that read the manifest themselves.
fn uses_default_space(command: &Command) -> bool {
    match command {
        Command::Logs(args) | Command::Function(FunctionCommand::Logs(args)) => {
            args.environment.is_none()
        }
        Command::Calls(args) => args.environment.is_none(),
        Command::Run(args) => args.environment.is_none(),
        Command::Exec(args) => args.environment.is_none(),
        Command::Releases(args) => !args.reads_manifest(),
        Command::Rollback(args) => !args.reads_manifest(),
        Command::Audit(args) => !args.all,
        Command::Volume(VolumeCommand::List { all }) => !all,
        Command::Volume(VolumeCommand::Restore(args)) => !args.all,
        Command::Volume(command) => !matches!(command, VolumeCommand::Password { .. }),
        Command::Certificate(command) => !matches!(command, CertificateCommand::Acme(_)),
        Command::Image(ImageCommand::List(args)) => !args.imported,
        Command::Image(ImageCommand::Delete(args)) => !args.imported,
        Command::DeadLetter(DeadLetterCommand::List(args)) => !args.all_spaces,
        Command::DeadLetter(DeadLetterCommand::Purge(args) | DeadLetterCommand::Redrive(args)) => {
            !args.spaces.all_spaces
        }
        Command::Admin(AdminCommand::Join(_) | AdminCommand::Leave(_))
        | Command::Alias(_)
        | Command::App(_)
        | Command::Delete(_)
        | Command::Domain(_)
        | Command::Emit(_)
        | Command::EventType(_)
        | Command::Execution(_)
        | Command::Function(_)
        | Command::Invoke(_)
        | Command::List
        | Command::Proxy(_)
        | Command::Schedule(_)
        | Command::Secret(_)
        | Command::Space(SpaceCommand::Get | SpaceCommand::Set(_))
        | Command::Subscription(_)
        | Command::Trust(_)
        | Command::Version { command: Some(_) } => true,
        _ => false,
    }
}

/// Whether the command can remove or replace something.
fn is_destructive(command: &Command) -> bool {
    match command {
        Command::Function(FunctionCommand::Register(args)) => args.update,
        Command::Schedule(ScheduleCommand::Create(args)) => args.update,
        Command::Rollback(args) => !args.dry_run,
        Command::Execution(ExecutionCommand::Cancel(args)) => !args.is_dry_run(),
        Command::Execution(ExecutionCommand::Delete(args)) => !args.is_dry_run(),
        Command::Volume(VolumeCommand::Restore(args)) => args.new_name.is_none(),
        Command::Secret(command) => !matches!(command, SecretCommand::List),
        Command::Admin(AdminCommand::Leave(_))
        | Command::Alias(AliasCommand::Set(_) | AliasCommand::Delete(_))
        | Command::App(AppCommand::Delete(_))
        | Command::Certificate(CertificateCommand::Upload(_) | CertificateCommand::Remove(_))
        | Command::DeadLetter(DeadLetterCommand::Purge(_))
        | Command::Delete(_)
        | Command::Domain(DomainCommand::Remove(_))
        | Command::EventType(EventTypeCommand::Delete(_))
        | Command::Execution(ExecutionCommand::Fail(_))
        | Command::Function(FunctionCommand::Delete(_))
        | Command::Image(ImageCommand::Delete(_))
        | Command::Schedule(ScheduleCommand::Delete(_))
        | Command::Space(SpaceCommand::Set(_))
        | Command::Subscription(SubscriptionCommand::Delete(_))
        | Command::Trust(TrustCommand::Remove { .. })
        | Command::Version {
            command: Some(VersionCommand::Delete(_)),
        }
        | Command::Volume(VolumeCommand::Move { .. } | VolumeCommand::Delete { .. }) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
