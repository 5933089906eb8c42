//! Converts mounts, `secrets` and `configs` to volumes, `files` and secret files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use support::input;

use super::credentials::{Syntax, has_word, is_secret, words};
use super::report::Report;
use super::secrets::{Secret, Secrets};
use super::service::{Mount, MountSource, Service, is_env_file};
use super::variables::{Origin, Variables};
use super::yaml::{Location, Node, relative};
use crate::Error;
use crate::manifest::image_part;

/// The directory for the configs whose content is in the Compose file.
const CONFIGS_DIR: &str = "hearth-configs";
const SECRETS_DIR: &str = "/run/secrets/";
/// The official images of databases only read this directory.
const INIT_SCRIPTS: &str = "/docker-entrypoint-initdb.d";
/// Measuring a directory stops after this many entries.
const MEASURED_ENTRIES_MAX: usize = 1_000_000;

/// A directory with more files or bytes cannot become `files`.
const FILES_MAX: usize = 5000;
const BYTES_MAX: u64 = 64 << 20;

/// Larger files are not searched for passwords.
const SEARCHED_BYTES_MAX: u64 = 256 << 10;

const HOST_PATHS: &str =
    "/dev /proc /sys /run /var/run /var/lib/docker /lib/modules /usr/lib/modules";

const CONFIG_EXTENSIONS: &str = "conf cnf cfg config ini json properties toml yml yaml xml";

/// What one function mounts.
#[derive(Debug, Default)]
pub(super) struct Mounts {
    /// The volumes' paths by name.
    pub(super) volumes: BTreeMap<String, String>,
    /// The sources of `files` by their path in the container.
    pub(super) files: BTreeMap<String, PathBuf>,
    /// The directories that volumes start with, by the volumes' names, each with its size in bytes.
    pub(super) seeds: BTreeMap<String, (PathBuf, u64)>,
    /// The templates in TOML syntax, by their paths in the container.
    pub(super) templates: BTreeMap<String, String>,
    /// The secrets by their file name, or by their absolute path.
    pub(super) secret_files: BTreeMap<String, String>,
    /// The content of the configuration files, which may name other services.
    pub(super) configs: Vec<(Location, String)>,
    /// Whether the service expects writable directories besides its volumes and `/tmp`.
    pub(super) has_scratch_dirs: bool,
}

impl Mounts {
    /// `target` is an absolute path, or relative to the directory of secrets.
    fn add_secret_file(&mut self, target: &str, secret: String) {
        let file = target.trim_prefix(SECRETS_DIR);
        self.secret_files.insert(file.to_owned(), secret);
    }
}

/// Whether a volume's files are managed outside the project, in an external volume or a directory of the host.
fn has_outside_data(volume: &Node) -> bool {
    let is_external = volume
        .get("external")
        .is_some_and(|external| external.is_true() || external.is_map());
    is_external || volume.get("driver_opts").is_some()
}

/// Converts the mounts of all services, so that they agree on the volumes' names.
pub(super) struct Storage<'a> {
    pub(super) dir: &'a Path,
    pub(super) project: &'a Node,
    pub(super) variables: &'a Variables,
    pub(super) secrets: &'a mut Secrets,
    pub(super) report: &'a mut Report,
    pub(super) names: BTreeMap<MountSource, String>,
    /// The directories that some service mounts as writable. The others see what it writes.
    pub(super) written_dirs: Vec<PathBuf>,
    /// The files with secrets, and the data directories. They must stay out of images.
    pub(super) private_paths: Vec<PathBuf>,
    /// The files to create, with their content.
    pub(super) new_files: BTreeMap<PathBuf, String>,
}

