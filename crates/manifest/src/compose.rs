//! Converts a Compose project to the manifest of an application (ADR 0097).
//!
//! `load` merges the files, and `service` reads each service. `secrets`, `storage`, `hosts` and `network` each convert
//! one aspect of all services, and `function` writes the result.
//!
//! # Invariants
//!
//! - The value of a secret reaches neither the manifest nor a message.
//! - Each key of a service is converted, or is named in a note or a problem.

use protocol::Space;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub(crate) use self::credentials::env_file_has_secret;
use self::function::{Context, Domain, FunctionWriter};
use self::load::{Loader, parent};
use self::network::Endpoint;
use self::report::Report;
pub use self::review::review;
use self::secrets::Secrets;
use self::service::Service;
use self::storage::{Mounts, Storage};
use self::table::{Table, key, quoted};
use self::variables::{Origin, Variable, Variables};
use self::yaml::{Node, relative};
use crate::Error;
use crate::build_context::find_env_files;
use crate::manifest::{FILE, Project, name_of};

mod credentials;
mod function;
mod harmless;
mod hosts;
mod images;
mod load;
mod network;
mod proxies;
mod report;
mod review;
mod secrets;
mod service;
mod storage;
mod table;
#[cfg(test)]
mod tests;
mod variables;
mod yaml;

/// The default names, in Compose's order of preference.
const FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

const HEADER: &str = "\
# The application for `hearth dev` and `hearth up`. `hearth schema` prints all fields.
# Compose needs no limits, so check limits.memoryMb and each volume's sizeMb.
";

const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

const LIMITS_NOTE: &str = "unlike Compose, Hearth always limits an instance: the defaults are 1 CPU (limits.cpus) and 1024 processes \
    and threads (limits.threads), while limits.memoryMb and limits.startTimeoutSeconds are guesses where the project has no value";
const SERVER_LIMITS_NOTE: &str = "a server must begin each response within limits.timeoutMs, and then send data at least every 60 s";

/// What to convert. All paths are absolute.
#[derive(Debug, Default)]
pub struct Input {
    /// The directory of the manifest.
    pub dir: PathBuf,
    /// The Compose files. If there are none, they are found as Compose finds them.
    pub files: Vec<PathBuf>,
    pub env_files: Vec<PathBuf>,
    pub profiles: Vec<String>,
    /// The variables of the user's shell.
    pub shell: BTreeMap<String, String>,
}

#[derive(Debug)]
pub struct Conversion {
    pub app: String,
    pub functions: Vec<String>,
    pub manifest: String,
    /// Further files that the manifest refers to, with their content.
    pub new_files: BTreeMap<PathBuf, String>,
    /// Each build's context and Dockerfile, with the relative paths that it must not copy.
    pub builds: Vec<(PathBuf, String, Vec<PathBuf>)>,
    /// The shell commands that set the secrets.
    pub secret_commands: Vec<String>,
    /// Harmless differences from Compose.
    pub notes: Vec<String>,
    /// What the application needs and the manifest lacks.
    pub problems: Vec<String>,
}

/// Returns the Compose file of a directory.
pub fn find(dir: &Path) -> Option<PathBuf> {
    FILE_NAMES
        .iter()
        .map(|name| dir.join(name))
        .find(|file| file.is_file())
}

