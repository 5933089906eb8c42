//! A service of the merged project, with its short and long syntaxes read into one form.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::credentials::{has_word, words};
use super::images::KnownImage;
use super::load::Loader;
use super::report::Report;
use super::variables::{Origin, Variable};
use super::yaml::{Location, Node, Value};
use crate::Error;

const CONVERTED_KEYS: &str = "build cap_add cap_drop command configs container_name cpus depends_on deploy entrypoint \
    env_file environment expose extends extra_hosts healthcheck hostname image init links mem_limit network_mode \
    networks pids_limit ports profiles read_only restart scale secrets shm_size stop_grace_period tmpfs user volumes \
    volumes_from working_dir";

/// The application usually runs without these keys.
const IGNORED_KEYS: &str = "annotations attach blkio_config cgroup_parent cpu_count cpu_percent cpu_period cpu_quota \
    cpu_rt_period cpu_rt_runtime cpu_shares cpuset develop dns dns_opt dns_search domainname group_add isolation \
    label_file labels logging mac_address mem_reservation mem_swappiness memswap_limit oom_kill_disable oom_score_adj \
    platform pull_policy security_opt stdin_open stop_signal storage_opt sysctls tty ulimits";

const UNSUPPORTED_KEYS: [(&str, &str); 5] = [
    (
        "devices device_cgroup_rules gpus runtime",
        "containers cannot use the host's devices or another runtime",
    ),
    (
        "privileged use_api_socket credential_spec",
        "containers cannot have privileged access to the host",
    ),
    (
        "pid ipc uts cgroup userns_mode",
        "containers cannot share a namespace with the host or each other",
    ),
    (
        "post_start pre_start pre_stop",
        "Hearth has no lifecycle hooks; run these commands from the entry point",
    ),
    (
        "external_links provider models volume_driver",
        "Hearth cannot provide resources outside the application",
    ),
];

/// Each stage holds a copy of the instructions that it inherits.
const STAGES_MAX: usize = 128;

/// Words in the names and commands of services that keep running.
const RESIDENT_WORDS: &str = "worker workers server daemon consumer scheduler cron watch watcher";

/// Words in the names of services that run once.
const ONE_SHOT_WORDS: &str = "migrate migration migrations migrator init setup seed prestart bootstrap createbucket createbuckets collectstatic";

#[derive(Debug)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) node: Node,
    /// The prebuilt image, or the one that the Dockerfile starts from.
    pub(super) image: String,
    pub(super) build: Option<Build>,
    /// What is known about the image, if the service runs its server.
    pub(super) known: Option<&'static KnownImage>,
    pub(super) env: BTreeMap<String, Variable>,
    /// The variables that are listed without a value, and stay unset if they have none.
    pub(super) inherited: BTreeSet<String>,
    pub(super) entrypoint: Command,
    pub(super) command: Command,
    pub(super) health: Command,
    pub(super) mounts: Vec<Mount>,
    pub(super) is_one_shot: bool,
    /// Whether another service waits for this one to finish. Otherwise, `is_one_shot` is a guess.
    pub(super) is_awaited: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Build {
    pub(super) node: Node,
    pub(super) context: PathBuf,
    /// The path of the Dockerfile, relative to the context.
    pub(super) dockerfile: String,
    /// The target stage, after the stages that it is based on. It is empty if the file cannot be read.
    pub(super) instructions: String,
    /// The arguments of `COPY` and `ADD` in all stages up to the target.
    pub(super) copied: Vec<String>,
}

