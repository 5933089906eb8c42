//! Combines Compose files into one document: interpolation, `extends`, `include` and overrides.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use support::input;

use super::report::Report;
use super::variables::{EnvFile, Variable, Variables};
use super::yaml::{self, Location, Map, Merge, Node, Source, Value};
use crate::Error;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The longest chain of `extends` or `include`. A cycle reaches it.
const CHAIN_MAX: usize = 16;
const READS_MAX: usize = 500;
const SERVICES_MAX: usize = 100;

/// The keys of a service whose values can refer to secrets. They keep their placeholders.
const TEXT_KEYS: [&str; 6] = [
    "environment",
    "command",
    "entrypoint",
    "test",
    "args",
    "content",
];

/// The keys that take a mapping, or a list of `NAME` and `NAME=VALUE`.
const MAPPING_KEYS: [&str; 6] = [
    "environment",
    "depends_on",
    "networks",
    "labels",
    "sysctls",
    "args",
];

/// Reads the files of one project.
pub(super) struct Loader<'a> {
    /// The absolute directory of the manifest. Messages name files relative to it.
    pub(super) dir: &'a Path,
    pub(super) variables: Variables,
    pub(super) report: Report,
    /// The `.env` files that were read. They must stay out of images.
    pub(super) env_files: Vec<PathBuf>,
    reads: usize,
}

impl<'a> Loader<'a> {
    pub(super) fn new(dir: &'a Path, variables: Variables) -> Self {
        Self {
            dir,
            variables,
            report: Report::default(),
            env_files: Vec::new(),
            reads: 0,
        }
    }

    /// Adds the variables of `files`, or of the `.env` in `base` if there are none. Existing variables take precedence.
    ///
    /// # Errors
    /// Like [`Loader::read_env_file`].
    pub(super) fn add_variables(
        &mut self,
        base: &Path,
        files: &[PathBuf],
        at: Option<&Location>,
    ) -> Result<(), Error> {
        let default = Some(base.join(".env")).filter(|file| files.is_empty() && file.is_file());
        let existing = self.variables.values.clone();
        for file in files.iter().chain(&default) {
            let parsed = self.read_env_file(file, false, at)?;
            self.variables.values.extend(parsed);
            self.variables.values.extend(existing.clone());
        }
        Ok(())
    }

    /// Reads the `.env` file that is named at `at`, or on the command line.
    ///
    /// # Errors
    /// When the file is missing, too large or malformed.
    pub(super) fn read_env_file(
        &mut self,
        path: &Path,
        is_raw: bool,
        at: Option<&Location>,
    ) -> Result<BTreeMap<String, Variable>, Error> {
        let (source, text) = self.read(path, self.dir, at)?;
        self.env_files.push(path.to_owned());
        self.variables.parse_env_file(&EnvFile {
            source,
            text,
            is_plain_utf8: input::require_plain_utf8(path).is_ok(),
            is_raw,
        })
    }

    /// Merges `files` in order. Their relative paths start from `base`.
    ///
    /// # Errors
    /// When a file is missing or invalid.
    pub(super) fn load(&mut self, files: &[PathBuf], base: &Path) -> Result<Node, Error> {
        let mut project = self.load_all(files, base, None, 0)?;
        remove_resets(&mut project);
        label_services(&mut project);
        check_service_count(&project)?;
        Ok(project)
    }

    fn load_all(
        &mut self,
        files: &[PathBuf],
        base: &Path,
        at: Option<&Location>,
        depth: usize,
    ) -> Result<Node, Error> {
        let mut project = None;
        for file in files {
            let mut document = self.read_document(file, base, at)?;
            let mut services = Map::new();
            for (name, service) in document.entries_at("services")? {
                services.insert(name.to_owned(), self.extended(&document, service, 0)?);
            }
            if let Some(node) = child_mut(&mut document, "services") {
                node.value = Value::Map(services);
            }
            for include in document.items_at("include") {
                add(&mut project, self.include(include, depth)?);
            }
            add(&mut project, document);
        }
        project.ok_or_else(|| located(at, "path is missing".to_owned()))
    }

