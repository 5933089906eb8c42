//! Prepares the files that a function's `files` and steps add to its image, as a build context. See docs/adr/0097.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use manifest::build_context::IgnoreRules;
use manifest::{Artifact, Files, Manifest, Step};
use protocol::Space;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use support::data_dir::is_data_dir;
use tempfile::TempDir;

use crate::console::Console;
use crate::failure::Failure;

#[cfg(test)]
mod tests;

/// The number of root, which unlike its name is valid in every image.
pub(crate) const ROOT: &str = "0";

const BYTES_MAX: u64 = 256 << 20;
const ENTRIES_MAX: usize = 20_000;

/// The earliest modification time in a layer: the start of 2000, because zip archives cannot hold times before 1980.
pub(crate) const MTIME_MIN: u64 = 946_684_800;

/// The most omitted paths that one message names.
const LISTED_MAX: usize = 20;

/// A temporary build context, whose Dockerfile adds files to an image.
#[derive(Debug)]
pub(crate) struct Layer {
    dir: TempDir,
    dockerfile: String,
    /// The directory whose `.dockerignore` also applies to the directories below it.
    project: Option<PathBuf>,
    /// The directory of the image that each numbered directory of the context is copied to.
    destinations: Vec<String>,
    /// Covers the Dockerfile and the paths, modes and contents of the files, but not their times and owners.
    hasher: Sha256,
    bytes: u64,
    entries: usize,
    /// The entries of directories that were left out because they may hold credentials.
    private: Vec<PathBuf>,
    /// The entries that a `.dockerignore` excludes.
    ignored: Vec<PathBuf>,
}

/// A file or directory that `files` names.
struct Source {
    root: PathBuf,
    copy: PathBuf,
    rules: IgnoreRules,
    /// The path of `root` as the rules see it.
    prefix: PathBuf,
}

impl Layer {
    /// Copies a function's `files` into a new context. `base` must be a name that changes with the image's content.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is a special file, or if the files exceed a limit.
    pub(crate) fn of_files(base: &str, function: &Manifest) -> Result<Self, Failure> {
        // Without steps, the project's file is for a Dockerfile, and may exclude the very files that `files` adds.
        let project = function.has_steps().then_some(function.dir.as_path());
        let staged = Self::stage(base, &function.files(), project);
        Ok(staged.map_err(|error| function.files_error(&error))?)
    }

    /// Makes a context that applies steps of a function to `base`, and leaves the image's user as `user`.
    ///
    /// # Errors
    /// Like [`Self::of_files`].
    pub(crate) fn of_steps(
        base: &str,
        user: &str,
        function: &Manifest,
        steps: &[Step],
    ) -> Result<Self, Failure> {
        let stage = || {
            let mut layer = Self::new(base, Some(&function.dir))?;
            for step in steps {
                layer.add_step(step)?;
            }
            layer.add_instruction(&format!("USER {user}"));
            layer.finish()
        };
        Ok(stage().map_err(|error| function.copy_error(&error))?)
    }

    /// Makes a context that gives `base` the user, entry point and command of a function, unless they contain secrets.
    ///
    /// # Errors
    /// Fails if the context cannot be written.
    pub(super) fn of_program(base: &str, function: &Manifest) -> Result<Self, Failure> {
        let record =
            Value::Object(function.record_fields(&Space::default_space(), Artifact::Image(base))?);
        let mut layer = Self::new(base, None)?;
        if let Some(user) = record["sandbox"]["user"].as_str() {
            layer.add_instruction(&format!("USER {user}"));
        }
        for (instruction, field) in [("ENTRYPOINT", "entrypoint"), ("CMD", "command")] {
            let words = &record["provider"][field];
            if words
                .as_array()
                .is_some_and(|words| words.iter().all(Value::is_string))
            {
                layer.add_instruction(&format!("{instruction} {words}"));
            }
        }
        Ok(layer.finish()?)
    }

    fn stage(base: &str, files: &Files, project: Option<&Path>) -> io::Result<Self> {
        let mut layer = Self::new(base, project)?;
        layer.add_files(files)?;
        layer.finish()
    }

    fn new(base: &str, project: Option<&Path>) -> io::Result<Self> {
        Ok(Self {
            dir: tempfile::tempdir()?,
            dockerfile: format!("FROM {base}\n"),
            project: project.map(Path::canonicalize).transpose()?,
            destinations: Vec::new(),
            hasher: Sha256::new(),
            bytes: 0,
            entries: 0,
            private: Vec::new(),
            ignored: Vec::new(),
        })
    }

