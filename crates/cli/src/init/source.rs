//! Writes the manifest of a Python or Node.js project that has no Dockerfile.

use std::io::ErrorKind;
use std::path::Path;

use manifest::name_of;
use support::input;

use super::{header, unreadable};
use crate::failure::Failure;

mod command;
pub(super) mod ignore_file;
mod node;
mod python;
#[cfg(test)]
mod tests;
mod version;

/// Starts a comment about something that the user should check.
const GUESS: &str = "# GUESS: ";

/// A project's directory.
pub(super) struct Project<'a> {
    pub(super) dir: &'a Path,
    pub(super) app: &'a str,
}

/// A generated manifest.
pub(super) struct Draft {
    pub(super) text: String,
    pub(super) functions: Vec<String>,
    /// The directories that steps and local builds create. Local copies must not replace those in the image.
    pub(super) output_dirs: &'static [&'static str],
}

/// The parts of a manifest that depend on the language.
#[derive(Default)]
struct Recipe {
    /// The lines before the first table.
    top: Vec<String>,
    /// The lines of `[defaults]`.
    defaults: Vec<String>,
    /// The lines of a shell script that prepares the project for running without a container.
    local_build: Vec<String>,
    processes: Vec<Process>,
    output_dirs: &'static [&'static str],
}

/// A line of a Procfile, or a guess in its place.
#[derive(Default)]
struct Process {
    /// `web`, `release`, or the name of a worker.
    kind: String,
    /// The shell line for a container.
    line: String,
    /// The shell line for the user's machine, if it differs in more than the address.
    local_line: Option<String>,
    /// The lines of the manifest above the command.
    comments: Vec<String>,
    /// Whether this is a server that docs/guides/scaling.md lists as safe for `scaling.sleep`.
    can_sleep: bool,
}

impl Project<'_> {
    pub(super) fn is_supported(&self) -> bool {
        self.is_python() || self.has("package.json")
    }

    /// Writes the manifest's text.
    ///
    /// # Errors
    /// When a file of the project is unreadable or invalid, or nothing says how to start the project.
    pub(super) fn draft(&self) -> Result<Draft, Failure> {
        let processes = self.read_procfile()?;
        let recipe = if self.is_python() {
            python::recipe(self, processes)?
        } else {
            node::recipe(self, processes)?
        };
        let (releases, programs): (Vec<_>, Vec<_>) = recipe
            .processes
            .iter()
            .partition(|process| process.kind == "release");
        if programs.is_empty() {
            let message = format!("cannot tell which command starts {}", self.dir.display());
            return Err(Failure::usage(message).hint(
                "create a file named Procfile with a line such as `web: COMMAND`, where the command listens on $PORT",
            ));
        }
        let mut lines = vec![header(self.app)];
        lines.extend(recipe.top);
        lines.push("\n[defaults]\nworkdir = \"/app\"".to_owned());
        lines.extend(recipe.defaults);
        let mut functions = Vec::new();
        for process in programs {
            // IDs are unique within a space, so they start with the application's name.
            let id = match process.kind.as_str() {
                "web" => self.app.to_owned(),
                kind => self.prefixed(kind),
            };
            lines.push(format!("\n[functions.{id}]"));
            lines.extend(self.function_lines(process));
            // The functions share their files, so these commands only need to run for one of them.
            if functions.is_empty() {
                let release = releases.first();
                lines.extend(
                    release.map(|release| format!("release = {}", command::to_toml(&release.line))),
                );
                let script = recipe.local_build.join("\n");
                lines.push(format!("process.build = {}", list(&["sh", "-ec", &script])));
            }
            functions.push(id);
        }
        Ok(Draft {
            text: lines.join("\n") + "\n",
            functions,
            output_dirs: recipe.output_dirs,
        })
    }

    fn function_lines(&self, process: &Process) -> Vec<String> {
        let mut lines = process.comments.clone();
        lines.push(format!("command = {}", command::to_toml(&process.line)));
        if process.kind == "web" {
            let app = self.app;
            lines.push(format!("{GUESS}replace {app}.localhost with your domain"));
            lines.push(format!("domains = [\"{app}.localhost\"]\ncompress = true"));
            let sleep = "scaling.sleep = true  # an idle server is frozen; if it has timers, set scaling.min = 1";
            lines.push(
                if process.can_sleep {
                    sleep
                } else {
                    super::KEEP_RUNNING
                }
                .to_owned(),
            );
        } else {
            lines.push("worker = true".to_owned());
        }
        // Other machines must not reach a development server.
        let local_line = process.local_line.as_ref().unwrap_or(&process.line);
        let local_command = command::to_toml(&local_line.replace("0.0.0.0", "127.0.0.1"));
        lines.push(format!("# `hearth dev` uses the `process` fields if there is no container engine.\nprocess.command = {local_command}"));
        lines
    }

    /// Returns the processes with `web` first. As on Heroku, the last line of each name counts.
    fn read_procfile(&self) -> Result<Vec<Process>, Failure> {
        let mut processes: Vec<Process> = Vec::new();
        for (number, line) in (1..).zip(self.read("Procfile")?.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let parts = line
                .split_once(':')
                .filter(|(kind, line)| !kind.trim().contains(' ') && !line.is_empty());
            let (kind, line) = parts.ok_or_else(|| {
                Failure::usage(format!(
                    "line {number} of Procfile is {line:?}, expected NAME: COMMAND"
                ))
            })?;
            let mut process = Process::new(&name_of(kind), line.trim());
            if !["web", "worker", "release"].contains(&process.kind.as_str()) {
                process.comments.push(format!(
                    "{GUESS}{} in the Procfile runs continuously",
                    process.kind
                ));
            }
            processes.retain(|earlier| earlier.kind != process.kind);
            processes.push(process);
        }
        processes.sort_by_key(|process| (process.kind != "web", process.kind == "release"));
        Ok(processes)
    }

    fn is_python(&self) -> bool {
        self.has("uv.lock") || self.has("requirements.txt")
    }

    fn has(&self, name: &str) -> bool {
        self.dir.join(name).exists()
    }

    /// Reads a file of the project. A missing file is empty.
    fn read(&self, name: &str) -> Result<String, Failure> {
        let path = self.dir.join(name);
        match input::read_text(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            read => read.map_err(|error| unreadable(&path, &error)),
        }
    }

    /// A name for a function or a secret that no other application of the space uses.
    fn prefixed(&self, name: &str) -> String {
        name_of(&format!("{:.40}-{name}", self.app))
    }
}

