//! Writes the manifest of a Python or Node.js project that has no Dockerfile.

use std::io::ErrorKind;
use std::path::Path;

use manifest::name_of;
use support::input;

use self::procfile::Procfile;
use super::{KEEP_RUNNING, header, unreadable};
use crate::failure::Failure;

pub(super) mod ignore_file;
mod image;
mod node;
mod procfile;
mod python;
#[cfg(test)]
mod tests;

/// Starts a comment about something that the user should check.
pub(super) const GUESS: &str = "# GUESS: ";

const SLEEP: &str =
    "scaling.sleep = true  # an idle server is frozen; if it has timers, set scaling.min = 1";

/// A project's directory, and the name of its application.
pub(super) struct Project<'a> {
    pub(super) dir: &'a Path,
    pub(super) app: &'a str,
}

/// The parts of a manifest that depend on the language.
struct Recipe {
    /// The lines of `[defaults]`, and any further tables.
    tables: String,
    /// A shell script that prepares the project for running without a container.
    local_build: String,
    /// Whether docs/guides/scaling.md lists the web server as safe for `scaling.sleep`.
    can_sleep: bool,
}

impl Project<'_> {
    pub(super) fn is_supported(&self) -> bool {
        self.is_python() || self.has("package.json")
    }

    /// Returns the manifest's text and the IDs of its functions.
    ///
    /// # Errors
    /// When a file of the project is unreadable or invalid, or nothing says how to start the project.
    pub(super) fn manifest(&self) -> Result<(String, Vec<String>), Failure> {
        let mut procfile = Procfile::parse(&self.read("Procfile")?)?;
        let recipe = if self.is_python() {
            python::recipe(self, &mut procfile)?
        } else {
            node::recipe(self, &mut procfile)?
        };
        if procfile.programs.is_empty() {
            let message = format!("cannot tell which command starts {}", self.dir.display());
            return Err(Failure::usage(message).hint(
                "create a file named Procfile with a line such as `web: COMMAND`, where the command listens on $PORT",
            ));
        }
        let app = self.app;
        let mut text = format!("{}\n\n[defaults]\n{}", header(app), recipe.tables);
        let mut ids = Vec::new();
        for program in &procfile.programs {
            let (id, role) = if program.name == "web" {
                let scaling = if recipe.can_sleep {
                    SLEEP
                } else {
                    KEEP_RUNNING
                };
                let role = format!(
                    "{GUESS}replace {app}.localhost with your domain\ndomains = [\"{app}.localhost\"]\ncompress = true\n{scaling}"
                );
                (app.to_owned(), role)
            } else {
                (self.prefixed(&program.name), "worker = true".to_owned())
            };
            let comments = &program.comments;
            let command = procfile::command(&program.line);
            let local = procfile::command(&program.local_line());
            text += &format!(
                "\n[functions.{id}]\n{comments}command = {command}\n{role}\nprocess.command = {local}\n"
            );
            // The functions share their files, so these commands only need to run for one of them.
            if ids.is_empty() {
                let build = list(&["sh", "-ec", &recipe.local_build]);
                text += &format!("process.build = {build}\n");
                if let Some(line) = &procfile.release {
                    text += &format!("release = {}\n", procfile::command(line));
                }
            }
            ids.push(id);
        }
        Ok((text, ids))
    }

    /// The directories that steps and local builds create. Local copies must not replace those in the image.
    pub(super) fn output_dirs(&self) -> &'static [&'static str] {
        if self.is_python() {
            &[".venv"]
        } else {
            &["node_modules", ".next"]
        }
    }

    fn is_python(&self) -> bool {
        self.has("uv.lock") || self.has("requirements.txt")
    }

    fn has(&self, name: &str) -> bool {
        self.dir.join(name).exists()
    }

    /// Reads a file of the project. A missing file is empty.
    fn read(&self, name: impl AsRef<Path>) -> Result<String, Failure> {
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

/// A comment line about a guess, if the condition holds.
fn guess_if(condition: bool, text: &str) -> String {
    if condition {
        format!("{GUESS}{text}\n")
    } else {
        String::new()
    }
}

/// Formats a TOML array of strings.
fn list(words: &[impl AsRef<str>]) -> String {
    toml::Value::Array(words.iter().map(|word| word.as_ref().into()).collect()).to_string()
}