impl Storage<'_> {
    /// # Errors
    /// When a service names a secret or config that the project does not define.
    pub(super) fn convert_all(&mut self, services: &[Service]) -> Result<Vec<Mounts>, Error> {
        for (_, secret) in self.project.entries_at("secrets")? {
            self.private_paths
                .extend(secret.text_at("file")?.map(|file| secret.at.resolve(file)));
        }
        for mount in services.iter().flat_map(|service| &service.mounts) {
            if let MountSource::Bind(path) = &mount.source
                && !mount.is_read_only
                && mount.target != INIT_SCRIPTS
            {
                self.written_dirs.push(path.clone());
            }
        }
        // A database comes first, because a secret without a value is generated if a database uses it.
        for service in services.iter().filter(|service| service.is_database()) {
            for node in service.node.items_at("secrets") {
                self.secret_name(node, service)?;
            }
        }
        services
            .iter()
            .map(|service| self.convert(service))
            .collect()
    }

    fn convert(&mut self, service: &Service) -> Result<Mounts, Error> {
        let mut mounts = Mounts::default();
        for mount in &service.mounts {
            match &mount.source {
                MountSource::Memory => {
                    mounts.has_scratch_dirs |= mount.target != "/tmp";
                    self.report.note(
                        &mount.at,
                        "a tmpfs becomes an ordinary directory of the container",
                    );
                }
                MountSource::Anonymous { .. } if shields_image(mount, service) => {
                    self.report.note(
                        &mount.at,
                        format!(
                            "{} needs no volume, because it is part of the image",
                            mount.target
                        ),
                    );
                }
                MountSource::Anonymous { name, .. } => self.add_volume(&mut mounts, mount, name),
                MountSource::Named(name) => self.add_named(&mut mounts, mount, name)?,
                MountSource::Bind(path) => self.add_bind(&mut mounts, mount, path, service),
            }
        }
        self.add_image_volume(&mut mounts, service);
        for node in service.node.items_at("secrets") {
            self.add_secret(&mut mounts, node, service)?;
        }
        for node in service.node.items_at("configs") {
            self.add_config(&mut mounts, node)?;
        }
        for target in mounts.files.keys() {
            if let Some(volume) = mounts
                .volumes
                .values()
                .find(|volume| Path::new(target).starts_with(volume))
            {
                let message = format!(
                    "{target} is inside the volume at {volume}, which gets its files only when it is created"
                );
                self.report.note(&service.at("volumes"), message);
            }
        }
        Ok(mounts)
    }

    fn add_volume(&mut self, mounts: &mut Mounts, mount: &Mount, wanted: &str) {
        if !self.names.contains_key(&mount.source) {
            let wanted = format!("{:.56}", image_part(wanted));
            let mut name = wanted.clone();
            let mut number = 1;
            while self.names.values().any(|taken| *taken == name) {
                number += 1;
                name = format!("{wanted}-{number}");
            }
            self.names.insert(mount.source.clone(), name);
        }
        let name = &self.names[&mount.source];
        if let Some(first) = mounts.volumes.get(name) {
            let message = format!(
                "a function can mount a volume only once, so {} lacks the files of {first}",
                mount.target
            );
            return self.report.problem(&mount.at, message);
        }
        if mount.is_read_only {
            let message = format!(
                "the read-only volume at {} becomes writable; check that you trust the service with its files",
                mount.target
            );
            self.report.problem(&mount.at, message);
        }
        mounts.volumes.insert(name.clone(), mount.target.clone());
    }

    fn add_named(&mut self, mounts: &mut Mounts, mount: &Mount, name: &str) -> Result<(), Error> {
        if let Some(volume) = self
            .project
            .get("volumes")
            .and_then(|volumes| volumes.get(name))
        {
            let kind = volume
                .get("driver_opts")
                .map(|options| options.text_at("type"))
                .transpose()?
                .flatten()
                .filter(|kind| !kind.is_empty());
            let is_local = volume
                .text_at("driver")?
                .is_none_or(|driver| matches!(driver, "" | "local"));
            if !is_local || kind.is_some_and(|kind| !has_word("none tmpfs bind", kind)) {
                let message = format!(
                    "the volume {name} needs a driver or a network file system; it becomes an empty local volume"
                );
                self.report.problem(&mount.at, message);
            } else if kind != Some("tmpfs") && has_outside_data(volume) {
                let message = format!(
                    "the volume {name} starts empty, without its existing data; to copy the data, set the volume's seed to its directory"
                );
                self.report.problem(&mount.at, message);
            }
        }
        self.add_volume(mounts, mount, name);
        Ok(())
    }

    /// Docker keeps a database's files in an anonymous volume unless the service mounts something there.
    fn add_image_volume(&mut self, mounts: &mut Mounts, service: &Service) {
        let path = service
            .known
            .and_then(|known| known.data_path(&service.image));
        let Some(path) = path else { return };
        // A config file inside the directory keeps no data.
        let is_covered = service.mounts.iter().any(|mount| {
            let target = Path::new(&mount.target);
            let is_volume = mounts.volumes.values().any(|other| *other == mount.target);
            Path::new(path).starts_with(target) || (is_volume && target.starts_with(path))
        });
        if is_covered {
            return;
        }
        let name = format!("{}-data", service.name);
        let mount = Mount {
            source: MountSource::Anonymous {
                name: name.clone(),
                path: path.into(),
            },
            target: path.to_owned(),
            is_read_only: false,
            at: service.at("image"),
        };
        self.report.note(
            &mount.at,
            "the image keeps its data in a volume, so the function gets one",
        );
        self.add_volume(mounts, &mount, &name);
    }

    fn add_bind(&mut self, mounts: &mut Mounts, mount: &Mount, path: &Path, service: &Service) {
        let Mount { target, at, .. } = mount;
        let is_in_project = path.starts_with(self.dir) || path.starts_with(&at.source.base);
        // A relative path such as `../shared` is near the project.
        let is_near = is_in_project
            || self
                .dir
                .parent()
                .is_some_and(|parent| parent.parent().is_some() && path.starts_with(parent));
        let shown = if is_near {
            relative(self.dir, path)
        } else {
            path.display().to_string()
        };
        let shown = shown
            .strip_prefix("/~")
            .map_or_else(|| shown.clone(), |rest| format!("~{rest}"));
        let is_file = path.is_file() || (!path.exists() && looks_like_file(Path::new(target)));
        if has_word("/etc/localtime /etc/timezone", target) {
            self.report.note(
                at,
                "the host's time zone is not mounted; set env.TZ instead",
            );
        } else if has_word("/dev/random /dev/urandom", target) {
            self.report
                .note(at, "the container has its own random devices");
        } else if target == "/dev/shm" {
            self.report.note(
                at,
                "the host's /dev/shm is not mounted; set limits.shmMb instead",
            );
        } else if path
            .extension()
            .is_some_and(|extension| extension == "sock")
        {
            self.report.problem(
                at,
                format!("containers cannot use a socket of the host, such as {shown}"),
            );
        } else if !is_near && (is_file || mount.is_read_only || is_system_path(path)) {
            self.report
                .problem(at, format!("containers cannot read {shown} from the host"));
        } else if is_file {
            self.add_files(mounts, path, target, at);
        } else if is_near
            && service
                .build
                .as_ref()
                .is_some_and(|build| build.context.starts_with(path))
        {
            let message = format!(
                "the source directory is not mounted at {target}, so the Dockerfile must copy the code"
            );
            self.report.note(at, message);
        } else if is_near
            && path.is_dir()
            && (mount.is_read_only || target == INIT_SCRIPTS)
            && !self.written_dirs.iter().any(|dir| dir == path)
        {
            self.add_files(mounts, path, target, at);
        } else {
            self.add_directory(mounts, mount, path, &shown, service);
        }
    }

    /// Makes a volume of a directory that a service can write to.
    fn add_directory(
        &mut self,
        mounts: &mut Mounts,
        mount: &Mount,
        path: &Path,
        shown: &str,
        service: &Service,
    ) {
        let at = &mount.at;
        let last = Path::new(&mount.target).file_name().unwrap_or_default();
        self.add_volume(
            mounts,
            mount,
            &format!("{}-{}", service.name, last.to_string_lossy()),
        );
        self.private_paths.push(path.to_owned());
        // A directory that cannot be read has data too, and the deploy will say so.
        let is_empty = fs::read_dir(path).is_ok_and(|mut entries| {
            entries.all(|entry| {
                entry.is_ok_and(|entry| {
                    has_word(
                        ".gitkeep .gitignore .keep",
                        &entry.file_name().to_string_lossy(),
                    )
                })
            })
        });
        // A seed also makes the service's user the owner of the volume.
        if path.is_dir() && (!is_empty || service.node.get("user").is_some()) {
            mounts.seeds.insert(
                self.names[&mount.source].clone(),
                (path.to_owned(), size_of_tree(path)),
            );
            let message = format!(
                "{shown} becomes a volume, and the first deploy copies it there, so stop Compose before that; \
 later edits are not deployed, unless you replace the volume by `files`"
            );
            self.report.note(at, message);
            if let Some(files) = list_files(path) {
                let configs = files
                    .iter()
                    .filter(|file| is_config_file(file))
                    .filter_map(|file| input::read_bytes(file, SEARCHED_BYTES_MAX).ok());
                mounts.configs.extend(
                    configs.map(|bytes| (at.clone(), String::from_utf8_lossy(&bytes).into_owned())),
                );
            }
        } else {
            self.report
                .note(at, format!("{shown} becomes a volume, which starts empty"));
        }
        let overlaps =
            |other: &Path| other != path && (other.starts_with(path) || path.starts_with(other));
        let mut others = self.names.keys();
        if others.any(|other| matches!(other, MountSource::Bind(other) if overlaps(other))) {
            self.report.problem(
                at,
                format!(
                    "{shown} overlaps another mounted directory, but their volumes share no files"
                ),
            );
        }
    }

    /// Adds a file or directory to `files`, except for the files that contain secrets.
    fn add_files(&mut self, mounts: &mut Mounts, source: &Path, target: &str, at: &Location) {
        let shown = relative(self.dir, source);
        let Some(files) = list_files(source) else {
            let why = if source.exists() {
                "is too large or unreadable"
            } else {
                "does not exist"
            };
            return self
                .report
                .problem(at, format!("{shown} {why}, so the function lacks {target}"));
        };
        let mut left_out = BTreeSet::new();
        for file in files {
            let content = input::read_bytes(&file, SEARCHED_BYTES_MAX).unwrap_or_default();
            // A file that is not text can contain a password too.
            let text = protocol::text::decode(&content)
                .unwrap_or_else(|_| String::from_utf8_lossy(&content));
            let is_config = is_config_file(&file);
            let syntax = if is_config {
                Syntax::Value
            } else {
                Syntax::Code
            };
            let name = file
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            let shown = relative(self.dir, &file);
            if has_word(".git .hearth", &name) || is_env_file(&file) {
                self.report
                    .note(at, format!("{shown} is left out of the image"));
            } else if is_key_file(&name)
                || self.private_paths.contains(&file)
                || self.secrets.appear_in(&text, syntax)
            {
                let secret = self.add_file_secret(&name, &file);
                self.report.note(at, format!("{shown} seems to contain a password or key, so it becomes the secret {secret}, at the same path"));
                let below = file.trim_prefix(source);
                let path: PathBuf = Path::new(target).join(below).components().collect();
                mounts.add_secret_file(&path.to_string_lossy(), secret);
                mounts
                    .configs
                    .extend(is_config.then(|| (at.clone(), text.into_owned())));
            } else {
                mounts
                    .configs
                    .extend(is_config.then(|| (at.clone(), text.into_owned())));
                continue;
            }
            left_out.insert(file);
        }
        add_without(&mut mounts.files, source, target, &left_out);
    }

    fn add_file_secret(&mut self, name: &str, path: &Path) -> String {
        self.private_paths.push(path.to_owned());
        let secret = Secret::Given {
            value: path.display().to_string(),
            what: String::new(),
            origin: Origin::File(path.to_owned()),
        };
        self.secrets.add(name, secret)
    }

    fn secret_name(&mut self, node: &Node, service: &Service) -> Result<String, Error> {
        let (name, definition) = definition(self.project, "secrets", node)?;
        let path = definition
            .text_at("file")?
            .map(|file| definition.at.resolve(file));
        let variable = definition.text_at("environment")?;
        let value = variable.and_then(|variable| Some((variable, self.variables.get(variable)?)));
        Ok(match (path, value) {
            (Some(path), _) if path.is_file() => self.add_file_secret(name, &path),
            (_, Some((variable, value))) => {
                let what = format!("the value of {variable}");
                let origin = self.variables.values[variable].origin.clone();
                self.secrets.add(
                    variable,
                    Secret::Given {
                        value,
                        what,
                        origin,
                    },
                )
            }
            _ if definition.get("external").is_none()
                && service.is_database()
                && name.to_lowercase().contains("pass") =>
            {
                self.secrets.add(name, Secret::Generated)
            }
            _ => self.secrets.add(name, Secret::Missing),
        })
    }

    fn add_secret(
        &mut self,
        mounts: &mut Mounts,
        node: &Node,
        service: &Service,
    ) -> Result<(), Error> {
        let secret = self.secret_name(node, service)?;
        let (name, _) = definition(self.project, "secrets", node)?;
        let target = node.text_at("target")?.unwrap_or(name);
        mounts.add_secret_file(target, secret);
        Ok(())
    }

    fn add_config(&mut self, mounts: &mut Mounts, node: &Node) -> Result<(), Error> {
        let (name, definition) = definition(self.project, "configs", node)?;
        let target = format!(
            "/{}",
            node.text_at("target")?
                .unwrap_or(name)
                .trim_start_matches('/')
        );
        if ["uid", "gid", "mode"]
            .iter()
            .any(|key| node.get(key).is_some())
        {
            self.report.note(&node.at, "uid, gid and mode are left out");
        }
        if let Some(file) = definition.text_at("file")? {
            self.add_files(mounts, &definition.at.resolve(file), &target, &node.at);
            return Ok(());
        }
        let content = match definition.text_at("environment")? {
            Some(variable) => self
                .variables
                .get(variable)
                .filter(|text| !is_secret(variable, text)),
            None => definition.text_at("content")?.map(str::to_owned),
        };
        let public = content
            .as_ref()
            .and_then(|text| self.secrets.public_value(text));
        if public.is_none()
            && let Some(template) = content.and_then(|text| self.secrets.template(&text))
        {
            mounts.templates.insert(target, template);
            return Ok(());
        }
        let Some(content) = public else {
            let message = format!(
                "the config {name} is external or contains a secret, so the function lacks {target}"
            );
            self.report.problem(&node.at, message);
            return Ok(());
        };
        let path = self.dir.join(CONFIGS_DIR).join(name.replace('/', "-"));
        mounts.files.insert(target, path.clone());
        mounts.configs.push((node.at.clone(), content.clone()));
        self.new_files.insert(path, content);
        Ok(())
    }
}