    fn add_instruction(&mut self, line: &str) {
        self.dockerfile.extend([line, "\n"]);
    }

    fn add_step(&mut self, step: &Step) -> io::Result<()> {
        // The limits apply to each step.
        self.bytes = 0;
        self.entries = 0;
        // Some engines create the directory as the current user.
        self.add_instruction(&format!("USER {ROOT}"));
        if let Some(workdir) = &step.workdir {
            self.add_instruction(&format!("WORKDIR {workdir}"));
        }
        self.add_files(&step.copy)?;
        if let Some(user) = &step.user {
            self.add_instruction(&format!("USER {user}"));
        }
        if !step.command.is_empty() {
            let mut words = vec!["RUN".to_owned()];
            let names = step.secrets.keys();
            words.extend(names.map(|name| format!("--mount=type=secret,id={name},mode=0444")));
            words.push(json!(step.command).to_string());
            self.add_instruction(&words.join(" "));
        }
        Ok(())
    }

    fn add_files(&mut self, files: &Files) -> io::Result<()> {
        for (target, source) in files {
            let index = self.destinations.len();
            // Each source is copied as the content of a numbered directory. Engines then expand no wildcards in its name,
            // and keep the mode and owner of a directory that the image already has.
            let staged = self.dir.path().join(index.to_string());
            let (parent, name) = target.rsplit_once('/').unwrap_or_default();
            let (destination, copy) = if source.is_dir() {
                (target.as_str(), staged)
            } else {
                create_dir(&staged)?;
                (parent, staged.join(name))
            };
            self.add_tree(source, &copy)?;
            self.destinations.push(format!("{destination}/"));
            let paths = json!([format!("{index}/"), format!("{destination}/")]);
            self.add_instruction(&format!("COPY {paths}"));
        }
        for named in files.values().filter_map(|path| path.canonicalize().ok()) {
            self.private.retain(|path| *path != named);
            self.ignored.retain(|path| *path != named);
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<Self> {
        let dockerfile = std::mem::take(&mut self.dockerfile);
        self.hash(dockerfile.as_bytes());
        fs::write(self.dir.path().join("Dockerfile"), dockerfile)?;
        Ok(self)
    }

    /// Each directory of the image that gets files, with the staged directory that has them.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        let destinations = self.destinations.iter().enumerate();
        destinations.map(|(index, destination)| {
            (
                destination.as_str(),
                self.dir.path().join(index.to_string()),
            )
        })
    }

    /// Lists the entries that were left out. For a project with steps, those in its `.dockerignore` are no surprise.
    pub(crate) fn warn_of_skipped(&self, console: &mut Console<'_>) -> io::Result<()> {
        let here = std::env::current_dir().unwrap_or_default();
        let ignored = self
            .project
            .is_none()
            .then_some((&self.ignored, "by .dockerignore"));
        for (paths, why) in [(&self.private, "to keep secrets out")]
            .into_iter()
            .chain(ignored)
        {
            let listed = paths.iter().take(LISTED_MAX);
            let listed = listed.map(|path| path.trim_prefix(&here));
            let mut names = Vec::from_iter(listed.map(|path| path.display().to_string()));
            if paths.len() > LISTED_MAX {
                names.push(format!("and {} more", paths.len() - LISTED_MAX));
            }
            if !names.is_empty() {
                writeln!(
                    console.err,
                    "left out of the image {why}: {}",
                    names.join(", ")
                )?;
            }
        }
        Ok(())
    }

    pub(super) fn context(&self) -> &Path {
        self.dir.path()
    }

    /// The tag for the resulting image. Unlike the image's ID, it is the same on a machine without a build cache.
    pub(crate) fn tag(&self) -> String {
        let digest = self.hasher.clone().finalize();
        let start = digest.iter().take(6);
        let start = start.fold(0_u64, |number, byte| (number << 8) | u64::from(*byte));
        format!("{start:012x}")
    }

    fn add_tree(&mut self, source: &Path, copy: &Path) -> io::Result<()> {
        // The source itself may be a link, but links below it are copied as links.
        let root = source.canonicalize().map_err(|error| at(source, &error))?;
        if is_data_dir(&root) {
            return Err(at(&root, &"it holds the secrets of a node"));
        }
        self.add(&root, copy).map_err(|error| at(&root, &error))?;
        if !root.is_dir() {
            return Ok(());
        }
        let (rules, prefix) = self.rules_for(&root)?;
        let copy = copy.to_owned();
        self.add_entries(
            &Source {
                root,
                copy,
                rules,
                prefix,
            },
            Path::new(""),
        )
    }

    /// Returns the rules of the directory's own `.dockerignore`, or else the project's, with the directory's path for them.
    fn rules_for(&self, root: &Path) -> io::Result<(IgnoreRules, PathBuf)> {
        let read = |dir: &Path| {
            let file = dir.join(".dockerignore");
            IgnoreRules::read(&file).map_err(|error| at(&file, &error))
        };
        if let Some(project) = &self.project
            && let Ok(prefix) = root.strip_prefix(project)
            && !root.join(".dockerignore").exists()
        {
            let rules = read(project)?;
            // Naming a directory that is excluded as a whole, such as `dist`, asks for its content.
            if !rules.excludes(prefix) || rules.may_include_below(prefix) {
                return Ok((rules, prefix.to_owned()));
            }
        }
        Ok((read(root)?, PathBuf::new()))
    }

    /// Copies the content of `dir`, which is relative to the source.
    fn add_entries(&mut self, source: &Source, dir: &Path) -> io::Result<()> {
        let local = source.root.join(dir);
        let entries = fs::read_dir(&local).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = entries.map_err(|error| at(&local, &error))?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let path = entry.path();
            let relative = dir.join(entry.file_name());
            let is_dir = entry.file_type()?.is_dir();
            let for_rules = source.prefix.join(&relative);
            let is_ignored = source.rules.excludes(&for_rules);
            if is_private(&path) {
                let is_expected = is_ignored && self.project.is_some();
                self.private.extend((!is_expected).then_some(path));
                continue;
            }
            if is_ignored && !(is_dir && source.rules.may_include_below(&for_rules)) {
                self.ignored.push(path);
                continue;
            }
            let copy = source.copy.join(&relative);
            self.add(&path, &copy).map_err(|error| at(&path, &error))?;
            if !is_dir {
                continue;
            }
            let ignored_before = self.ignored.len();
            self.add_entries(source, &relative)?;
            // No exception has matched if the copy is still empty.
            if is_ignored && fs::remove_dir(&copy).is_ok() {
                self.entries -= 1;
                self.ignored.truncate(ignored_before);
                self.ignored.push(path);
            }
        }
        Ok(())
    }