/// A program and its arguments, which may contain placeholders.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) words: Vec<String>,
    pub(super) at: Location,
    /// Whether the words were split from a string, where an empty variable leaves no argument.
    pub(super) is_split: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Mount {
    pub(super) source: MountSource,
    pub(super) target: String,
    pub(super) is_read_only: bool,
    pub(super) at: Location,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MountSource {
    Named(String),
    /// An anonymous volume, with a name made from its service and the last part of its path.
    Anonymous {
        name: String,
        path: PathBuf,
    },
    Bind(PathBuf),
    Memory,
}

/// Reads the services that the profiles enable, in the order of the file.
///
/// # Errors
/// When a value has the wrong form, or an `env_file` cannot be read.
pub(super) fn read_all(
    project: &Node,
    profiles: &[String],
    loader: &mut Loader<'_>,
) -> Result<Vec<Service>, Error> {
    let mut nodes = project.entries_at("services")?;
    nodes.sort_by_key(|(_, node)| node.at.line);
    let mut services = Vec::new();
    for (name, node) in &nodes {
        let own: Vec<_> = node
            .items_at("profiles")
            .iter()
            .map(Node::text)
            .collect::<Result<_, _>>()?;
        let is_enabled = |wanted: &String| wanted == "*" || own.contains(&wanted.as_str());
        if own.is_empty() || profiles.iter().any(is_enabled) {
            services.push(Service::read(name, node, &nodes, loader)?);
        } else {
            let message = format!("the service is left out; add it with --profile {}", own[0]);
            loader.report.note(&node.at, message);
        }
    }
    for index in 0..services.len() {
        let conditions = conditions_on(&services[index].name, &services);
        let is_awaited = conditions.contains(&"service_completed_successfully");
        let is_one_shot = is_awaited || seems_one_shot(&services[index], &conditions);
        services[index].is_awaited = is_awaited;
        services[index].is_one_shot = is_one_shot;
        for from in services[index].node.items_at("volumes_from").to_vec() {
            let name = from.text()?.split(':').next();
            let Some(owner) = services
                .iter()
                .find(|other| Some(other.name.as_str()) == name)
            else {
                loader.report.problem(
                    &from.at,
                    "only the application's own services can share volumes",
                );
                continue;
            };
            let mut mounts = owner.mounts.clone();
            let own = &mut services[index].mounts;
            mounts.retain(|mount| own.iter().all(|own| own.target != mount.target));
            own.extend(mounts.into_iter().map(|mount| Mount {
                at: from.at.clone(),
                ..mount
            }));
        }
    }
    Ok(services)
}

impl Service {
    fn read(
        name: &str,
        node: &Node,
        all: &[(&str, &Node)],
        loader: &mut Loader<'_>,
    ) -> Result<Self, Error> {
        if let Err(error) = name.parse::<protocol::FunctionId>() {
            return Err(node.at.error(error));
        }
        check_keys(node, &mut loader.report)?;
        let prebuilt = node.text_at("image")?;
        // One service can build the image that others name.
        let build = node.get("build").or_else(|| {
            let has_image = |other: &Node| {
                other
                    .text_at("image")
                    .is_ok_and(|image| image.is_some() && image == prebuilt)
            };
            all.iter()
                .find_map(|(_, other)| other.get("build").filter(|_| has_image(other)))
        });
        let build = build.map(Build::read).transpose()?;
        let image = match (&build, prebuilt) {
            (Some(build), _) => build.base_image(),
            (None, Some(image)) => image,
            (None, None) => return Err(node.at.error("the service has neither image nor build")),
        };
        let entrypoint = Command::read(node, "entrypoint")?;
        let command = Command::read(node, "command")?;
        let line = [&entrypoint.words[..], &command.words].concat().join(" ");
        let mut service = Self {
            name: name.to_owned(),
            node: node.clone(),
            known: KnownImage::find(image).filter(|known| known.is_started_by(&line)),
            image: image.to_owned(),
            build,
            env: BTreeMap::new(),
            inherited: BTreeSet::new(),
            entrypoint,
            command,
            health: Command::read_health(node)?,
            mounts: read_mounts(name, node, &mut loader.report)?,
            is_one_shot: false,
            is_awaited: false,
        };
        service.read_env(loader)?;
        Ok(service)
    }

    /// Reads the variables, from the lowest precedence to the highest.
    fn read_env(&mut self, loader: &mut Loader<'_>) -> Result<(), Error> {
        for mount in std::mem::take(&mut self.mounts) {
            match &mount.source {
                MountSource::Bind(path)
                    if is_env_file(Path::new(&mount.target)) && path.is_file() =>
                {
                    self.env
                        .extend(loader.read_env_file(path, false, Some(&mount.at))?);
                    let message = format!(
                        "{} is not mounted; its lines become variables and secrets",
                        mount.target
                    );
                    loader.report.note(&mount.at, message);
                }
                _ => self.mounts.push(mount),
            }
        }
        for file in self.node.items_at("env_file") {
            let path = file
                .at
                .resolve(file.text().or_else(|_| file.required_text_at("path"))?);
            if file.get("required").is_none_or(Node::is_true) || path.exists() {
                let is_raw = file.text_at("format")? == Some("raw");
                self.env
                    .extend(loader.read_env_file(&path, is_raw, Some(&file.at))?);
            }
        }
        for (name, node) in self.node.entries_at("environment")? {
            let value = if node.is_null() {
                self.inherited.insert(name.to_owned());
                loader.variables.inherit(name, &node.at)
            } else {
                node.text()?.to_owned()
            };
            let origin = Origin::Line(node.at.clone());
            self.env.insert(name.to_owned(), Variable { value, origin });
        }
        Ok(())
    }

    /// The location of a key, or of the service if it lacks the key.
    pub(super) fn at(&self, key: &str) -> Location {
        let at = self.node.get(key).map_or(&self.node.at, |node| &node.at);
        Location {
            key: format!("services.{}.{key}", self.name).into(),
            ..at.clone()
        }
    }

    pub(super) fn is_database(&self) -> bool {
        self.known.is_some_and(|known| known.is_database)
    }

    pub(super) fn commands(&self) -> [&Command; 3] {
        [&self.entrypoint, &self.command, &self.health]
    }

    pub(super) fn commands_mut(&mut self) -> [&mut Command; 3] {
        [&mut self.entrypoint, &mut self.command, &mut self.health]
    }

    /// The entry point and the command as one line.
    pub(super) fn command_line(&self) -> String {
        [&self.entrypoint.words[..], &self.command.words]
            .concat()
            .join(" ")
    }
}

impl Build {
    fn read(node: &Node) -> Result<Self, Error> {
        let context = match node.get("context") {
            Some(context) => context.at.resolve(context.text()?),
            None => node.at.resolve("."),
        };
        let dockerfile = node.text_at("dockerfile")?.unwrap_or("Dockerfile");
        let path = Some(context.join(dockerfile)).filter(|path| path.is_file());
        let text = path.and_then(|path| support::input::read_text(&path).ok());
        let text = text
            .unwrap_or_default()
            .replace("\r\n", "\n")
            .replace("\\\n", " ");
        let target = node.text_at("target")?;
        let (instructions, copied) = built_stages(&text, target);
        Ok(Self {
            node: node.clone(),
            context,
            dockerfile: dockerfile.to_owned(),
            instructions,
            copied,
        })
    }

    /// The arguments of each instruction of this kind.
    pub(super) fn all<'a>(
        &'a self,
        instruction: &'a str,
    ) -> impl DoubleEndedIterator<Item = &'a str> {
        self.instructions
            .lines()
            .filter_map(|line| arguments(line, instruction))
    }

    /// The content of the single files that the Dockerfile copies, such as the configuration of a proxy.
    pub(super) fn copied_files(&self) -> Vec<String> {
        let names = self
            .all("COPY")
            .flat_map(|arguments| arguments.split_whitespace().rev().skip(1));
        let files = names
            .map(|name| self.context.join(name.trim_start_matches('/')))
            .filter(|file| file.is_file());
        files
            .take(32)
            .filter_map(|file| support::input::read_text(&file).ok())
            .collect()
    }

    fn base_image(&self) -> &str {
        let from = self.all("FROM").next().unwrap_or_default();
        from.split_whitespace()
            .find(|word| !word.starts_with("--"))
            .unwrap_or_default()
    }
}

