//! Makes the `space` in the nearest `hearth.toml` the default of every command in the project.

use std::path::{Path, PathBuf};

use manifest::{self, Application, Project};
use protocol::Space;

use crate::admin::AdminCommand;
use crate::certificate::CertificateCommand;
use crate::command::Command;
use crate::dead_letter::DeadLetterCommand;
use crate::failure::Failure;
use crate::function::FunctionCommand;
use crate::image::ImageCommand;
use crate::options::Options;
use crate::space::SpaceCommand;
use crate::trust::TrustCommand;
use crate::volume::VolumeCommand;

const INVALID_FILE_HINT: &str =
    "hearth.toml selects the space: correct it, or name the space with --space";

/// Returns the options with the space that the command uses in this directory.
///
/// # Errors
/// When the command changes something, and `HEARTH_SPACE` contradicts the manifest or the manifest is invalid.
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
    let Some(dir) = nearest_manifest(dir) else {
        return Ok(options);
    };
    let invalid = |error| Failure::from(error).hint(INVALID_FILE_HINT);
    // Commands that only read must work while the file is being edited.
    let needs_manifest = options.explicit.is_change && options.chosen_space().is_none();
    match manifest::named_space(&dir) {
        Ok(Some(named)) => return default_to(options, &named, &dir.join(manifest::FILE)),
        Err(error) if needs_manifest => return Err(invalid(error)),
        // `space` may be misspelled, which only a check of the whole file reveals.
        Ok(None) if needs_manifest && reaches_private_data(command) => {
            Project::read(&dir, None).map_err(invalid)?;
        }
        _ => {}
    }
    Ok(options)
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

/// Selects the space that a manifest names, unless `HEARTH_SPACE` names another one.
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

/// Whether the command acts on secrets, or inside a function's instances.
fn reaches_private_data(command: &Command) -> bool {
    matches!(
        command,
        Command::Secret(_) | Command::Run(_) | Command::Exec(_) | Command::Proxy(_)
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
        | Command::Doctor
        | Command::Domain(_)
        | Command::Emit(_)
        | Command::EventType(_)
        | Command::Execution(_)
        | Command::Function(_)
        | Command::Invoke(_)
        | Command::List
        | Command::Proxy(_)
        | Command::Restart(_)
        | Command::Schedule(_)
        | Command::Secret(_)
        | Command::Space(SpaceCommand::Get | SpaceCommand::Set(_))
        | Command::Subscription(_)
        | Command::Top
        | Command::Trust(_)
        | Command::Version { command: Some(_) } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