impl Draft {
    pub(super) fn guesses(&self) -> Vec<&str> {
        let lines = self.text.lines();
        lines
            .filter_map(|line| line.trim_start().strip_prefix(GUESS))
            .collect()
    }
}

impl Process {
    fn new(kind: &str, line: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            line: line.to_owned(),
            ..Self::default()
        }
    }

    fn guessed_web(line: &str) -> Self {
        Self {
            comments: vec![format!("{GUESS}`{line}` starts the server")],
            ..Self::new("web", line)
        }
    }
}

/// Whether the Procfile names a process that keeps running.
fn has_program(processes: &[Process]) -> bool {
    processes.iter().any(|process| process.kind != "release")
}

/// The lines that choose the official image. `system_package` is a dependency that needs a compiler or system libraries.
fn image_lines(name: &str, version: &str, system_package: Option<&str>) -> String {
    match system_package {
        Some(package) => format!(
            "{GUESS}{package} needs the compiler or libraries of the full image\nimage.from = \"{name}:{version}\""
        ),
        None => format!(
            "image.from = \"{name}:{version}-slim\"  # remove -slim if a dependency needs a compiler or git"
        ),
    }
}

/// One line of `image.steps`.
fn step(copy: &[impl AsRef<str>], run: &str) -> String {
    let run = toml::Value::from(run);
    if copy.is_empty() {
        format!("  {{ run = {run} }},")
    } else {
        format!("  {{ copy = {}, run = {run} }},", list(copy))
    }
}

/// A step that copies nothing.
fn run_step(run: &str) -> String {
    step(&[""; 0], run)
}

/// Formats a TOML array of strings.
fn list(words: &[impl AsRef<str>]) -> String {
    toml::Value::Array(words.iter().map(|word| word.as_ref().into()).collect()).to_string()
}