/// Returns the instructions that determine the target's image, and the arguments of every `COPY` and `ADD` that may run.
fn built_stages(dockerfile: &str, target: Option<&str>) -> (String, Vec<String>) {
    // Each stage's name, with its instructions and those that it inherits.
    let mut stages: Vec<(String, String)> = Vec::new();
    let mut copied = Vec::new();
    for line in dockerfile.lines() {
        if let Some(from) = arguments(line, "FROM") {
            if stages
                .last()
                .zip(target)
                .is_some_and(|((name, _), target)| name.eq_ignore_ascii_case(target))
                || stages.len() == STAGES_MAX
            {
                break;
            }
            let mut words = from
                .split_whitespace()
                .filter(|word| !word.starts_with("--"));
            let base = words.next().unwrap_or_default();
            let parent = stages
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(base));
            let inherited = parent.map(|(_, instructions)| instructions.clone());
            stages.push((
                words.nth(1).unwrap_or_default().to_owned(),
                inherited.unwrap_or_default(),
            ));
        }
        if let Some((_, instructions)) = stages.last_mut() {
            instructions.extend([line, "\n"]);
        }
        copied.extend(
            arguments(line, "COPY")
                .or_else(|| arguments(line, "ADD"))
                .map(str::to_owned),
        );
    }
    (stages.pop().unwrap_or_default().1, copied)
}