    /// Copies one entry. Every user may read the copy, whatever the local umask is.
    fn add(&mut self, path: &Path, copy: &Path) -> io::Result<()> {
        let metadata = path.symlink_metadata()?;
        self.entries += 1;
        self.bytes += if metadata.is_file() {
            metadata.len()
        } else {
            0
        };
        if self.entries > ENTRIES_MAX || self.bytes > BYTES_MAX {
            return Err(io::Error::other(format!(
                "the files exceed {ENTRIES_MAX} entries or {} MiB; exclude some in .dockerignore, or use a Dockerfile",
                BYTES_MAX >> 20
            )));
        }
        let (kind, content) = if metadata.is_dir() {
            create_dir(copy)?;
            ("directory", Vec::new())
        } else if metadata.is_symlink() {
            let link = fs::read_link(path)?;
            symlink(&link, copy)?;
            ("link", link.into_os_string().into_encoded_bytes())
        } else if metadata.is_file() {
            let content = fs::read(path)?;
            let (kind, mode) = match metadata.permissions().mode() & 0o111 {
                0 => ("file", 0o644),
                _ => ("program", 0o755),
            };
            write_file(copy, &content, mode)?;
            (kind, content)
        } else {
            let why = "expected a regular file, a directory or a link";
            return Err(io::Error::other(why));
        };
        let name = copy
            .strip_prefix(self.dir.path())
            .map_err(io::Error::other)?;
        self.hash(name.as_os_str().as_encoded_bytes());
        self.hash(kind.as_bytes());
        self.hash(&content);
        Ok(())
    }

    fn hash(&mut self, part: &[u8]) {
        self.hasher.update((part.len() as u64).to_be_bytes());
        self.hasher.update(part);
    }
}

/// Whether an entry usually holds credentials. It is then copied only if `files` names it.
fn is_private(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    matches!(&*name, ".env" | ".git" | ".npmrc") || name.starts_with(".env.") || is_data_dir(path)
}

/// Derives the modification time from the content. The real time would change the layer with each checkout. A fixed time would
/// hide a change from web servers, whose `ETag` consists of a file's time and size.
fn write_file(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(content)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    let hash = Sha256::digest(content);
    // Up to 17 years, so that the time is in the past.
    let seconds = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) >> 3;
    file.set_modified(UNIX_EPOCH + Duration::from_secs(MTIME_MIN + u64::from(seconds)))
}

fn create_dir(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// An error that names a local path.
pub(crate) fn at(path: &Path, why: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {why}", path.display()))
}