/// Finds the entry of the project's `secrets` or `configs` that a service names.
pub(super) fn definition<'a>(
    project: &'a Node,
    section: &str,
    node: &'a Node,
) -> Result<(&'a str, &'a Node), Error> {
    let name = node.text().or_else(|_| node.required_text_at("source"))?;
    let found = project
        .entries_at(section)?
        .into_iter()
        .find(|(key, _)| *key == name);
    found.ok_or_else(|| {
        node.at
            .error(format!("{name} is not defined in the top-level {section}"))
    })
}

/// Whether an anonymous volume only keeps a mount of the source code from hiding a directory of the image.
fn shields_image(mount: &Mount, service: &Service) -> bool {
    let target = Path::new(&mount.target);
    let mut binds = service
        .mounts
        .iter()
        .filter(|other| matches!(other.source, MountSource::Bind(_)));
    service.build.is_some()
        && (target.ends_with("node_modules") || binds.any(|bind| target.starts_with(&bind.target)))
}

fn is_system_path(path: &Path) -> bool {
    path.parent().is_none()
        || path == Path::new("/var/log")
        || HOST_PATHS.split(' ').any(|system| path.starts_with(system))
}

fn looks_like_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name == "Caddyfile"
        || name == ".env"
        || path.extension().is_some_and(|extension| extension != "d")
}