/// Converts a project, without writing anything.
///
/// # Errors
/// When a file is missing or invalid.
pub fn convert(input: &Input) -> Result<Conversion, Error> {
    let dir = &input.dir;
    // What is a secret depends on how the whole project uses it, which the first pass finds out.
    let (first, files, project) = load(input, Variables::new(&input.shell))?;
    let app = application_name(dir, &project, &first.variables)?;
    let mut variables = Variables::new(&input.shell);
    let own_name = first.variables.get(PROJECT_NAME);
    if own_name.is_none_or(|name| name.is_empty()) {
        let name = Variable {
            value: project_name(&project, &parent(&files[0]))?,
            origin: Origin::Shell,
        };
        variables.values.insert(PROJECT_NAME.to_owned(), name);
    }
    variables.credentials = first.variables.credentials;
    variables.service_names = project
        .entries_at("services")?
        .into_iter()
        .map(|(name, _)| name.to_owned())
        .collect();
    let (mut loader, files, project) = load(input, variables)?;
    let mut services = read_services(input, &project, &mut loader)?;
    let Loader {
        variables,
        mut report,
        env_files,
        ..
    } = loader;
    let mut secrets = Secrets::extract(&mut services, variables.references.clone(), &mut report);
    let mut storage = Storage {
        dir,
        project: &project,
        variables: &variables,
        secrets: &mut secrets,
        report: &mut report,
        names: BTreeMap::new(),
        written_dirs: Vec::new(),
        private_paths: env_files,
        new_files: BTreeMap::new(),
    };
    let mounts = storage.convert_all(&services)?;
    let Storage {
        mut private_paths,
        new_files,
        ..
    } = storage;
    hosts::check_hosts(&mut services, &mounts, &mut report);
    let endpoints = network::connect(&project, &services, &mounts, &mut report)?;

    let volume_sizes = function::volume_sizes(&mounts);
    let mut mounted = BTreeSet::new();
    let volumes = mounts.iter().flat_map(|mounts| mounts.volumes.keys());
    let mut context = Context {
        dir,
        project: &project,
        services: &services,
        variables: &variables,
        secrets: &mut secrets,
        report: &mut report,
        shared_volumes: volumes.filter(|name| !mounted.insert(*name)).collect(),
        volume_sizes: &volume_sizes,
    };
    let functions = write_functions(&mut context, &app, &mounts, &endpoints)?;
    let sources: Vec<_> = files.iter().map(|file| relative(dir, file)).collect();
    let manifest = write_root(&app, &review::source_comment(dir, &sources), &secrets) + &functions;
    Project::parse(dir, FILE.to_owned(), &manifest, None).map_err(|failure| {
        let message = format!(
            "{} does not convert to a valid manifest: {}",
            sources[0], failure.message
        );
        Error::new(message)
    })?;

    // A Compose file with a password must stay out of images too.
    private_paths.extend(
        files
            .iter()
            .filter(|file| secrets.are_written_in(&relative(dir, file)))
            .cloned(),
    );
    Ok(Conversion {
        functions: services
            .iter()
            .map(|service| service.name.clone())
            .collect(),
        manifest,
        new_files,
        builds: private_paths_of_builds(&services, &private_paths),
        secret_commands: secrets.commands(dir, &space_of(&app)),
        notes: notes(&report, &sources, &endpoints, volume_sizes.values().sum()),
        problems: report.problems(""),
        app,
    })
}

/// Reads and merges the Compose files. Also returns their paths.
fn load(input: &Input, variables: Variables) -> Result<(Loader<'_>, Vec<PathBuf>, Node), Error> {
    let mut loader = Loader::new(&input.dir, variables);
    let base = input
        .files
        .first()
        .map_or_else(|| input.dir.clone(), |file| parent(file));
    loader.add_variables(&base, &input.env_files, None)?;
    let files = select_files(input, &loader.variables)?;
    let project = loader.load(&files, &parent(&files[0]))?;
    Ok((loader, files, project))
}

fn application_name(dir: &Path, project: &Node, variables: &Variables) -> Result<String, Error> {
    let name = variables.get(PROJECT_NAME);
    let name = name
        .as_deref()
        .or(project.text_at("name")?)
        .filter(|name| !name.is_empty());
    Ok(name.map_or_else(
        || name_of(&dir.file_name().unwrap_or_default().to_string_lossy()),
        name_of,
    ))
}

/// The value that Compose gives to `COMPOSE_PROJECT_NAME` if the user does not set it.
fn project_name(project: &Node, dir: &Path) -> Result<String, Error> {
    let of_dir = dir.file_name().unwrap_or_default().to_string_lossy();
    let name = project.text_at("name")?.filter(|name| !name.is_empty());
    let mut name = name.unwrap_or(&of_dir).to_ascii_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    Ok(name.trim_start_matches(['-', '_']).to_owned())
}

/// Compose keeps projects apart, so each gets a space. It must not be one that exists for another purpose.
fn space_of(app: &str) -> String {
    match app.parse::<Space>() {
        Ok(space) if space != Space::default_space() && !app.starts_with("u-") => app.to_owned(),
        _ => format!("app-{app}"),
    }
}

fn select_files(input: &Input, variables: &Variables) -> Result<Vec<PathBuf>, Error> {
    let dir = &input.dir;
    if !input.files.is_empty() {
        return Ok(input.files.clone());
    }
    if let Some(listed) = variables
        .get("COMPOSE_FILE")
        .filter(|listed| !listed.is_empty())
    {
        return Ok(listed.split(':').map(|name| dir.join(name)).collect());
    }
    let file = find(dir).ok_or_else(|| {
        Error::new(format!(
            "{} has no Compose file, expected one of {}",
            dir.display(),
            FILE_NAMES.join(", ")
        ))
        .hint("name another file with --compose FILE")
    })?;
    let overrides = ["override.yaml", "override.yml"].map(|ending| file.with_extension(ending));
    Ok([file]
        .into_iter()
        .chain(overrides.into_iter().find(|file| file.is_file()))
        .collect())
}

fn read_services(
    input: &Input,
    project: &Node,
    loader: &mut Loader<'_>,
) -> Result<Vec<Service>, Error> {
    let mut profiles = input.profiles.clone();
    if let Some(listed) = loader
        .variables
        .get("COMPOSE_PROFILES")
        .filter(|_| profiles.is_empty())
    {
        profiles.extend(listed.split(',').map(|name| name.trim().to_owned()));
    }
    let services = service::read_all(project, &profiles, loader)?;
    if services.is_empty() {
        return Err(project
            .at
            .error("no service is defined or enabled, expected `services` with at least one"));
    }
    for (key, node) in project.entries()? {
        if !credentials::has_word(
            "version name services volumes networks secrets configs include",
            key,
        ) {
            loader
                .report
                .note(&node.at, format!("the top-level key {key} is left out"));
        }
    }
    Ok(services)
}