    /// Loads another project, which has its own directory and `.env`.
    fn include(&mut self, include: &Node, depth: usize) -> Result<Node, Error> {
        let at = &include.at;
        check_chain(at, depth)?;
        let resolve_all = |nodes: &[Node]| -> Result<Vec<_>, Error> {
            nodes
                .iter()
                .map(|node| Ok(at.resolve(node.text()?)))
                .collect()
        };
        let files = resolve_all(if include.is_map() {
            include.items_at("path")
        } else {
            include.items()
        })?;
        let base = match include.text_at("project_directory")? {
            Some(dir) => at.resolve(dir),
            None => parent(files.first().unwrap_or(&at.source.base)),
        };
        let outer = self.variables.values.clone();
        self.add_variables(&base, &resolve_all(include.items_at("env_file"))?, Some(at))?;
        let mut project = self.load_all(&files, &base, Some(at), depth + 1)?;
        self.variables.values = outer;
        if let Value::Map(map) = &mut project.value {
            map.remove("name");
        }
        Ok(project)
    }

    /// Returns the service merged over the one that it extends.
    fn extended(&mut self, document: &Node, service: &Node, depth: usize) -> Result<Node, Error> {
        let Some(extends) = service.get("extends") else {
            return Ok(service.clone());
        };
        let at = &extends.at;
        check_chain(at, depth)?;
        let name = extends
            .text()
            .or_else(|_| extends.required_text_at("service"))?;
        let other = match extends.text_at("file")?.map(|file| at.resolve(file)) {
            Some(file) => Some(self.read_document(&file, &parent(&file), Some(at))?),
            None => None,
        };
        let document = other.as_ref().unwrap_or(document);
        let base = document
            .get("services")
            .and_then(|services| services.get(name));
        let base = base.ok_or_else(|| at.error(format!("the service {name} does not exist")))?;
        let mut merged = self.extended(document, base, depth + 1)?;
        merge(&mut merged, service.clone(), "");
        merged.at = service.at.clone();
        Ok(merged)
    }

    /// Reads one file, interpolates it, and converts its short forms to mappings so that files can be merged.
    fn read_document(
        &mut self,
        path: &Path,
        base: &Path,
        at: Option<&Location>,
    ) -> Result<Node, Error> {
        let (source, text) = self.read(path, base, at)?;
        let mut merged = None;
        for mut document in yaml::parse(&source, &text)? {
            document.entries()?;
            label_services(&mut document);
            self.interpolate(&mut document, 0, false)?;
            for service in child_mut(&mut document, "services")
                .map(Node::children_mut)
                .unwrap_or_default()
            {
                normalize(service)?;
            }
            add(&mut merged, document);
        }
        let empty = || Location::new(&source, 1).error("the file is empty, expected services");
        let document = merged.ok_or_else(empty)?;
        check_service_count(&document)?;
        Ok(document)
    }

    fn read(
        &mut self,
        path: &Path,
        base: &Path,
        at: Option<&Location>,
    ) -> Result<(Rc<Source>, String), Error> {
        let shown = yaml::relative(self.dir, path);
        self.reads += 1;
        if self.reads > READS_MAX {
            return Err(located(
                at,
                format!("the project refers to more than {READS_MAX} files"),
            ));
        }
        let text = read_text(path)
            .map_err(|error| located(at, format!("cannot read {shown}: {error}")))?;
        let base = base.to_owned();
        Ok((Rc::new(Source { shown, base }), text))
    }

    fn interpolate(&mut self, node: &mut Node, depth: usize, is_text: bool) -> Result<(), Error> {
        match &mut node.value {
            Value::Null => {}
            Value::Text(text) => {
                *text = self.variables.interpolate(text, &node.at)?;
                if !is_text {
                    *text = self.variables.resolve(text, &node.at, &mut self.report)?;
                }
            }
            Value::List(items) => {
                for item in items {
                    if is_text {
                        self.variables
                            .note_credential("", item.text().unwrap_or_default());
                    }
                    self.interpolate(item, depth + 1, is_text)?;
                }
            }
            Value::Map(map) => {
                // The keys at depth 1 are the names of services and volumes.
                let has_names = depth == 1 || is_text;
                map.retain(|key, _| has_names || !key.starts_with("x-"));
                for (key, child) in map {
                    let is_text = is_text || (depth > 1 && TEXT_KEYS.contains(&key.as_str()));
                    if is_text {
                        self.variables
                            .note_credential(key, child.text().unwrap_or_default());
                    }
                    self.interpolate(child, depth + 1, is_text)?;
                }
            }
        }
        Ok(())
    }
}