fn is_key_file(name: &str) -> bool {
    let last = words(name).next_back().unwrap_or_default();
    has_word("key p12 pfx jks keystore htpasswd netrc pgpass npmrc", last)
        || (has_word("txt", last)
            && words(name).any(|word| has_word("password secret token", word)))
}

fn is_config_file(file: &Path) -> bool {
    let extension = file.extension().unwrap_or_default().to_string_lossy();
    extension.is_empty()
        || has_word(CONFIG_EXTENSIONS, &extension)
        || has_word("sh template", &extension)
}

/// The bytes of the readable files below a directory.
fn size_of_tree(dir: &Path) -> u64 {
    let entries = ignore::WalkBuilder::new(dir)
        .standard_filters(false)
        .build()
        .take(MEASURED_ENTRIES_MAX);
    entries
        .filter_map(|entry| entry.ok()?.metadata().ok())
        .map(|metadata| metadata.len())
        .sum()
}

/// Lists the files at or below `path`, with `.git` and `.hearth` as single entries. Returns `None` if they are too many
/// or cannot be read.
fn list_files(path: &Path) -> Option<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut bytes = 0;
    let mut waiting = vec![(path.to_owned(), path.metadata().ok()?)];
    while let Some((path, metadata)) = waiting.pop() {
        if metadata.is_dir() && !path.ends_with(".git") && !path.ends_with(".hearth") {
            for entry in fs::read_dir(path).ok()?.take(FILES_MAX + 1) {
                let entry = entry.ok()?;
                waiting.push((entry.path(), entry.metadata().ok()?));
            }
        } else if metadata.is_dir() || path.is_file() {
            bytes += metadata.len();
            files.push(path);
        }
        if files.len() + waiting.len() > FILES_MAX || bytes > BYTES_MAX {
            return None;
        }
    }
    files.sort();
    Some(files)
}

/// Adds `source` to `files`. A directory that contains one of `left_out` is added entry by entry.
fn add_without(
    files: &mut BTreeMap<String, PathBuf>,
    source: &Path,
    target: &str,
    left_out: &BTreeSet<PathBuf>,
) {
    if !left_out.iter().any(|file| file.starts_with(source)) {
        files.insert(target.to_owned(), source.to_owned());
    } else if !left_out.contains(source) {
        for entry in fs::read_dir(source).into_iter().flatten().flatten() {
            let target = format!("{target}/{}", entry.file_name().to_string_lossy());
            add_without(files, &entry.path(), &target, left_out);
        }
    }
}