fn arguments<'a>(line: &'a str, instruction: &str) -> Option<&'a str> {
    let (first, rest) = line.trim().split_once(char::is_whitespace)?;
    first.eq_ignore_ascii_case(instruction).then_some(rest)
}

impl Command {
    fn read(parent: &Node, key: &str) -> Result<Self, Error> {
        let node = parent.get(key);
        let at = node.unwrap_or(parent).at.clone();
        let Some(Value::Text(line)) = node.map(|node| &node.value) else {
            let words = parent
                .items_at(key)
                .iter()
                .map(|word| word.text().map(str::to_owned));
            let words = words.collect::<Result<_, _>>()?;
            return Ok(Self {
                words,
                at,
                is_split: false,
            });
        };
        // Unlike a shell, Compose has no comments, so hide each `#` from the parser.
        let words = shlex::split(&line.replace('#', "\u{1}"))
            .ok_or_else(|| at.error("a quote is not closed"))?;
        let words = words
            .iter()
            .map(|word| word.replace('\u{1}', "#"))
            .collect();
        Ok(Self {
            words,
            at,
            is_split: true,
        })
    }

    fn read_health(service: &Node) -> Result<Self, Error> {
        let check = service.get("healthcheck");
        let at = check.unwrap_or(service).at.clone();
        let check = check.filter(|check| !check.get("disable").is_some_and(Node::is_true));
        let test = check.and_then(|check| check.get("test"));
        let words = test.into_iter().flat_map(Node::items).map(Node::text);
        let words = match &words.collect::<Result<Vec<_>, _>>()?[..] {
            [] | ["NONE", ..] => Vec::new(),
            ["CMD", words @ ..] => words.to_vec(),
            ["CMD-SHELL", words @ ..] | words @ [_] => [&["/bin/sh", "-c"], words].concat(),
            _ => return Err(at.error("test must start with CMD, CMD-SHELL or NONE")),
        };
        let words = words.into_iter().map(str::to_owned).collect();
        Ok(Self {
            words,
            at,
            is_split: false,
        })
    }
}

/// Whether the name is `.env`, `.env.production` or `app.env`, and not a sample of one.
pub(super) fn is_env_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    (name.starts_with(".env.") || name.ends_with(".env"))
        && !words(&name).any(|word| has_word("example sample template dist", word))
}

fn check_keys(service: &Node, report: &mut Report) -> Result<(), Error> {
    for (key, node) in service.entries()? {
        let is_listed = |list: &str| list.split(' ').any(|known| known == key);
        let is_default =
            node.is_null() || matches!(node.text(), Ok("false" | "private" | "shareable" | "runc"));
        if is_listed(CONVERTED_KEYS) || is_default {
            continue;
        }
        if let Some((_, why)) = UNSUPPORTED_KEYS.iter().find(|(keys, _)| is_listed(keys)) {
            report.problem(&node.at, *why);
        } else if is_listed(IGNORED_KEYS) {
            report.note(&node.at, "Hearth has no such setting, so it is left out");
        } else if let Some(nearest) = protocol::nearest(key, CONVERTED_KEYS.split(' ')) {
            return Err(node
                .at
                .error(format!("unknown key; the nearest is \"{nearest}\"")));
        } else {
            report.note(
                &node.at,
                "the key is not part of Compose, so it is left out",
            );
        }
    }
    Ok(())
}

/// The conditions under which other services depend on this one.
fn conditions_on<'a>(name: &str, all: &'a [Service]) -> Vec<&'a str> {
    let dependencies = all
        .iter()
        .filter_map(|other| other.node.get("depends_on")?.get(name));
    dependencies
        .filter_map(|node| node.text_at("condition").ok()?)
        .collect()
}