pub(super) fn parent(file: &Path) -> PathBuf {
    file.parent().unwrap_or(file).to_owned()
}

fn read_text(path: &Path) -> io::Result<String> {
    // Opening a named pipe would wait for a writer.
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    input::decode(&input::read_bytes(path, FILE_BYTES_MAX)?)
}

fn located(at: Option<&Location>, message: String) -> Error {
    match at {
        Some(at) => at.error(message),
        None => Error::new(message),
    }
}

fn check_chain(at: &Location, depth: usize) -> Result<(), Error> {
    if depth >= CHAIN_MAX {
        return Err(at.error(format!(
            "the references form a cycle, or a chain of more than {CHAIN_MAX}"
        )));
    }
    Ok(())
}

fn check_service_count(document: &Node) -> Result<(), Error> {
    let count = document.entries_at("services")?.len();
    if count > SERVICES_MAX {
        return Err(document.at.error(format!(
            "there are {count} services, expected at most {SERVICES_MAX}"
        )));
    }
    Ok(())
}

fn child_mut<'a>(node: &'a mut Node, key: &str) -> Option<&'a mut Node> {
    match &mut node.value {
        Value::Map(map) => map.get_mut(key),
        _ => None,
    }
}

fn label_services(document: &mut Node) {
    let Some(Value::Map(services)) = child_mut(document, "services").map(|node| &mut node.value)
    else {
        return;
    };
    for (name, service) in services {
        service.at.key = format!("services.{name}").into();
        if let Value::Map(keys) = &mut service.value {
            for (key, node) in keys {
                node.label(&format!("services.{name}.{key}").into());
            }
        }
    }
}

/// Converts the short forms in a service or its `build`.
fn normalize(node: &mut Node) -> Result<(), Error> {
    let Value::Map(map) = &mut node.value else {
        return node.entries().map(drop);
    };
    for (key, child) in map {
        match (key.as_str(), &child.value) {
            ("build", Value::Text(_)) => {
                let context = child.with(child.value.clone());
                child.value = Value::Map([("context".to_owned(), context)].into());
            }
            ("build", _) => normalize(child)?,
            ("env_file" | "tmpfs", Value::Text(_)) => {
                child.value = Value::List(vec![child.with(child.value.clone())]);
            }
            (key, Value::List(items)) if MAPPING_KEYS.contains(&key) => {
                let mut entries = Map::new();
                for item in items {
                    let (name, value) = match item.text()?.split_once('=') {
                        Some((name, value)) => (name, Value::Text(value.to_owned())),
                        None => (item.text()?, Value::Null),
                    };
                    entries.insert(name.to_owned(), item.with(value));
                }
                child.value = Value::Map(entries);
            }
            _ => {}
        }
    }
    Ok(())
}

fn add(project: &mut Option<Node>, document: Node) {
    match project {
        Some(project) => merge(project, document, ""),
        None => *project = Some(document),
    }
}

/// Applies Compose's merge rules. Lists are concatenated, and their readers let the last mount of a target win.
fn merge(base: &mut Node, change: Node, key: &str) {
    let is_command = matches!(key, "command" | "entrypoint" | "test") && !change.is_map();
    if change.merge != Merge::Combine || base.merge == Merge::Remove || is_command {
        *base = change;
        return;
    }
    match (&mut base.value, change.value) {
        (Value::Map(map), Value::Map(changes)) => {
            for (key, change) in changes {
                match map.get_mut(&key) {
                    Some(base) => merge(base, change, &key),
                    None => drop(map.insert(key, change)),
                }
            }
        }
        (Value::List(items), Value::List(more)) => items.extend(more),
        (Value::Map(_) | Value::List(_), Value::Null) => {}
        (_, value) => {
            base.value = value;
            base.at = change.at;
        }
    }
}

fn remove_resets(node: &mut Node) {
    if let Value::Map(map) = &mut node.value {
        map.retain(|_, child| child.merge != Merge::Remove);
        map.values_mut().for_each(remove_resets);
    }
}