fn write_root(app: &str, source_comment: &str, secrets: &Secrets) -> String {
    let mut table = Table::default();
    table.comment(source_comment);
    table.set("app", quoted(app));
    table.set("space", quoted(&space_of(app)));
    let mut generated = Table::default();
    for (index, name) in secrets.generated().enumerate() {
        if index == 0 {
            generated.comment("The first deploy gives each of these 32 random letters and digits, unless you set it before.");
        }
        generated.set(&format!("{}.generate", key("secrets", name)), true);
    }
    format!("{}\n", format!("{HEADER}{table}\n{generated}").trim_end())
}

fn write_functions(
    context: &mut Context<'_>,
    app: &str,
    mounts: &[Mounts],
    endpoints: &[Endpoint],
) -> Result<String, Error> {
    let site = only_site(endpoints);
    let mut text = String::new();
    for (index, service) in context.services.iter().enumerate() {
        let name = &service.name;
        let mounts = &mounts[index];
        let endpoint = &endpoints[index];
        let is_enabled = site == Some(index);
        let host = if is_enabled {
            format!("{app}.localhost")
        } else {
            format!("{}.{app}.localhost", name_of(name))
        };
        let writer = FunctionWriter {
            context,
            service,
            mounts,
            endpoint,
            domain: endpoint.is_server.then_some(Domain { host, is_enabled }),
            table: Table::default(),
        };
        let table = writer.write()?;
        let mut problems = Table::default();
        for problem in context.report.problems(&format!("services.{name}.")) {
            problems.comment(&format!("{} {problem}", review::NOT_CONVERTED));
        }
        text += &format!("\n[{}]\n{problems}{table}", key("functions", name));
    }
    Ok(text)
}

/// The index of the service that gets a domain without the user's decision.
fn only_site(endpoints: &[Endpoint]) -> Option<usize> {
    let mut sites = (0..)
        .zip(endpoints)
        .filter(|(_, endpoint)| endpoint.is_server && endpoint.may_be_public);
    sites
        .next()
        .filter(|_| sites.next().is_none())
        .map(|(index, _)| index)
}

fn private_paths_of_builds(
    services: &[Service],
    private_paths: &[PathBuf],
) -> Vec<(PathBuf, String, Vec<PathBuf>)> {
    let builds = services.iter().filter_map(|service| service.build.as_ref());
    let builds = builds.filter(|build| build.context.is_dir()).map(|build| {
        let paths = private_paths.iter().filter(|path| path.exists());
        let paths = paths.filter_map(|path| path.strip_prefix(&build.context).ok());
        // A build that names a path would fail without it.
        let copied: Vec<_> = build
            .copied
            .iter()
            .flat_map(|arguments| arguments.split_whitespace())
            .collect();
        let is_copied = |path: &Path| {
            copied
                .iter()
                .any(|source| Path::new(source.trim_start_matches("./")).starts_with(path))
        };
        let paths = paths.filter(|path| !(build.context.join(path).is_dir() && is_copied(path)));
        let mut paths: BTreeSet<_> = paths.map(Path::to_owned).collect();
        paths.extend(find_env_files(&build.context));
        (
            build.context.clone(),
            build.dockerfile.clone(),
            paths.into_iter().collect(),
        )
    });
    builds.collect()
}

fn notes(
    report: &Report,
    sources: &[String],
    endpoints: &[Endpoint],
    volumes_mb: u64,
) -> Vec<String> {
    let mut notes = report.notes();
    if let Some(name) = sources
        .iter()
        .skip(1)
        .find(|name| name.contains(".override."))
    {
        notes.push(format!(
            "{name} is included; if it is only for development, convert with --compose {}",
            sources[0]
        ));
    }
    let servers = endpoints
        .iter()
        .filter(|endpoint| endpoint.is_server)
        .count();
    if servers == 0 {
        notes.push("no function is public; to publish a web server, replace its `worker = true` by `domains = [\"NAME\"]`, and add `port = \"image\"` if it has no port".to_owned());
    } else if servers > only_site(endpoints).iter().count() {
        notes.push("the domains of side services, of protected services and of several sites are commented out; uncomment those that should be public".to_owned());
    }
    notes.push(LIMITS_NOTE.to_owned());
    if servers > 0 {
        notes.push(SERVER_LIMITS_NOTE.to_owned());
    }
    if volumes_mb > 0 {
        notes.push(format!(
            "the volumes reserve {} GiB of disk, whatever they hold; change that with sizeMb",
            volumes_mb >> 10
        ));
    }
    notes
}