/// Whether the name, command and restart policy of a service suggest that it runs once.
fn seems_one_shot(service: &Service, conditions: &[&str]) -> bool {
    let command = service.command_line();
    if words(&service.name)
        .chain(words(&command))
        .any(|word| has_word(RESIDENT_WORDS, word))
    {
        return false;
    }
    let restart = service.node.text_at("restart").ok().flatten();
    let is_restarted = matches!(restart, Some("always" | "unless-stopped"));
    let is_server = service.known.is_some()
        || conditions.contains(&"service_healthy")
        || ["ports", "expose"]
            .iter()
            .any(|key| !service.node.items_at(key).is_empty());
    let is_named_so = words(&service.name).any(|word| has_word(ONE_SHOT_WORDS, word));
    let is_short_command = matches!(restart, Some("no" | "false"))
        && service.health.words.is_empty()
        && words(&service.command_line())
            .any(|word| has_word(ONE_SHOT_WORDS, word) || has_word("chown mc exit", word));
    !is_restarted && !is_server && (is_named_so || is_short_command)
}

/// Reads `volumes` and `tmpfs`. The last mount of a target wins, as override files expect.
fn read_mounts(name: &str, service: &Node, report: &mut Report) -> Result<Vec<Mount>, Error> {
    let mut mounts = BTreeMap::new();
    let in_memory = service.items_at("tmpfs").iter().map(|node| (node, true));
    for (node, is_tmpfs) in service
        .items_at("volumes")
        .iter()
        .map(|node| (node, false))
        .chain(in_memory)
    {
        let at = &node.at;
        let (kind, source, target, is_read_only) = if node.is_map() {
            let known = "type source target read_only bind volume tmpfs consistency";
            for (key, _) in node
                .entries()?
                .into_iter()
                .filter(|(key, _)| !has_word(known, key))
            {
                report.note(
                    at,
                    format!("{key} is not part of a Compose mount, so it is left out"),
                );
            }
            if node
                .get("volume")
                .is_some_and(|volume| volume.get("subpath").is_some())
            {
                report.problem(
                    at,
                    "subpath is not supported, so the whole volume is mounted",
                );
            }
            let source = node.text_at("source")?.unwrap_or_default();
            let is_read_only = node.get("read_only").is_some_and(Node::is_true);
            (
                node.text_at("type")?,
                source,
                node.required_text_at("target")?,
                is_read_only,
            )
        } else {
            match node.text()?.split(':').collect::<Vec<_>>()[..] {
                [target, ..] if is_tmpfs => (Some("tmpfs"), "", target, false),
                [target] | [target, "ro" | "rw"] => (None, "", target, false),
                [source, target] => (None, source, target, false),
                [source, target, options] => (
                    None,
                    source,
                    target,
                    options.split(',').any(|option| option == "ro"),
                ),
                _ => {
                    return Err(
                        at.error("the mount is not valid, expected SOURCE:TARGET[:OPTIONS]")
                    );
                }
            }
        };
        let target: PathBuf = Path::new("/").join(target).components().collect();
        let source = match kind {
            Some("tmpfs") => MountSource::Memory,
            Some(kind) if !has_word("bind volume", kind) => {
                report.problem(at, format!("mounts of the type {kind} are not supported"));
                continue;
            }
            _ if source.is_empty() => {
                let last = target.file_name().unwrap_or_default().to_string_lossy();
                MountSource::Anonymous {
                    name: format!("{name}-{last}"),
                    path: target.clone(),
                }
            }
            // The home directory is outside the project, like any other absolute path.
            _ if source.starts_with('~') => MountSource::Bind(Path::new("/").join(source)),
            _ if kind == Some("bind") || source.starts_with('.') || source.contains('/') => {
                MountSource::Bind(at.resolve(source))
            }
            _ => MountSource::Named(source.to_owned()),
        };
        let target = target.display().to_string();
        mounts.insert(
            target.clone(),
            Mount {
                source,
                target,
                is_read_only,
                at: at.clone(),
            },
        );
    }
    Ok(mounts.into_values().collect())
}
