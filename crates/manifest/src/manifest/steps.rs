//! The manifest's `image.steps`, which add to a prebuilt image without a Dockerfile.

use std::io;
use std::path::{Component, Path, PathBuf};

use serde::Deserialize;

use super::Manifest;
use super::files::target_problem;
use super::image::check_user;
use crate::{Error, Step};

#[cfg(test)]
mod tests;

/// A step adds up to two layers, and an image has at most 128.
const STEPS_MAX: usize = 32;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with copy or run")]
pub(super) struct StepSpec {
    #[serde(default)]
    copy: Vec<String>,
    run: Option<Run>,
    user: Option<String>,
    #[serde(default)]
    secrets: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    expecting = "expected a shell line, or an array of a program and its arguments"
)]
enum Run {
    Line(String),
    Words(Vec<String>),
}

impl Manifest {
    /// Whether the image has build steps.
    pub fn has_steps(&self) -> bool {
        !self.file.image.steps.is_empty()
    }

    /// The build steps, with absolute paths.
    pub fn steps(&self) -> Vec<Step> {
        let specs = self.file.image.steps.iter();
        specs.map(|spec| self.resolve_step(spec)).collect()
    }

    /// The error for a step, with its file and line. `what` continues the sentence.
    pub fn step_error(&self, index: usize, what: &str) -> Error {
        self.error(&format!("image.steps[{index}] {what}"))
    }

    /// The error for files that the steps cannot copy.
    pub fn copy_error(&self, error: &io::Error) -> Error {
        self.error(&format!("image.steps cannot copy their files: {error}"))
    }

    /// Validates the steps without accessing files.
    pub(super) fn check_steps(&self) -> Result<(), String> {
        let steps = &self.file.image.steps;
        if steps.len() > STEPS_MAX {
            return Err(format!(
                "image.steps has {} steps, expected at most {STEPS_MAX}",
                steps.len()
            ));
        }
        if let Some(workdir) = self.file.workdir.as_deref().filter(|dir| *dir != "/")
            && let Some(expected) = target_problem(workdir).filter(|_| self.has_steps())
        {
            return Err(format!("workdir is {workdir:?}, expected {expected}"));
        }
        for (index, step) in steps.iter().enumerate() {
            let field = format!("image.steps[{index}]");
            step.check(&field)?;
            self.check_copy(&field, step)?;
            let declared = &self.file.image.secrets;
            let is_unknown = |name: &&String| declared.iter().all(|secret| secret.name != **name);
            if let Some(name) = step.secrets.iter().find(is_unknown) {
                return Err(format!(
                    "{field}.secrets has {name:?}, expected a name from image.secrets"
                ));
            }
        }
        for (index, secret) in self.file.image.secrets.iter().enumerate() {
            let name = &secret.name;
            if self.has_steps() && !steps.iter().any(|step| step.secrets.contains(name)) {
                return Err(format!(
                    "image.secrets[{index}] is not used, expected a step with secrets = [{name:?}]"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn check_copies_exist(&self) -> Result<(), Error> {
        for (index, step) in self.file.image.steps.iter().enumerate() {
            if let Some(path) = step.copy.iter().find(|path| !self.dir.join(path).exists()) {
                return Err(self.error(&format!(
                    "image.steps[{index}].copy has {path:?}, expected a file or directory in {}, without wildcards",
                    self.dir.display()
                )));
            }
        }
        Ok(())
    }

    /// Finds a path other than the function's directory that a function with steps copies, and that contains this file.
    /// The project's `.dockerignore` may not apply to it.
    pub(super) fn source_that_contains(&self, file: &Path, dir: &Path) -> Option<PathBuf> {
        let copies = self.steps().into_iter().map(|step| step.copy);
        let files = self.has_steps().then(|| self.files());
        copies
            .chain(files)
            .flatten()
            .filter_map(|(_, source)| source.canonicalize().ok())
            .find(|source| source != dir && file.starts_with(source))
    }

    fn check_copy(&self, field: &str, step: &StepSpec) -> Result<(), String> {
        if !step.copy.is_empty() && self.file.workdir.is_none() {
            return Err(format!(
                "{field}.copy is set, but workdir is missing, expected the directory to copy to, such as /app"
            ));
        }
        for path in &step.copy {
            let mut parts = Path::new(path).components();
            let is_inside =
                parts.all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
            let target = self.copy_target(path);
            let expected = if path.is_empty() || !is_inside {
                Some("a relative path within the function's directory")
            } else {
                target_problem(&target).filter(|_| !target.is_empty())
            };
            if let Some(expected) = expected {
                return Err(format!("{field}.copy has {path:?}, expected {expected}"));
            }
        }
        Ok(())
    }

    /// The path in the image, without a final slash.
    fn copy_target(&self, path: &str) -> String {
        let workdir = self.file.workdir.as_deref().unwrap_or_default();
        let mut parts = vec![workdir.trim_end_matches('/')];
        parts.extend(path.split('/').filter(|part| !matches!(*part, "" | ".")));
        parts.join("/")
    }

    fn resolve_step(&self, spec: &StepSpec) -> Step {
        let (command, line) = match &spec.run {
            Some(Run::Line(line)) => (
                vec!["/bin/sh".to_owned(), "-c".to_owned(), line.clone()],
                line.trim().replace('\n', " "),
            ),
            Some(Run::Words(words)) => (words.clone(), words.join(" ")),
            None => (Vec::new(), format!("copy {}", spec.copy.join(" "))),
        };
        let declared = self.file.image.secrets.iter();
        let secrets = declared
            .filter(|secret| spec.secrets.contains(&secret.name))
            .filter_map(|secret| Some((secret.name.clone(), secret.source(&self.dir)?)));
        let copy = spec.copy.iter();
        Step {
            copy: copy
                .map(|path| (self.copy_target(path), self.dir.join(path)))
                .collect(),
            command,
            user: spec.user.clone(),
            workdir: self.file.workdir.clone(),
            secrets: secrets.collect(),
            summary: line,
        }
    }
}

impl StepSpec {
    fn check(&self, field: &str) -> Result<(), String> {
        check_user(&format!("{field}.user"), self.user.as_deref())?;
        let program = match &self.run {
            Some(Run::Line(line)) => Some(line),
            Some(Run::Words(words)) => words.first(),
            None if self.copy.is_empty() => {
                return Err(format!("{field} is empty, expected copy or run"));
            }
            None if self.user.is_some() || !self.secrets.is_empty() => {
                return Err(format!(
                    "{field} has user or secrets, but they apply only to run, which is missing"
                ));
            }
            None => return Ok(()),
        };
        if program.is_none_or(|program| program.trim().is_empty()) {
            return Err(format!("{field}.run is empty, expected a command"));
        }
        Ok(())
    }
}
